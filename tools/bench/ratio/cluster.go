package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// clusters returns the workloads for three-node clusters that replicate every message to all nodes,
// plus a single-node Millrace workload for comparison.
func clusters() []workload {
	all := []workload{
		queueRow("alone", "one node: fill a queue, empty it", queueVariant{}, []string{"millrace"},
			cost("one node, enqueue", "enqueue", false, 0), cost("one node, dequeue", "dequeue", false, 0)),
		replicatedRow("queue", "fill a queue, empty it with 4 consumers of one group", queueVariant{}, nil,
			cost("enqueue", "enqueue", false, 9), rate("enqueue rate", "enqueue", 140_000), relativeToOneNode("enqueue", 3.5),
			cost("dequeue", "dequeue", false, 5), rate("dequeue rate", "dequeue", 110_000), relativeToOneNode("dequeue", 3.5)),
		replicatedRow("latency", "one publisher with one message in flight", queueVariant{single: true}, nil,
			ackLatency("latency p50", "us", false, 350, 50), ackLatency("latency p99", "us", false, 1200, 99)),
		replicatedRow("both", "16 publishers and 4 consumers at the same time", queueVariant{both: true}, nil,
			cost("both", "both", false, 0), rate("both rate", "both", 0)),
	}
	for _, n := range []int{10, 1000} {
		only, enqueue := []string{"millrace"}, 3.0
		if n == 10 {
			only, enqueue = nil, 2
		}
		name := fmt.Sprintf("%d partitions", n)
		all = append(all, replicatedRow(name, name, queueVariant{partitions: n}, only, rate(name+", enqueue rate", "enqueue", 0), rate(name+", dequeue rate", "dequeue", 0),
			relativeToOnePartition(name+", enqueue", "enqueue", enqueue), relativeToOnePartition(name+", dequeue", "dequeue", 1.5)))
	}
	return append(all, coldStart(10), coldStart(1000))
}

// relativeToOneNode returns a metric for the CPU cost of a stage as a multiple of its cost on a
// single node.
func relativeToOneNode(of string, target float64) figure {
	f := cost(of+", three nodes", of, false, target)
	f.unit, f.against = "x one node", "one node, "+of
	return f
}

// replicatedRow is like queueRow, but runs on a three-node cluster.
func replicatedRow(name, about string, q queueVariant, only []string, figures ...figure) workload {
	q.cluster = true
	return clusterRow(name, about, q.scenario, max(1, q.partitions), only, figures...)
}

// clusterRow returns a workload that runs a queue scenario on a three-node cluster.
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
		before := bytesWritten(c)
		r, err := drive(ctx, h, broker, c.Addr(), c.PIDs(), s)
		if err != nil {
			return nil, err
		}
		r.Problems = append(r.Problems, checkReplication(r, s.Payload, before, bytesWritten(c))...)
		return r, nil
	}
	return w
}

// createQueue creates a queue in a Millrace cluster and waits until its partition leaders are
// balanced across the nodes.
func createQueue(ctx context.Context, c *brokers.Cluster, partitions int) (name string, err error) {
	name = "bench"
	if err := c.RunCLI(ctx, "queue", "create", name, "--partitions", strconv.Itoa(partitions)); err != nil {
		return "", err
	}
	return name, c.RunCLI(ctx, "cluster", "rebalance")
}

// bytesWritten returns the number of bytes that each node has written to disk.
func bytesWritten(c *brokers.Cluster) (each []int64) {
	for _, n := range c.Nodes {
		each = append(each, bench.UsageOf(n.PIDs()).Written)
	}
	return each
}

// checkReplication returns a problem for each node that wrote fewer bytes than the total payload. A
// result is valid only if every node stored every message.
func checkReplication(r *bench.Result, payload int, before, after []int64) (problems []string) {
	if len(r.Stages) == 0 {
		return nil // the run failed and has already reported why
	}
	least := int64(r.Stages[0].Units) * int64(payload)
	for n := range after {
		if got := after[n] - before[n]; got < least {
			problems = append(problems, fmt.Sprintf("node %d wrote only %d bytes to disk, expected at least %d", n+1, got, least))
		}
	}
	return problems
}
