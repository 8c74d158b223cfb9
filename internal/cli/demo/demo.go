package demo

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// Parameters of the demo's cluster and workload.
const (
	nodes      = 3
	partitions = 3
	queue      = "demo"
	publishers = 6
	consumers  = 3
	payload    = 100 // in bytes
)

// Options configures a Demo.
type Options struct {
	Program string // path of the millrace binary
	Rate    int    // messages per second
	// GetJSON sends a GET request to the admin API at address and decodes the JSON response.
	GetJSON func(ctx context.Context, address, path string, into any) error
}

// Demo is a local cluster under load. It is safe for concurrent use.
type Demo struct {
	o       Options
	cluster *chaos.Cluster
	load    *chaos.Load
	began   time.Time // when all partitions first accepted messages
}

// Start starts the nodes and then the load. It returns once every partition has accepted messages.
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
		_ = d.Close() // report the cancellation cause instead
		return nil, context.Cause(ctx)
	}
}

// Close stops the load and the nodes immediately and removes their files.
func (d *Demo) Close() error {
	d.load.Close()
	return d.cluster.Close()
}

// PartitionReplicas lists the leader and the in-sync replicas of a partition.
type PartitionReplicas struct {
	Leader string   `json:"leader"`  // node name, or "" if there is no leader
	InSync []string `json:"in_sync"` // node names
}

// fetchReplicas queries all running nodes for the replicas of each partition, and returns the
// response with the most leaders. It returns nil if no node responds.
func (d *Demo) fetchReplicas(ctx context.Context) []PartitionReplicas {
	answers := make([][]PartitionReplicas, nodes)
	var asking sync.WaitGroup
	for i, n := range d.cluster.Nodes {
		if n.State() == chaos.Up {
			asking.Go(func() { answers[i] = d.fetchReplicasFrom(ctx, n.Admin) })
		}
	}
	asking.Wait()
	var best []PartitionReplicas
	for _, a := range answers {
		if countWithLeader(a) > countWithLeader(best) || best == nil {
			best = a
		}
	}
	return best
}

// countWithLeader returns the number of partitions that have a leader.
func countWithLeader(places []PartitionReplicas) (n int) {
	for _, p := range places {
		if p.Leader != "" {
			n++
		}
	}
	return n
}

func (d *Demo) fetchReplicasFrom(ctx context.Context, address string) []PartitionReplicas {
	var c adminapi.Cluster
	var page adminapi.Page[adminapi.Partition]
	if d.o.GetJSON(ctx, address, "/api/v1/cluster", &c) != nil || d.o.GetJSON(ctx, address, "/api/v1/queues/"+queue+"/partitions", &page) != nil {
		return nil // the node may have just been killed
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

// countLedBy returns the number of partitions that the named node leads.
func countLedBy(places []PartitionReplicas, name string) (n int) {
	for _, p := range places {
		if p.Leader == name {
			n++
		}
	}
	return n
}

// busiest returns the node that leads the most partitions.
func (d *Demo) busiest(places []PartitionReplicas) *chaos.Node {
	best := d.cluster.Nodes[0]
	for _, n := range d.cluster.Nodes {
		if countLedBy(places, n.Name) > countLedBy(places, best.Name) {
			best = n
		}
	}
	return best
}
