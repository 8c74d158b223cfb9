package top

import (
	"fmt"
	"io"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// metricTotals is one scrape of a node's Prometheus metrics.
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
		return nil, fmt.Errorf("the /metrics endpoint does not belong to a Millrace node: the metric millrace_info is missing")
	}
	return &metricTotals{time.Now(), families}, nil
}

// byLabel returns the values of a metric, summed by the value of its first label. The key is "" for
// a metric without labels.
func (t *metricTotals) byLabel(name string) map[string]float64 {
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

// sum returns the total of a metric over all its labels.
func (t *metricTotals) sum(name string) (n float64) {
	for _, v := range t.byLabel(name) {
		n += v
	}
	return n
}

// label returns the value of a label of a metric that has a single series.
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

// started returns the start time of the node's process, or the zero time if its platform does not
// report one.
func (t *metricTotals) started() time.Time {
	for _, m := range t.families["process_start_time_seconds"].GetMetric() {
		return time.UnixMilli(int64(m.GetGauge().GetValue() * 1000))
	}
	return time.Time{}
}
