package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/internal/bench"
	"github.com/millrace-mq/millrace/tools/brokers"
)

// clusters are the workloads of three nodes that all keep each message, beside one of Millrace that
// is alone.
func clusters() []workload {
	all := []workload{
		queueRow("alone", "one node: fill a queue, empty it", queued{}, []string{"millrace"},
			cost("one node, enqueue", "enqueue", false, 0), cost("one node, dequeue", "dequeue", false, 0)),
		replicatedRow("queue", "fill a queue, empty it with 4 consumers of one group", queued{}, nil,
			cost("enqueue", "enqueue", false, 9), rate("enqueue rate", "enqueue", 140_000), toAlone("enqueue", 3.5),
			cost("dequeue", "dequeue", false, 5), rate("dequeue rate", "dequeue", 110_000), toAlone("dequeue", 3.5)),
		replicatedRow("latency", "one publisher with one message in flight", queued{single: true}, nil,
			acknowledged("latency p50", "us", false, 350, 50), acknowledged("latency p99", "us", false, 1200, 99)),
		replicatedRow("both", "16 publishers and 4 consumers at the same time", queued{both: true}, nil,
			cost("both", "both", false, 0), rate("both rate", "both", 0)),
	}
	for _, n := range []int{10, 1000} {
		only, enqueue := []string{"millrace"}, 3.0
		if n == 10 {
			only, enqueue = nil, 2
		}
		name := fmt.Sprintf("%d partitions", n)
		all = append(all, replicatedRow(name, name, queued{partitions: n}, only, rate(name+", enqueue rate", "enqueue", 0), rate(name+", dequeue rate", "dequeue", 0),
			toOne(name+", enqueue", "enqueue", enqueue), toOne(name+", dequeue", "dequeue", 1.5)))
	}
	return append(all, coldStart(10), coldStart(1000))
}

// toAlone is the cost of a stage as a multiple of what it is on one node.
func toAlone(of string, target float64) figure {
	f := cost(of+", three nodes", of, false, target)
	f.unit, f.against = "x one node", "one node, "+of
	return f
}

// replicatedRow is queueRow on three nodes.
func replicatedRow(name, about string, q queued, only []string, figures ...figure) workload {
	q.cluster = true
	return clusterRow(name, about, q.scenario, max(1, q.partitions), only, figures...)
}

// clusterRow is a scenario with a queue on three nodes.
func clusterRow(name, about string, scenario func(o options, broker string) bench.Scenario, partitions int, only []string, figures ...figure) workload {
	w := workload{name: name, figures: figures, only: only}
	w.scenario.About = about
	w.measure = func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
		c, err := h.StartCluster(ctx, broker)
		if err != nil {
			return nil, err
		}
		defer c.Stop()
		s := scenario(o, broker)
		if broker == "millrace" {
			if s.Queue, err = createQueue(ctx, c, partitions); err != nil {
				return nil, err
			}
		}
		before := written(c)
		r, err := drive(ctx, h, broker, c.Addr(), c.PIDs(), s)
		if err != nil {
			return nil, err
		}
		r.Problems = append(r.Problems, unkept(r, s.Payload, before, written(c))...)
		return r, nil
	}
	return w
}

// createQueue makes a queue in a cluster of Millrace, and waits until its leaders are spread.
func createQueue(ctx context.Context, c *brokers.Cluster, partitions int) (name string, err error) {
	name = "bench"
	if err := c.Ask(ctx, "queue", "create", name, "--partitions", strconv.Itoa(partitions)); err != nil {
		return "", err
	}
	return name, c.Ask(ctx, "cluster", "rebalance")
}

// written is what each node has given to the disk, in bytes.
func written(c *brokers.Cluster) (each []int64) {
	for _, n := range c.Nodes {
		each = append(each, bench.UseOf(n.PIDs()).Written)
	}
	return each
}

// unkept names the nodes that have written less than the messages: a figure is one only if all keep
// all of them.
func unkept(r *bench.Result, payload int, before, after []int64) (problems []string) {
	if len(r.Stages) == 0 {
		return nil // and why is said already
	}
	least := int64(r.Stages[0].Units) * int64(payload)
	for n := range after {
		if got := after[n] - before[n]; got < least {
			problems = append(problems, fmt.Sprintf("node %d has written %d bytes of %d", n+1, got, least))
		}
	}
	return problems
}
