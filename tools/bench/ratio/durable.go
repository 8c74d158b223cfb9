package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

const (
	queuePublishers = 16
	queueWindow     = 256
	queuePayload    = 1024
)

// nominalRate is the approximate throughput of each broker, in durable messages per second. It
// determines how many messages a run of a given duration needs.
var nominalRate = map[string]float64{"millrace": 160_000, "quorum": 24_000, "jetstream": 4_000}

// messages returns how many messages each publisher must send for a run to last about the
// configured duration. It assumes a throughput of the broker's nominalRate multiplied by the factor
// share.
func (o options) messages(broker string, share float64) int {
	return max(20, int(nominalRate[broker]*o.seconds*share/queuePublishers))
}

// clusterRateFactor is the approximate throughput of three nodes relative to one node. JetStream is
// faster in a cluster, because its followers sync messages in batches and a single node does not.
var clusterRateFactor = map[string]float64{"millrace": 0.5, "quorum": 0.6, "jetstream": 6}

// durable returns the workloads for durable queues on a single node.
func durable() []workload {
	all := []workload{
		logAlone(), queueRow("queue", "fill a queue, empty it with 4 consumers of one group", queueVariant{}, nil,
			cost("enqueue", "enqueue", false, 8), rate("enqueue rate", "enqueue", 100_000),
			cost("dequeue", "dequeue", false, 8), rate("dequeue rate", "dequeue", 100_000)),
		queueRow("latency", "one publisher with one message in flight", queueVariant{single: true}, nil,
			ackLatency("latency p50", "us", false, 300, 50), ackLatency("latency p99", "us", false, 0, 99), ackLatency("latency, p50", "us", true, 2, 50)),
		queueRow("both", "16 publishers and 4 consumers at the same time", queueVariant{both: true}, nil,
			cost("both", "both", false, 0), rate("both rate", "both", 60_000), figure{name: "disk", unit: "x payload", of: func(r *bench.Result) float64 {
				s := stage(r, "both")
				return float64(s.BrokerWritten) / float64(max(1, s.Units)) / queuePayload
			}}),
	}
	for _, n := range []int{10, 100, 1000} {
		only := []string{"millrace"}
		if n == 10 {
			only = append(only, "jetstream", "quorum")
		}
		name := fmt.Sprintf("%d partitions", n)
		all = append(all, queueRow(name, name, queueVariant{partitions: n}, only,
			relativeToOnePartition(name+", enqueue", "enqueue", 1.5), relativeToOnePartition(name+", dequeue", "dequeue", 1.5)))
	}
	for _, n := range []int{10, 100} {
		only := []string{"millrace"}
		if n == 10 {
			only = append(only, "jetstream")
		}
		name := fmt.Sprintf("%d groups", n)
		all = append(all, queueRow(name, name+" with one consumer each", queueVariant{groups: n}, only, relativeToOnePartition(name+", dequeue", "dequeue", 1.5)))
	}
	return append(all, backlog())
}

// relativeToOnePartition returns a metric for the CPU cost of a stage as a multiple of its cost
// with one partition and one consumer group.
func relativeToOnePartition(name, of string, target float64) figure {
	f := cost(name, of, false, target)
	f.unit, f.against = "x one", of
	return f
}

func ackLatency(name, unit string, ratio bool, target float64, percent int) figure {
	return figure{name: name, unit: unit, ratio: ratio, target: target, of: func(r *bench.Result) float64 {
		if len(r.Stages) == 0 { // the broker did not start
			return math.NaN()
		}
		l := r.Stages[0].AckLatency
		if percent == 99 {
			return float64(l.P99) / 1e3
		}
		return float64(l.P50) / 1e3
	}}
}

// queueVariant describes how a workload differs from the default, which fills a queue with one
// partition and then drains it with one consumer group.
type queueVariant struct {
	single, both       bool
	cluster            bool // run on three nodes
	partitions, groups int
}

// scenario returns the benchmark scenario for this variant, sized for the given broker.
func (q queueVariant) scenario(o options, broker string) bench.Scenario {
	s := bench.Scenario{
		Name: "queue", Kind: bench.KindQueue, Version: "5", Publishers: queuePublishers, Subscribers: 4, Members: 4, Window: queueWindow,
		Payload: queuePayload, QoS: 1, Drain: 10 * time.Second,
	}
	for i, n := range []int{q.groups, q.partitions} {
		if n > 0 {
			s.Name += "-" + strconv.Itoa(n) + []string{"-groups", "-partitions"}[i]
		}
	}
	span, share := time.Duration(o.seconds*float64(time.Second)), 1.0
	if q.cluster {
		share = clusterRateFactor[broker]
	}
	switch {
	case q.single:
		s.Publishers = 1
		s.Subscribers = 0
		s.Members = 0
		s.Window = 1
		s.WarmUp = span / 4
		s.Duration = span
	case q.both && broker == "jetstream" && !q.cluster:
		// Use a smaller in-flight window. A single JetStream node syncs each message separately,
		// and with a larger window it delivers no messages until it has stored all of them.
		s.Window = queueWindow / 16
		s.WarmUp = span / 2
		s.Duration = span
	case q.both:
		s.WarmUp, s.Duration = span/4, span
	case q.groups > 0:
		s.Subscribers, s.Members, s.Messages = q.groups, 1, o.messages(broker, 1/float64(q.groups))
	default:
		s.Messages = o.messages(broker, share)
	}
	s.Keys = q.partitions
	if broker == "millrace" {
		s.Keys *= 4 // keys are hashed, so use enough of them to reach nearly every partition
	}
	return s
}

func queueRow(name, about string, q queueVariant, only []string, figures ...figure) workload {
	w := workload{name: name, figures: figures, only: only}
	w.scenario.About = about
	w.measure = func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
		if broker == "floor" {
			return diskFloor(h.Dir(), q, time.Duration(o.seconds*float64(time.Second)/2))
		}
		if q.partitions > 0 {
			h = h.With("--set", "queues.defaults.partitions="+strconv.Itoa(q.partitions))
		}
		b, err := h.Start(ctx, broker)
		if err != nil {
			return nil, err
		}
		defer b.Stop()
		return drive(ctx, h, broker, b.Addr, b.PIDs(), q.scenario(o, broker))
	}
	if only == nil && (q.both || q.partitions+q.groups > 0) {
		w.only = []string{"millrace", "jetstream", "quorum"}
	}
	return w
}

// drive runs a scenario against a running broker or cluster, over MQTT or the broker's native
// protocol. addr is a comma-separated list of node addresses.
func drive(ctx context.Context, h *brokers.Builder, broker, addr string, pids []int, s bench.Scenario) (*bench.Result, error) {
	client := h.Client(broker)
	if client == "" {
		target, err := bench.ParseTarget(addr)
		if err != nil {
			return nil, err
		}
		return bench.Run(ctx, bench.Options{Scenario: s, Target: target, Workers: 1, PIDs: pids, Label: broker})
	}
	data, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	var numbers []string
	for _, p := range pids {
		numbers = append(numbers, strconv.Itoa(p))
	}
	cmd := exec.CommandContext(ctx, client, "-broker", addr, "-pid", strings.Join(numbers, ","))
	cmd.Stdin, cmd.Stderr = bytes.NewReader(data), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("benchmark client for %s failed: %w", broker, err)
	}
	r := new(bench.Result)
	return r, json.Unmarshal(out, r)
}
