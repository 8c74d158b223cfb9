package replog

import "testing"

// TestCommitIndexIsPiggybacked checks that consecutive proposals carry the commit index without
// extra messages, and that all replicas eventually receive the final index.
func TestCommitIndexIsPiggybacked(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.same(1)
	c.idle()
	leader := c.leader(1).host.Group(1)
	for i := range 50 {
		r := &result{}
		if err := leader.Propose(Proposal{Data: []byte{byte(i)}, Proposer: r}); err != nil {
			t.Fatal(err)
		}
		for range 10 {
			c.turn() // without advancing the clock
		}
		if !r.done || r.o.Err != nil {
			t.Fatalf("proposal %d: %+v", i, r)
		}
		if i == 0 {
			c.empty = 0 // the first commit of each tick is announced immediately
		}
	}
	if c.empty > 0 {
		t.Errorf("%d messages without entries", c.empty)
	}
	c.same(1)
}
