package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// coldStart returns a workload that fills a queue without consumers, kills all three nodes at once,
// restarts them, and measures the time until every partition has acknowledged a new message.
func coldStart(partitions int) workload {
	name := fmt.Sprintf("cold start of %d", partitions)
	w := workload{name: name, only: []string{"millrace"}, figures: []figure{
		{name: name, unit: "ms", target: 1000, of: func(r *bench.Result) float64 { return stage(r, "recovery").Seconds * 1e3 }},
	}}
	w.scenario.About = fmt.Sprintf("all nodes are killed with a backlog in %d partitions", partitions)
	w.measure = func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
		c, err := h.StartCluster(ctx, broker)
		if err != nil {
			return nil, err
		}
		defer c.Stop()
		s := queueVariant{partitions: partitions}.scenario(o, broker)
		s.Subscribers, s.Members = 0, 0
		if s.Queue, err = createQueue(ctx, c, partitions); err != nil {
			return nil, err
		}
		r, err := fill(ctx, h, broker, c, s, o.backlog)
		if err != nil || len(r.Problems) > 0 {
			return r, err
		}
		c.Kill()
		ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
		defer cancel()
		began := time.Now()
		if err := c.Start(ctx); err != nil {
			return nil, err
		}
		if err := publishToEach(ctx, c.Nodes[0].Addr, s.Queue, partitions); err != nil {
			return nil, err
		}
		r.Stages = append(r.Stages, bench.StageResult{Name: "recovery", Seconds: time.Since(began).Seconds()})
		return r, nil
	}
	return w
}

// fill publishes in batches until the queue has acknowledged the given number of messages. With
// gigabytes of data a disk can stall, which causes a leader change and disconnects publishers. fill
// only logs such problems, and the next batch makes up the shortfall. The result lists problems
// only if a batch made no progress or a node exited.
func fill(ctx context.Context, h *brokers.Builder, broker string, c *brokers.Cluster, s bench.Scenario, messages int) (*bench.Result, error) {
	const portion = 500_000
	for {
		s.Messages = max(1, min(messages, portion)/queuePublishers)
		r, err := drive(ctx, h, broker, c.Addr(), c.PIDs(), s)
		if err != nil || stage(r, "enqueue").Units == 0 || slices.Contains(r.Problems, bench.ProcessEnded) {
			return r, err
		}
		for _, p := range r.Problems {
			fmt.Fprintln(os.Stderr, "problem while filling the queue:", p)
		}
		messages -= int(stage(r, "enqueue").Units)
		if messages < queuePublishers {
			r.Problems = nil
			return r, nil
		}
	}
}

// publishToEach returns once every partition of a queue has acknowledged a message. It retries
// rejected messages until ctx is done.
func publishToEach(ctx context.Context, addr, queue string, partitions int) error {
	keys := map[int]string{}
	for n := 0; len(keys) < partitions; n++ {
		key := strconv.Itoa(n)
		keys[partition.KeyOf([]byte(key)).Partition(partitions)] = key
	}
	for {
		err := publishKeys(ctx, addr, queue, keys)
		if len(keys) == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%d partitions did not accept a message: %w", len(keys), err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// publishKeys publishes one message to each partition in keys, which maps a partition to a
// partition key that selects it. When a partition acknowledges its message, publishKeys deletes
// that partition from the map.
func publishKeys(ctx context.Context, addr, queue string, keys map[int]string) error {
	c, err := client.Dial(ctx, client.Options{URL: addr, CleanStart: true})
	if err != nil {
		return err
	}
	defer c.Close()
	var sent []*client.Token
	for _, key := range keys {
		p := &mqtt.Publish{QoS: 1, Topic: []byte("$queue/" + queue)}
		p.Properties.AddUser("partition-key", key)
		t, err := c.Start(ctx, p)
		if err != nil {
			return err
		}
		sent = append(sent, t)
	}
	for _, t := range sent {
		if refused := t.Wait(ctx); refused != nil {
			err = refused
			continue
		}
		partition, _ := t.Properties().User.Get("partition")
		if n, err := strconv.Atoi(string(partition)); err == nil {
			delete(keys, n)
		}
	}
	return err
}
