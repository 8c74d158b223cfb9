package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// doubleFaults lists the faults that make two nodes fail at once. They need five replicas.
var doubleFaults = []Fault{{"kill two", 6, killTwo}, {"kill+pause", 4, killAndPause}, {"split", 6, splitCluster}}

// majorityTimeout is how long the remaining majority may take to serve all workloads again.
const majorityTimeout = time.Minute

// killTwo kills two nodes and restarts them after the other nodes have taken over.
func killTwo(s *Run, ctx context.Context) error { return s.failPair(ctx, "kill two", (*Node).Kill) }

// killAndPause is like killTwo, but suspends the second node with its connections open.
func killAndPause(s *Run, ctx context.Context) error {
	return s.failPair(ctx, "kill+pause", (*Node).Pause)
}

// failPair kills one node and calls failSecond to make another node fail. It returns an error
// unless the load recovers while both nodes are unavailable.
func (run *Run) failPair(ctx context.Context, cause string, failSecond func(*Node) error) error {
	a, b := run.pickPair()
	o := run.Load.Outage(cause)
	if err := errors.Join(run.Cluster.Nodes[a].Kill(), failSecond(run.Cluster.Nodes[b])); err != nil {
		return err
	}
	limit, cancel := context.WithTimeoutCause(ctx, majorityTimeout, fmt.Errorf("fault %q: the remaining nodes did not recover within %v", cause, majorityTimeout))
	defer cancel()
	err := run.waitRecovered(limit, o)
	clock.Sleep(ctx, run.randomDuration(cutTime))
	return errors.Join(err, run.Cluster.Revive(ctx))
}

// splitCluster partitions two nodes from the others. The two can still reach each other, and their
// clients stay connected.
func splitCluster(s *Run, ctx context.Context) error {
	a, b := s.pickPair()
	ways := slices.Concat(s.Cluster.Links.AllDirections(a), s.Cluster.Links.AllDirections(b))
	ways = slices.DeleteFunc(ways, func(d LinkDirection) bool { return slices.Contains(BothDirections(a, b), d) })
	return s.delayLinks(ctx, "split", cut, ways...)
}
