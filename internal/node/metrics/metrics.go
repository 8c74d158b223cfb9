package metrics

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/millrace-mq/millrace/internal/platform/latency"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
)

const prefix = "millrace_"

// A metric is one field of Sample.
type metric struct {
	field   int
	name    string
	help    string
	label   string   // comma-separated label names; empty for a scalar
	values  []string // fixed label values of an array; empty for a map
	divisor float64  // converts the field to the metric's unit
	kind    prometheus.ValueType
	desc    *prometheus.Desc
}

// metrics lists the fields of Sample in order.
func metrics() []metric {
	t := reflect.TypeFor[Sample]()
	all := make([]metric, t.NumField())
	for i := range all {
		tag := t.Field(i).Tag
		m := metric{field: i, name: prefix + tag.Get("metric"), help: tag.Get("help"), label: tag.Get("label"), kind: prometheus.GaugeValue}
		if strings.HasSuffix(m.name, "_total") {
			m.kind = prometheus.CounterValue
		}
		m.divisor = map[string]float64{"": 1, "ms": 1e3, "us": 1e6}[tag.Get("unit")]
		m.values = fixedLabelValues(t.Field(i))
		var labels []string
		if m.label != "" {
			labels = strings.Split(m.label, ",")
		}
		m.desc = prometheus.NewDesc(m.name, m.help, labels, nil)
		all[i] = m
	}
	return all
}

// fixedLabelValues returns the label values of a field of Sample that is an array, or nil.
func fixedLabelValues(f reflect.StructField) (values []string) {
	if f.Name == "Dropped" {
		for r := range drop.Reasons {
			values = append(values, r.Label())
		}
	} else if v := f.Tag.Get("values"); v != "" {
		values = strings.Split(v, ",")
	}
	return values
}

// collector reads a Sample at each scrape.
type collector struct {
	metrics []metric
	read    func(*Sample)
}

func (c *collector) Describe(to chan<- *prometheus.Desc) {
	for _, m := range c.metrics {
		to <- m.desc
	}
}

func (c *collector) Collect(to chan<- prometheus.Metric) {
	var s Sample
	c.read(&s)
	v := reflect.ValueOf(&s).Elem()
	for _, m := range c.metrics {
		switch f := v.Field(m.field); f.Kind() {
		case reflect.Map:
			for at := f.MapRange(); at.Next(); {
				to <- prometheus.MustNewConstMetric(m.desc, m.kind, float64(at.Value().Uint())/m.divisor, labelValues(at.Key())...)
			}
		case reflect.Array:
			for i, value := range m.values {
				to <- prometheus.MustNewConstMetric(m.desc, m.kind, float64(f.Index(i).Uint())/m.divisor, value)
			}
		case reflect.Struct:
			to <- newHistogram(m.desc, f.Interface().(latency.Distribution))
		default:
			to <- prometheus.MustNewConstMetric(m.desc, m.kind, float64(f.Uint())/m.divisor)
		}
	}
}

func newHistogram(desc *prometheus.Desc, s latency.Distribution) prometheus.Metric {
	cumulative, count := make(map[float64]uint64, len(latency.Bounds)), uint64(0)
	for i, bound := range latency.Bounds {
		count += s.Counts[i]
		cumulative[bound.Seconds()] = count
	}
	return prometheus.MustNewConstHistogram(desc, s.Total(), float64(s.Microseconds)/1e6, cumulative)
}

// labelValues returns the label values that are stored in a map key. The key is a string if the
// metric has one label, and an array of strings if it has several.
func labelValues(key reflect.Value) (values []string) {
	if key.Kind() == reflect.String {
		return []string{key.String()}
	}
	for i := range key.Len() {
		values = append(values, key.Index(i).String())
	}
	return values
}

// Handler serves the metrics of a node in the Prometheus format. At each scrape, it calls the
// function read to fill in a Sample. Those calls may be concurrent.
func Handler(version, node string, read func(*Sample), log *slog.Logger) http.Handler {
	return newHandler(version, node, log, &collector{metrics(), read})
}

// NewStandbyHandler is like Handler, for a standby. It reports only the fields StandbyLag and
// DiskFree. lag returns false while the standby has no recovery point.
func NewStandbyHandler(version, node string, lag func() (time.Duration, bool), freeBytes func() int64, log *slog.Logger) http.Handler {
	fields := slices.DeleteFunc(metrics(), func(m metric) bool {
		name := reflect.TypeFor[Sample]().Field(m.field).Name
		return name != "StandbyLag" && name != "DiskFree"
	})
	began := time.Now()
	return newHandler(version, node, log, &collector{fields, func(s *Sample) {
		age, hasPoint := lag()
		if !hasPoint {
			age = time.Since(began)
		}
		s.StandbyLag, s.DiskFree = map[string]uint64{node: uint64(age.Milliseconds())}, uint64(max(0, freeBytes()))
	}})
}

func newHandler(version, node string, log *slog.Logger, c *collector) http.Handler {
	registry := prometheus.NewRegistry()
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: prefix + "info", Help: infoHelp,
		ConstLabels: prometheus.Labels{"version": version, "node": node, "go": runtime.Version()},
	})
	info.Set(1)
	registry.MustRegister(
		c, info,
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelError), MaxRequestsInFlight: 4,
	})
}

const infoHelp = "Always 1. The labels give the Millrace version, node name and Go version."

const referenceHead = `# Metrics

<!-- Generated from internal/node/metrics by "make docs". Change Sample there. -->

Millrace exposes Prometheus metrics for monitoring and alerting. To view them, run:

` + "```sh\ncurl -s http://127.0.0.1:18083/metrics\n```" + `

` + "`GET /metrics`" + ` on the admin listener returns the Prometheus text format. The names, labels and meanings below are stable; any change is
announced in the changelog. No metric has a client, user or topic label. The endpoint also serves the standard ` + "`go_*`" + ` and
` + "`process_*`" + ` metrics.

| Metric | Type | Labels | Description |
| --- | --- | --- | --- |
`

const dropReasonsHead = `
## Drop reasons

A message is dropped when Millrace has accepted it and then discards it. A rejected publish is not a drop. Neither is a message
that stays in a durable queue for redelivery, or that moves to a dead-letter queue.

Each drop is counted in ` + "`millrace_messages_dropped_total`" + ` and appears in ` + "`millrace trace` and `millrace explain`" + `. The node that
discards the message reports it, so add up the metric over all nodes of a cluster. The log has at most one warning per reason every
10 seconds. Pass ` + "`millrace explain`" + ` a client ID, or the name of a queue or shared subscription group, such as ` + "`'$queue/jobs'` or `'$share/workers'`" + `.

These losses are not counted:

- Messages that were only in memory when a node stopped or crashed.
- QoS 0 messages that were already handed to a connection when it closed.
- Retained messages that expire or are replaced.
- Messages that a queue with ` + "`retention: log`" + ` removes after all of its consumer groups and stream readers have read them.
- Messages outside the filter or start position of one consumer group, if another group of the work queue receives them.
- Messages that a queue discards at the moment its leader changes. Only the leader counts drops, so that replication and log replay do not count them twice.

| Label | Name in traces and logs | Logged | Cause |
| --- | --- | --- | --- |
`

// WriteReference writes the metrics reference, docs/reference/metrics.md, as Markdown.
func WriteReference(w io.Writer) error {
	rows := referenceHead + fmt.Sprintf("| `%sinfo` | gauge | version, node, go | %s |\n", prefix, infoHelp)
	for _, m := range metrics() {
		kind := "gauge"
		if m.kind == prometheus.CounterValue {
			kind = "counter"
		} else if reflect.TypeFor[Sample]().Field(m.field).Type.Kind() == reflect.Struct {
			kind = "histogram"
		}
		label := strings.ReplaceAll(m.label, ",", ", ")
		if m.name == prefix+"messages_dropped_total" {
			label += ": see [Drop reasons](#drop-reasons)"
		} else if len(m.values) > 0 {
			label += ": " + strings.Join(m.values, ", ")
		}
		rows += "| `" + m.name + "` | " + kind + " | " + label + " | " + m.help + " |\n"
	}
	rows += dropReasonsHead
	for r := range drop.Reasons {
		logged := "yes"
		if r.Routine() {
			logged = "no"
		}
		rows += "| `" + r.Label() + "` | " + r.String() + " | " + logged + " | " + r.Description() + " |\n"
	}
	_, err := io.WriteString(w, rows)
	return err
}

// check describes what is wrong with the struct tags of the metric, or returns "" if they are
// valid. It is used by tests.
func (m metric) check() string {
	t := reflect.TypeFor[Sample]().Field(m.field).Type
	switch {
	case m.name == prefix || m.help == "" || !strings.HasSuffix(m.help, "."):
		return "missing name, or help text that does not end with a period"
	case t.Kind() == reflect.Array && t.Len() != len(m.values):
		return strconv.Itoa(t.Len()) + " values, but labels for " + strconv.Itoa(len(m.values))
	case t.Kind() == reflect.Map && (m.label == "" || m.values != nil):
		return "a map needs a label and no fixed values"
	case t.Kind() == reflect.Uint64 && m.label != "":
		return "a scalar metric must not have a label"
	}
	return ""
}

// ByReason returns the values of the named array field of Sample, keyed by label value.
func (s *Sample) ByReason(field string) map[string]uint64 {
	f, _ := reflect.TypeFor[Sample]().FieldByName(field)
	values := reflect.ValueOf(s).Elem().FieldByName(field)
	all := map[string]uint64{}
	for i, reason := range fixedLabelValues(f) {
		all[reason] = values.Index(i).Uint()
	}
	return all
}
