package main

import (
	"context"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/bench"
	"github.com/millrace-mq/millrace/internal/chaos"
)

// costs are what one of each takes in a cluster of so many nodes.
type costs struct {
	nodes int

	// Memory, in bytes:
	base      float64 // of a node that serves nobody
	client    float64 // on its node, with a subscription
	here      float64 // of another subscription, on its node
	elsewhere float64 // and on each other node
	retained  float64 // on each node
	replica   float64 // on each node that has one

	// Microseconds of processor for a message, on all nodes together:
	message map[load]float64
	// to a durable session, whose client is connected to the node that has it, or to another one
	home, away float64
}

// load is what the cost of a message is known for: how many subscriptions there are to other
// topics, and how many of 100 messages go to another node.
type load struct{ subscriptions, share int }

// measure finds them out. Memory is that of nodes which collect garbage at once, and would take
// more processor for it: so there are two clusters.
func measure(ctx context.Context, o *options, nodes int) (*costs, error) {
	c := &costs{nodes: nodes, message: map[load]float64{}}
	if err := with(ctx, o, nodes, "10", func(r *testCluster) error { return c.memory(ctx, r) }); err != nil {
		return nil, err
	}
	return c, with(ctx, o, nodes, "100", func(r *testCluster) error { return c.processor(ctx, r) })
}

func (c *costs) memory(ctx context.Context, r *testCluster) error {
	before, err := r.memory(ctx)
	if err != nil {
		return err
	}
	c.base = before[0]
	last := c.nodes - 1
	for _, step := range []struct {
		n           int
		here, there *float64 // on the first node and on the last
		do          func() error
	}{
		{r.o.clients, &c.client, nil, func() error { return r.join(0, r.o.clients) }},
		{r.o.subscriptions, &c.here, &c.elsewhere, func() error { return r.subscribe(ctx, 0, 0, r.o.subscriptions) }},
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

func (c *costs) processor(ctx context.Context, r *testCluster) error {
	kept, err := r.kept(ctx)
	if err != nil {
		return err
	}
	others := 0 // subscriptions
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
			all = append(all, sample{to: at(kept, 0), result: func(us float64) { c.home = us }})
			if c.nodes > 1 {
				all = append(all, sample{to: at(kept, 1), result: func(us float64) { c.away = us }})
			}
		}
		if err := r.sample(ctx, all); err != nil {
			return err
		}
	}
	return nil
}

// steps are the numbers of subscriptions that messages are measured beside.
func (o *options) steps() []int { return []int{0, o.subscriptions / 10, o.subscriptions} }

// sample is one kind of message that is measured in turn with others.
type sample struct {
	to     []receiver
	result func(us float64)
	found  []float64
}

// sample measures messages of several kinds in turn, so that a busy moment of the machine falls on
// all of them, and gives the median of each.
func (r *testCluster) sample(ctx context.Context, all []sample) error {
	for range r.o.rounds {
		for i := range all {
			us, err := r.messages(ctx, all[i].to)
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

// mixture is what a node of a cluster served that was measured by itself, so that others can be
// predicted.
type mixture struct {
	// clients and subscriptions on the first node, and as many on the last
	nodes, clients, subscriptions, retained int
	share                                   int // of 100 messages that went to another node
	memory, message                         float64
}

// try measures a cluster of a size of which the costs are not known.
func try(ctx context.Context, o *options, nodes int) (*mixture, error) {
	m := &mixture{nodes: nodes, clients: o.clients / 2, subscriptions: o.subscriptions / 4, retained: o.retained / 2, share: 25}
	fill := func(r *testCluster) error {
		for _, node := range []int{0, nodes - 1} {
			if err := r.join(node, m.clients); err != nil {
				return err
			}
			if err := r.subscribe(ctx, node, 0, m.subscriptions); err != nil {
				return err
			}
		}
		return r.retain(ctx, m.retained)
	}
	err := with(ctx, o, nodes, "10", func(r *testCluster) error {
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
	return m, with(ctx, o, nodes, "100", func(r *testCluster) error {
		if err := fill(r); err != nil {
			return err
		}
		return r.sample(ctx, []sample{{to: receivers(m.share), result: func(us float64) { m.message = us }}})
	})
}

// with has a cluster for as long as it is used. gogc is by how many of 100 the heap of its nodes
// may grow before garbage is collected.
func with(ctx context.Context, o *options, nodes int, gogc string, use func(*testCluster) error) error {
	if err := os.Setenv("GOGC", gogc); err != nil { // nodes inherit it
		return err
	}
	cluster, err := chaos.StartCluster(ctx, chaos.ClusterOptions{Program: o.binary, Nodes: nodes})
	if err != nil {
		return err
	}
	defer cluster.Close()
	r := &testCluster{Cluster: cluster, o: o}
	defer r.leave()
	time.Sleep(2 * time.Second) // what nodes do as they start
	return use(r)
}
