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
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/membership"
)

// ComparedParts is how many parts that differ are looked at topic by topic.
const ComparedParts = 16

// RetainedCheck says whether all nodes retain the same.
type RetainedCheck struct {
	// Parts is how many of the 256 parts that topics are divided into are not the same on all
	// nodes. Those of the first ComparedParts are in Differ.
	Parts    int                  `json:"parts"`
	Differ   []RetainedDifference `json:"differ"`
	Problems []string             `json:"problems" doc:"Why not all nodes were compared."`
}

// RetainedDifference is a topic for which not all nodes retain the same.
type RetainedDifference struct {
	Topic string   `json:"topic"`
	Nodes []uint64 `json:"nodes" doc:"Those that have not got the newest message, by their numbers."`
}

func (a *api) compareRetained(ctx context.Context, _ *struct{}) (out RetainedCheck, err error) {
	if a.Member == nil {
		return out, errAlone
	}
	c, err := a.checkRetained(ctx)
	if err != nil {
		return out, err
	}
	return *c, nil
}

// retainedRPCRequest asks a node what it retains: with Buckets in these, else for digests of all.
type retainedRPCRequest struct{ Buckets []int }

type retainedRPCResponse struct {
	Sums []uint64
	Kept []routing.RetainedVersion
}

func (p *NodeComponents) answerRetained(_ context.Context, q *retainedRPCRequest) (*retainedRPCResponse, error) {
	n := p.Routing
	if q.Buckets == nil {
		return &retainedRPCResponse{Sums: n.Sums()}, nil
	}
	a := new(retainedRPCResponse)
	for _, i := range q.Buckets {
		a.Kept = append(a.Kept, n.Kept(i)...)
	}
	return a, nil
}

// restTime is how long a difference has to last, with the same messages, to be one: what is just
// published is not everywhere at once.
const restTime = 2 * time.Second

// checkRetained compares what the nodes retain.
func (p *NodeComponents) checkRetained(ctx context.Context) (*RetainedCheck, error) {
	c := &RetainedCheck{Differ: []RetainedDifference{}, Problems: []string{}}
	sums := p.askRetained(ctx, c, &retainedRPCRequest{})
	var which []int
	for _, a := range sums {
		for i := range a.Sums {
			if slices.ContainsFunc(slices.Collect(maps.Values(sums)), func(b *retainedRPCResponse) bool { return i >= len(b.Sums) || b.Sums[i] != a.Sums[i] }) {
				which = append(which, i)
			}
		}
		break // one is compared with all
	}
	if len(which) == 0 {
		return c, nil
	}
	c.Parts = len(which)
	which = which[:min(len(which), ComparedParts)]
	before := differences(p.askRetained(ctx, nil, &retainedRPCRequest{which}))
	select {
	case <-time.After(restTime):
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	for topic, d := range differences(p.askRetained(ctx, nil, &retainedRPCRequest{which})) {
		if maps.Equal(before[topic], d) {
			c.Differ = append(c.Differ, describeDifference(topic, d))
		}
	}
	if len(c.Differ) == 0 {
		c.Parts = 0 // all was just on its way
	}
	slices.SortFunc(c.Differ, func(a, b RetainedDifference) int { return cmp.Compare(a.Topic, b.Topic) })
	return c, nil
}

// askRetained asks all nodes, and gives the answers by their numbers.
func (p *NodeComponents) askRetained(ctx context.Context, c *RetainedCheck, q *retainedRPCRequest) map[uint64]*retainedRPCResponse {
	all := map[uint64]*retainedRPCResponse{}
	for _, n := range p.Member.Nodes() {
		a, err := p.askRetainedOf(ctx, &n, q)
		if err == nil {
			all[n.Number] = a
		} else if c != nil {
			c.Problems = append(c.Problems, fmt.Sprintf("node %d: %v", n.Number, err))
		}
	}
	return all
}

func (p *NodeComponents) askRetainedOf(ctx context.Context, n *catalog.Node, q *retainedRPCRequest) (*retainedRPCResponse, error) {
	a, err := membership.Ask(ctx, p.Member, n, "Retained", q, func() (*retainedRPCResponse, error) { return p.answerRetained(ctx, q) })
	if err == nil && q.Buckets == nil && len(a.Sums) == 0 {
		err = errors.New("it does not say what it retains")
	}
	return a, err
}

// differences gives, of the topics for which not all nodes retain the same, what each has.
func differences(all map[uint64]*retainedRPCResponse) map[string]map[uint64]routing.RetainedVersion {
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
			if _, there := of[node]; !there {
				of[node] = routing.RetainedVersion{} // it has nothing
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

// describeDifference says which nodes have not got the newest message of a topic, or, where none is
// newer, not that of the node with the lowest number.
func describeDifference(topic string, of map[uint64]routing.RetainedVersion) RetainedDifference {
	d := RetainedDifference{Topic: topic}
	numbers := slices.Sorted(maps.Keys(of))
	newest := slices.MaxFunc(numbers, func(a, b uint64) int { return cmp.Or(cmp.Compare(of[a].Version, of[b].Version), cmp.Compare(b, a)) })
	for _, n := range numbers {
		if of[n].Sum != of[newest].Sum {
			d.Nodes = append(d.Nodes, n)
		}
	}
	return d
}
