package chaos

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// cutTime is the maximum duration of a network fault. Half of the faults are limited to a tenth of
// this time, so that both short and long faults are tested. The nodes may not notice a short fault,
// while a long fault makes them declare a peer dead.
const cutTime = 8 * time.Second

// cutPair blocks traffic between two nodes in both directions. Other nodes can still reach both.
func cutPair(s *Run, ctx context.Context) error {
	a, b := s.pickPair()
	return s.delayLinks(ctx, "cut", cut, BothDirections(a, b)...)
}

// cutOneWay blocks traffic from one node to another, but not in the opposite direction.
func cutOneWay(s *Run, ctx context.Context) error {
	a, b := s.pickPair()
	return s.delayLinks(ctx, "deafen", cut, LinkDirection{a, b})
}

// isolate partitions one node from all other nodes. Its clients stay connected.
func isolate(s *Run, ctx context.Context) error {
	return s.delayLinks(ctx, "isolate", cut, s.Cluster.Links.AllDirections(s.pickNode())...)
}

// slow adds up to 100 ms of latency between two nodes.
func slow(s *Run, ctx context.Context) error {
	a, b := s.pickPair()
	return s.delayLinks(ctx, "slow", 1+time.Duration(s.rng.Int64N(int64(100*time.Millisecond))), BothDirections(a, b)...)
}

// flap isolates a node several times, for less than half a second each.
func flap(s *Run, ctx context.Context) error {
	ways := s.Cluster.Links.AllDirections(s.pickNode())
	o := s.Load.Outage("flap")
	for range 2 + s.rng.IntN(4) {
		s.Cluster.Links.Cut(ways...)
		clock.Sleep(ctx, s.randomDuration(500*time.Millisecond))
		s.Cluster.Links.Heal()
		clock.Sleep(ctx, s.randomDuration(500*time.Millisecond))
	}
	return s.waitRecovered(ctx, o)
}

// delayLinks delays traffic in the given directions by d for a random period, then waits for the
// load to recover.
func (run *Run) delayLinks(ctx context.Context, cause string, d time.Duration, ways ...LinkDirection) error {
	o := run.Load.Outage(cause)
	run.Cluster.Links.Delay(d, ways...)
	clock.Sleep(ctx, run.randomDuration(cutTime))
	run.Cluster.Links.Heal()
	return run.waitRecovered(ctx, o)
}

// randomDuration returns a random duration below longest. Half of the time it is limited to a tenth
// of longest.
func (run *Run) randomDuration(longest time.Duration) time.Duration {
	if run.rng.IntN(2) == 0 {
		longest /= 10
	}
	return time.Duration(run.rng.Int64N(int64(longest)))
}

// pickNode returns a random node index. pickPair returns two distinct indexes.
func (run *Run) pickNode() int { return run.rng.IntN(len(run.Cluster.Nodes)) }

func (run *Run) pickPair() (a, b int) {
	a = run.pickNode()
	return a, (a + 1 + run.rng.IntN(len(run.Cluster.Nodes)-1)) % len(run.Cluster.Nodes)
}
