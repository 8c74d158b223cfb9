package replog

import "testing"

// TestNews: while proposals follow each other, the next one says that the one before is committed,
// and no message is sent for that alone. In the end all replicas know.
func TestNews(t *testing.T) {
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
			c.turn() // and no tick
		}
		if !r.done || r.o.Err != nil {
			t.Fatalf("proposal %d: %+v", i, r)
		}
		if i == 0 {
			c.empty = 0 // the first of a tick is told at once
		}
	}
	if c.empty > 0 {
		t.Errorf("%d messages without entries", c.empty)
	}
	c.same(1)
}
