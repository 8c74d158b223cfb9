package demo

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/chaos"
)

// What runs.
const (
	nodes      = 3
	partitions = 3
	queue      = "demo"
	publishers = 6
	consumers  = 3
	payload    = 100 // bytes
)

// Options say what a Demo needs.
type Options struct {
	Program string // path of the millrace binary
	Rate    int    // messages per second
	// Ask reads the answer to a GET from the admin listener at an address.
	Ask func(ctx context.Context, address, path string, into any) error
}

// Demo is a cluster under load. Any goroutine may use it.
type Demo struct {
	o       Options
	cluster *chaos.Cluster
	load    *chaos.Load
	began   time.Time // to be under load
}

// Start starts the nodes, and then the load. It returns when each partition has taken messages.
func Start(ctx context.Context, o Options) (*Demo, error) {
	c, err := chaos.StartCluster(ctx, chaos.ClusterOptions{
		Program: o.Program, Nodes: nodes, Settings: []string{fmt.Sprint("queues.defaults.partitions=", partitions)},
	})
	if err != nil {
		return nil, err
	}
	d := &Demo{o: o, cluster: c}
	d.load = chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: c.Dial, Nodes: nodes, Queue: queue, Partitions: partitions, Publishers: publishers, Consumers: consumers, Rate: o.Rate, Payload: payload,
	})
	select {
	case <-d.load.Outage("start").Over():
		d.began = time.Now()
		return d, nil
	case <-ctx.Done():
		_ = d.Close() // what ended ctx is the news
		return nil, context.Cause(ctx)
	}
}

// Close ends everything at once, and leaves nothing behind.
func (d *Demo) Close() error {
	d.load.Close()
	return d.cluster.Close()
}

// PartitionReplicas says which nodes keep a partition.
type PartitionReplicas struct {
	Leader string   `json:"leader"`  // name of a node; "": there is none
	InSync []string `json:"in_sync"` // names of nodes
}

// places asks the nodes that are up who keeps the partitions; nil if none of them says.
func (d *Demo) places(ctx context.Context) []PartitionReplicas {
	answers := make([][]PartitionReplicas, nodes)
	var asking sync.WaitGroup
	for i, n := range d.cluster.Nodes {
		if n.State() == chaos.Up {
			asking.Go(func() { answers[i] = d.placesOf(ctx, n.Admin) })
		}
	}
	asking.Wait()
	var best []PartitionReplicas
	for _, a := range answers {
		if led(a) > led(best) || best == nil {
			best = a
		}
	}
	return best
}

// led counts partitions that have a leader.
func led(places []PartitionReplicas) (n int) {
	for _, p := range places {
		if p.Leader != "" {
			n++
		}
	}
	return n
}

func (d *Demo) placesOf(ctx context.Context, address string) []PartitionReplicas {
	var c admin.Cluster
	var page admin.Page[admin.Partition]
	if d.o.Ask(ctx, address, "/api/v1/cluster", &c) != nil || d.o.Ask(ctx, address, "/api/v1/queues/"+queue+"/partitions", &page) != nil {
		return nil // it may just be dying
	}
	names := map[uint64]string{}
	for _, n := range c.Nodes {
		names[n.Number] = n.Name
	}
	places := make([]PartitionReplicas, len(page.Items))
	for i, p := range page.Items {
		places[i].Leader = names[p.Leader]
		for _, r := range p.Replicas {
			if r.InSync {
				places[i].InSync = append(places[i].InSync, names[r.Node])
			}
		}
	}
	return places
}

// leads counts the partitions that a node leads.
func leads(places []PartitionReplicas, name string) (n int) {
	for _, p := range places {
		if p.Leader == name {
			n++
		}
	}
	return n
}

// busiest is the node that leads most partitions.
func (d *Demo) busiest(places []PartitionReplicas) *chaos.Node {
	best := d.cluster.Nodes[0]
	for _, n := range d.cluster.Nodes {
		if leads(places, n.Name) > leads(places, best.Name) {
			best = n
		}
	}
	return best
}
