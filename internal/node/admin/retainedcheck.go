package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

func (a *api) compareRetained(ctx context.Context, _ *struct{}) (out adminapi.RetainedCheck, err error) {
	if a.Member == nil {
		return out, errNotClustered
	}
	c, err := a.checkRetained(ctx)
	if err != nil {
		return out, err
	}
	return *c, nil
}

// retainedRPCRequest requests the versions of a node's retained messages in the given buckets. If
// Buckets is nil, it requests the digests of all buckets.
type retainedRPCRequest struct{ Buckets []int }

type retainedRPCResponse struct {
	Sums []uint64
	Kept []routing.RetainedVersion
}

func (nc *NodeComponents) handleRetainedRPC(_ context.Context, q *retainedRPCRequest) (*retainedRPCResponse, error) {
	n := nc.Routing
	if q.Buckets == nil {
		return &retainedRPCResponse{Sums: n.RetainedChecksums()}, nil
	}
	a := new(retainedRPCResponse)
	for _, i := range q.Buckets {
		a.Kept = append(a.Kept, n.RetainedVersions(i)...)
	}
	return a, nil
}

// recheckDelay is how long a difference between nodes must persist unchanged before it is reported.
// Brief differences are normal, because a newly published message does not reach all nodes at once.
const recheckDelay = 2 * time.Second

// checkRetained compares the retained messages of all nodes: first by bucket digest, then topic by
// topic in the buckets that differ.
func (nc *NodeComponents) checkRetained(ctx context.Context) (*adminapi.RetainedCheck, error) {
	c := &adminapi.RetainedCheck{Differ: []adminapi.RetainedDifference{}, Problems: []string{}}
	sums := nc.broadcastRetainedRPC(ctx, c, &retainedRPCRequest{})
	var which []int
	for _, a := range sums {
		for i := range a.Sums {
			if slices.ContainsFunc(slices.Collect(maps.Values(sums)), func(b *retainedRPCResponse) bool { return i >= len(b.Sums) || b.Sums[i] != a.Sums[i] }) {
				which = append(which, i)
			}
		}
		break // comparing one node with all others is enough
	}
	if len(which) == 0 {
		return c, nil
	}
	c.DifferingBuckets = len(which)
	which = which[:min(len(which), adminapi.MaxComparedBuckets)]
	before := retainedDifferences(nc.broadcastRetainedRPC(ctx, nil, &retainedRPCRequest{which}))
	if !clock.Sleep(ctx, recheckDelay) {
		return nil, context.Cause(ctx)
	}
	for topic, d := range retainedDifferences(nc.broadcastRetainedRPC(ctx, nil, &retainedRPCRequest{which})) {
		if maps.Equal(before[topic], d) {
			c.Differ = append(c.Differ, describeDifference(topic, d))
		}
	}
	if len(c.Differ) == 0 {
		c.DifferingBuckets = 0 // the differences were messages still in flight
	}
	slices.SortFunc(c.Differ, func(a, b adminapi.RetainedDifference) int { return cmp.Compare(a.Topic, b.Topic) })
	return c, nil
}

// broadcastRetainedRPC sends q to all nodes and returns the responses by node number. If c is not
// nil, it adds failures to c.Problems.
func (nc *NodeComponents) broadcastRetainedRPC(ctx context.Context, c *adminapi.RetainedCheck, q *retainedRPCRequest) map[uint64]*retainedRPCResponse {
	all := map[uint64]*retainedRPCResponse{}
	for _, n := range nc.Member.Nodes() {
		a, err := nc.callRetainedRPC(ctx, &n, q)
		if err == nil {
			all[n.Number] = a
		} else if c != nil {
			c.Problems = append(c.Problems, fmt.Sprintf("node %d: %v", n.Number, err))
		}
	}
	return all
}

func (nc *NodeComponents) callRetainedRPC(ctx context.Context, n *catalog.Node, q *retainedRPCRequest) (*retainedRPCResponse, error) {
	a, err := membership.Call(ctx, nc.Member, n, "Retained", q, func() (*retainedRPCResponse, error) { return nc.handleRetainedRPC(ctx, q) })
	if err == nil && q.Buckets == nil && len(a.Sums) == 0 {
		err = errors.New("the node returned no digests of its retained messages")
	}
	return a, err
}

// retainedDifferences finds the topics whose retained message differs between nodes. It returns
// each node's version of those messages, keyed by topic and then by node number.
func retainedDifferences(all map[uint64]*retainedRPCResponse) map[string]map[uint64]routing.RetainedVersion {
	by := map[string]map[uint64]routing.RetainedVersion{}
	for node, a := range all {
		for _, e := range a.Kept {
			if by[e.Topic] == nil {
				by[e.Topic] = map[uint64]routing.RetainedVersion{}
			}
			by[e.Topic][node] = e
		}
	}
	for _, of := range by {
		for node := range all {
			if _, exists := of[node]; !exists {
				of[node] = routing.RetainedVersion{} // this node has no message for the topic
			}
		}
	}
	maps.DeleteFunc(by, func(_ string, of map[uint64]routing.RetainedVersion) bool {
		sums := map[uint64]bool{}
		for _, e := range of {
			sums[e.Sum] = true
		}
		return len(sums) == 1
	})
	return by
}

// describeDifference lists the nodes that lack the newest message of a topic. If versions are
// equal, the message on the lowest-numbered node counts as the newest.
func describeDifference(topic string, of map[uint64]routing.RetainedVersion) adminapi.RetainedDifference {
	d := adminapi.RetainedDifference{Topic: topic}
	numbers := slices.Sorted(maps.Keys(of))
	newest := slices.MaxFunc(numbers, func(a, b uint64) int { return cmp.Or(cmp.Compare(of[a].Version, of[b].Version), cmp.Compare(b, a)) })
	for _, n := range numbers {
		if of[n].Sum != of[newest].Sum {
			d.Nodes = append(d.Nodes, n)
		}
	}
	return d
}
