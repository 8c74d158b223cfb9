package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// table selects measurements of one suite, with a column for each broker.
type table struct {
	section, suite, title string
	brokers               []string
	rows                  []row
}

// row is the label of a row, and the name of its measurement in the suite's results.
type row struct{ label, name string }

var brokerTitles = map[string]string{
	"millrace": "Millrace", "mosquitto": "Mosquitto", "nats": "NATS", "mochi": "Mochi", "rabbitmq": "RabbitMQ",
	"jetstream": "NATS JetStream", "quorum": "RabbitMQ",
}

var (
	mqttBrokers  = []string{"millrace", "mosquitto", "nats", "mochi", "rabbitmq"}
	suiteBrokers = []string{"millrace", "mosquitto", "nats", "rabbitmq"}
	queueBrokers = []string{"millrace", "jetstream", "quorum"}

	saturated = []row{
		{"Fan-out, QoS 0", "fanout-64"}, {"Pairs, QoS 0", "pairs-64"}, {"Pairs, QoS 1", "pairs-qos1"}, {"Pairs, QoS 2", "pairs-qos2"},
		{"Shared subscription, QoS 0", "shared"},
	}
	fixedRate  = []row{{"Pairs, QoS 0, 5,000 messages per second", "pairs-5000"}}
	enterprise = []row{
		{"5,000 pairs", "5,000 pairs"}, {"5 topics to 100 subscribers", "5 topics to 100"},
		{"5,000 publishers to a shared group of 50", "5,000 to a group of 50"},
	}
	queueRows = []row{
		{"Enqueue, messages per second", "enqueue rate"}, {"Dequeue, messages per second", "dequeue rate"},
		{"Both at once, messages per second", "both rate"},
		{"Enqueue, µs CPU per message", "enqueue"}, {"Dequeue, µs CPU per message", "dequeue"}, {"Both at once, µs CPU per message", "both"},
		{"Publish latency with 1 in flight, median, µs", "latency p50"}, {"Publish latency with 1 in flight, p99, µs", "latency p99"},
		{"1,000 partitions: enqueue, µs CPU per message", "1000 partitions, enqueue"},
		{"1,000 partitions: dequeue, µs CPU per message", "1000 partitions, dequeue"},
	}
	historyRows = []row{saturated[0], saturated[1], saturated[2], fixedRate[0]}
)

// withSuffix returns the rows for a related measurement, such as " rate" or " p99".
func withSuffix(suffix string, rows []row) (related []row) {
	for _, r := range rows {
		related = append(related, row{r.label, r.name + suffix})
	}
	return related
}

// tables lists the generated tables. Those of one section appear in this order.
var tables = []table{
	{"summary", "pubsub", "One node, 64-byte messages", mqttBrokers[:3], []row{
		{"1 publisher to 1,000 subscribers, deliveries per second", "fanout-64 rate"},
		{"50 publisher-subscriber pairs, QoS 0, messages per second", "pairs-64 rate"},
		{"50 publisher-subscriber pairs, QoS 1, messages per second", "pairs-qos1 rate"},
		{"µs CPU per message at a fixed 5,000 per second, QoS 0", "pairs-5000"},
	}},
	{"summary", "memory", "Memory, bytes", mqttBrokers[:2], []row{
		{"Idle connection", "idle memory"}, {"Idle TLS connection", "idle-tls memory"},
	}},
	{"pubsub", "pubsub", "Deliveries per second", mqttBrokers, withSuffix(" rate", saturated)},
	{"pubsub", "pubsub", "µs CPU per delivery", mqttBrokers, slices.Concat(saturated, fixedRate)},
	{"pubsub", "pubsub", "p99 latency, ms", mqttBrokers, withSuffix(" p99", slices.Concat(saturated, fixedRate))},
	{"pubsub", "pubsub", "Connect, subscribe, disconnect", mqttBrokers, []row{
		{"Connections per second", "connect rate"}, {"µs CPU per connection", "connect"},
	}},
	{"memory", "memory", "Bytes each", mqttBrokers[:2], []row{
		{"Idle TCP client (19,000 clients)", "idle memory"}, {"Idle TCP client with one subscription (19,000)", "idle-sub memory"},
		{"Idle WebSocket client (19,000)", "idle-ws memory"}, {"Idle TLS client (10,000)", "idle-tls memory"},
		{"Retained message of 64 B (100,000 messages)", "retained memory"},
	}},
	{"memory", "memory", "µs CPU per message", mqttBrokers[:2], []row{
		{"Store a retained message", "retained store"}, {"Deliver it to a new subscriber", "retained replay"},
		{"Queue a message for one of 100 offline sessions", "offline store"}, {"Deliver it after the client reconnects", "offline drain"},
	}},
	{"durable", "durable", "One node", queueBrokers, append(slices.Clone(queueRows), row{"Bytes written to disk per payload byte", "disk"})},
	{"cluster", "cluster", "Three nodes", queueBrokers, append(slices.Clone(queueRows),
		row{"1,000 partitions: restart of all nodes with 1 GB queued, ms", "cold start of 1000"})},
	{"enterprise", "rankings", "Deliveries per second", suiteBrokers, withSuffix(" rate", enterprise)},
	{"enterprise", "rankings", "µs CPU per delivery", suiteBrokers, enterprise},
	{"enterprise", "rankings", "p99 latency, ms", suiteBrokers, withSuffix(" p99", enterprise)},
	{"mqperf", "rankings", "mqperf", queueBrokers, []row{
		{"Messages per second", "mqperf rate"}, {"µs CPU per message, all nodes", "mqperf"}, {"p99 delivery latency, ms", "mqperf p99"},
	}},
	{"history", "history", "CPU time with history, relative to without", mqttBrokers[:1], historyRows},
}

// format returns the table as Markdown. It fails if the results lack one of its measurements.
func (t table) format(results *suiteResults) (string, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "| %s |", t.title)
	for _, broker := range t.brokers {
		fmt.Fprintf(&b, " %s |", brokerTitles[broker])
	}
	fmt.Fprintf(&b, "\n| --- |%s\n", strings.Repeat(" ---: |", len(t.brokers)))
	for _, r := range t.rows {
		i := slices.IndexFunc(results.Rows, func(m measurement) bool { return m.Name == r.name })
		if i < 0 {
			return "", fmt.Errorf("%s.json has no measurement %q; run the suite with that workload", t.suite, r.name)
		}
		fmt.Fprintf(&b, "| %s |", r.label)
		for _, broker := range t.brokers {
			fmt.Fprintf(&b, " %s |", results.Rows[i].formatCell(broker))
		}
		b.WriteString("\n")
	}
	return b.String(), nil
}

// formatCell returns the median of a broker's valid runs.
func (m measurement) formatCell(broker string) string {
	switch {
	case len(m.Values[broker]) > 0:
		return formatNumber(bench.Median(m.Values[broker]))
	case len(m.Failed[broker]) > 0:
		return "invalid"
	}
	return "-"
}

// formatNumber rounds a positive v to three significant digits, or to two decimal places if it is
// below 1, and adds thousands separators.
func formatNumber(v float64) string {
	exponent := int(math.Floor(math.Log10(max(v, 1))))
	unit := math.Pow10(exponent - 2)
	text := strconv.FormatFloat(math.Round(v/unit)*unit, 'f', max(0, 2-exponent), 64)
	for i := len(text) - 3; i > 0 && exponent >= 2; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
