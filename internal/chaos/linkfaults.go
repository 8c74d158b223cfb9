package chaos

import (
	"context"
	"time"
)

// cutTime is how long a wire is cut at most. Shorter ones are as frequent: some nodes notice
// nothing, some think that the other one is dead.
const cutTime = 8 * time.Second

// cutPair has two nodes hear nothing of each other. A third one hears both.
func cutPair(s *Run, ctx context.Context) error {
	a, b := s.pair()
	return s.hold(ctx, "cut", cut, Both(a, b)...)
}

// deafen has one node not hear another one, which hears it.
func deafen(s *Run, ctx context.Context) error {
	a, b := s.pair()
	return s.hold(ctx, "deafen", cut, LinkDirection{a, b})
}

// isolate has a node hear nothing of all others, nor they of it. Its clients stay.
func isolate(s *Run, ctx context.Context) error {
	return s.hold(ctx, "isolate", cut, s.Cluster.Links.Around(s.one())...)
}

// slow has what goes between two nodes take up to 100 ms longer.
func slow(s *Run, ctx context.Context) error {
	a, b := s.pair()
	return s.hold(ctx, "slow", 1+time.Duration(s.dice.Int64N(int64(100*time.Millisecond))), Both(a, b)...)
}

// flap cuts a node off several times, for less than half a second each.
func flap(s *Run, ctx context.Context) error {
	ways := s.Cluster.Links.Around(s.one())
	o := s.Load.Outage("flap")
	for range 2 + s.dice.IntN(4) {
		s.Cluster.Links.Cut(ways...)
		rest(ctx, s.upTo(500*time.Millisecond))
		s.Cluster.Links.Mend()
		rest(ctx, s.upTo(500*time.Millisecond))
	}
	return s.over(ctx, o)
}

// hold does something to wires for a while.
func (s *Run) hold(ctx context.Context, cause string, d time.Duration, ways ...LinkDirection) error {
	o := s.Load.Outage(cause)
	s.Cluster.Links.Hold(d, ways...)
	rest(ctx, s.upTo(cutTime))
	s.Cluster.Links.Mend()
	return s.over(ctx, o)
}

// upTo gives a time that is as often below a tenth of the longest as above.
func (s *Run) upTo(longest time.Duration) time.Duration {
	if s.dice.IntN(2) == 0 {
		longest /= 10
	}
	return time.Duration(s.dice.Int64N(int64(longest)))
}

// one chooses a node, pair two.
func (s *Run) one() int { return s.dice.IntN(len(s.Cluster.Nodes)) }

func (s *Run) pair() (a, b int) {
	a = s.one()
	return a, (a + 1 + s.dice.IntN(len(s.Cluster.Nodes)-1)) % len(s.Cluster.Nodes)
}

func rest(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
