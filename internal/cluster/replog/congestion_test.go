package replog

import (
	"testing"
	"time"
)

func TestCongestedFollowerTakesNoEntriesAndCatchesUp(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.same(1)
	follower := c.nodes[c.leader(1).id%3+1]
	before := follower.host.Group(1).Applied()
	follower.m[1].congested.Store(true)
	for range 5 {
		if o := c.propose(1, []byte("x")); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	if applied := follower.host.Group(1).Applied(); applied != before {
		t.Errorf("the follower applied %d entries", applied-before)
	}
	follower.m[1].congested.Store(false)
	if got := c.same(1); len(got) != 5 {
		t.Errorf("got %q", got)
	}
}

func TestCongestedLeaderHoldsProposals(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.same(1)
	leader, r := c.leader(1), new(result)
	leader.m[1].congested.Store(true)
	if err := leader.host.Group(1).Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	for range 100 {
		c.turn()
		c.advance()
	}
	if r.done {
		t.Fatalf("the proposal has ended: %+v", r.o)
	}
	leader.m[1].congested.Store(false)
	c.settle("the proposal succeeds", func() bool {
		time.Sleep(time.Millisecond)
		return r.done && r.o.Err == nil
	})
}
