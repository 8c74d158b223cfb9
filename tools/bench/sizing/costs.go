package main

import (
	"context"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

// costs holds the memory and CPU cost per client, subscription and message in a cluster of a given
// size.
type costs struct {
	nodes int

	// The next six fields are memory costs in bytes.
	base               float64 // idle node
	client             float64 // client with one subscription, on its node
	localSubscription  float64 // additional subscription, on the client's node
	remoteSubscription float64 // subscription, on each other node
	retained           float64 // retained message, on each node
	replica            float64 // partition replica, on the node that hosts it

	// message is the CPU time per message in microseconds, summed over all nodes.
	message map[load]float64
	// These are the CPU microseconds per message to a durable session. onShardOwner applies if the
	// client is connected to the node that owns the session's shard, and onOtherNode if it is
	// connected to another node.
	onShardOwner, onOtherNode float64
}

// load describes the conditions under which a message's cost is measured: the number of
// subscriptions to unrelated topics, and the percentage of messages that go to another node.
type load struct{ subscriptions, remotePercent int }

// measure measures the costs for a cluster of the given size. It uses two clusters, because memory
// is measured with aggressive garbage collection, which would inflate the CPU cost.
func measure(ctx context.Context, o *options, nodes int) (*costs, error) {
	c := &costs{nodes: nodes, message: map[load]float64{}}
	if err := withCluster(ctx, o, nodes, "10", func(r *testCluster) error { return c.measureMemory(ctx, r) }); err != nil {
		return nil, err
	}
	return c, withCluster(ctx, o, nodes, "100", func(r *testCluster) error { return c.measureCPU(ctx, r) })
}

func (c *costs) measureMemory(ctx context.Context, r *testCluster) error {
	before, err := r.memory(ctx)
	if err != nil {
		return err
	}
	c.base = before[0]
	last := c.nodes - 1
	for _, step := range []struct {
		n           int
		here, there *float64 // where to store the cost on the first and the last node
		do          func() error
	}{
		{r.o.clients, &c.client, nil, func() error { return r.connectClients(0, r.o.clients) }},
		{r.o.subscriptions, &c.localSubscription, &c.remoteSubscription, func() error { return r.subscribe(ctx, 0, 0, r.o.subscriptions) }},
		{r.o.retained, &c.retained, nil, func() error { return r.retain(ctx, r.o.retained) }},
		{r.o.partitions * min(c.nodes, 3) / c.nodes, &c.replica, nil, func() error { return r.queue(r.o.partitions) }},
	} {
		if err := step.do(); err != nil {
			return err
		}
		after, err := r.memory(ctx)
		if err != nil {
			return err
		}
		*step.here = (after[0] - before[0]) / float64(step.n)
		if step.there != nil && last > 0 {
			*step.there = (after[last] - before[last]) / float64(step.n)
		}
		before = after
	}
	return nil
}

func (c *costs) measureCPU(ctx context.Context, r *testCluster) error {
	kept, err := r.createDurableSessions(ctx)
	if err != nil {
		return err
	}
	others := 0 // unrelated subscriptions created so far
	for i, subscriptions := range r.o.steps() {
		if err := r.subscribe(ctx, 0, others, subscriptions); err != nil {
			return err
		}
		others = subscriptions
		var all []sample
		for _, share := range []int{0, 50, 100} {
			if share == 0 || c.nodes > 1 && (share == 100 || i == 0) {
				all = append(all, sample{to: receivers(share), result: func(us float64) { c.message[load{subscriptions, share}] = us }})
			}
		}
		if i == 0 {
			all = append(all, sample{to: receiversOnNode(kept, 0), result: func(us float64) { c.onShardOwner = us }})
			if c.nodes > 1 {
				all = append(all, sample{to: receiversOnNode(kept, 1), result: func(us float64) { c.onOtherNode = us }})
			}
		}
		if err := r.sample(ctx, all); err != nil {
			return err
		}
	}
	return nil
}

// steps returns the numbers of unrelated subscriptions at which the message cost is measured.
func (o *options) steps() []int { return []int{0, o.subscriptions / 10, o.subscriptions} }

// sample is one kind of message traffic and its measurements.
type sample struct {
	to     []receiver
	result func(us float64)
	found  []float64
}

// sample measures several kinds of traffic in alternation, so that background load affects all of
// them equally. For each kind, it passes the median measurement to that kind's result callback.
func (tc *testCluster) sample(ctx context.Context, all []sample) error {
	for range tc.o.rounds {
		for i := range all {
			us, err := tc.measureMessageCost(ctx, all[i].to)
			if err != nil {
				return err
			}
			all[i].found = append(all[i].found, us)
		}
	}
	for _, s := range all {
		s.result(bench.Median(s.found))
	}
	return nil
}

// mixture is a mixed workload and its measured costs. It is used to validate the model's
// predictions.
type mixture struct {
	// The fields clients and subscriptions are counts per node. Only the first and the last node
	// have clients and subscriptions.
	nodes, clients, subscriptions, retained int
	remotePercent                           int // percentage of messages that go to another node
	memory, message                         float64
}

// measureMixture measures a mixed workload on a cluster size that the model was not built from.
func measureMixture(ctx context.Context, o *options, nodes int) (*mixture, error) {
	m := &mixture{nodes: nodes, clients: o.clients / 2, subscriptions: o.subscriptions / 4, retained: o.retained / 2, remotePercent: 25}
	fill := func(r *testCluster) error {
		for _, node := range []int{0, nodes - 1} {
			if err := r.connectClients(node, m.clients); err != nil {
				return err
			}
			if err := r.subscribe(ctx, node, 0, m.subscriptions); err != nil {
				return err
			}
		}
		return r.retain(ctx, m.retained)
	}
	err := withCluster(ctx, o, nodes, "10", func(r *testCluster) error {
		if err := fill(r); err != nil {
			return err
		}
		all, err := r.memory(ctx)
		if err == nil {
			m.memory = all[0]
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return m, withCluster(ctx, o, nodes, "100", func(r *testCluster) error {
		if err := fill(r); err != nil {
			return err
		}
		return r.sample(ctx, []sample{{to: receivers(m.remotePercent), result: func(us float64) { m.message = us }}})
	})
}

// withCluster starts a cluster, passes it to the callback, and then stops it. gogc is the GOGC
// value for the cluster's nodes.
func withCluster(ctx context.Context, o *options, nodes int, gogc string, use func(*testCluster) error) error {
	if err := os.Setenv("GOGC", gogc); err != nil { // inherited by the node processes
		return err
	}
	cluster, err := chaos.StartCluster(ctx, chaos.ClusterOptions{Program: o.binary, Nodes: nodes})
	if err != nil {
		return err
	}
	defer cluster.Close()
	r := &testCluster{Cluster: cluster, o: o}
	defer r.closeClients()
	time.Sleep(2 * time.Second) // let the nodes finish their startup work
	return use(r)
}
