package top

import (
	"fmt"
	"io"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// metricTotals are the metrics of a node at one moment.
type metricTotals struct {
	at       time.Time
	families map[string]*dto.MetricFamily
}

func readTotals(r io.Reader) (*metricTotals, error) {
	p := expfmt.NewTextParser(model.LegacyValidation)
	families, err := p.TextToMetricFamilies(r)
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	if families["millrace_info"] == nil {
		return nil, fmt.Errorf("metrics: they are not those of Millrace")
	}
	return &metricTotals{time.Now(), families}, nil
}

// by gives the values of a metric by those of its first label; "" without labels.
func (t *metricTotals) by(name string) map[string]float64 {
	values := map[string]float64{}
	for _, m := range t.families["millrace_"+name].GetMetric() {
		label := ""
		if len(m.GetLabel()) > 0 {
			label = m.GetLabel()[0].GetValue()
		}
		values[label] += m.GetCounter().GetValue() + m.GetGauge().GetValue()
	}
	return values
}

// sum adds up a metric.
func (t *metricTotals) sum(name string) (n float64) {
	for _, v := range t.by(name) {
		n += v
	}
	return n
}

// label gives a label of a metric that has one value.
func (t *metricTotals) label(name, label string) string {
	for _, m := range t.families["millrace_"+name].GetMetric() {
		for _, l := range m.GetLabel() {
			if l.GetName() == label {
				return l.GetValue()
			}
		}
	}
	return ""
}

// started is when the process began, the zero time where its system does not tell.
func (t *metricTotals) started() time.Time {
	for _, m := range t.families["process_start_time_seconds"].GetMetric() {
		return time.UnixMilli(int64(m.GetGauge().GetValue() * 1000))
	}
	return time.Time{}
}
