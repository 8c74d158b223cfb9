package replog

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// paceAll enables pacing as soon as one group is busy.
func paceAll(o *Options, _ *wal.Options) { o.PaceFrom = 1 }

// flow proposes n commands sequentially, with one tick per round trip, as on a busy machine.
func (c *cluster) flow(n int) {
	c.t.Helper()
	for range n {
		r := &result{}
		if err := c.leader(1).host.Group(1).Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
			c.t.Fatal(err)
		}
		for range 3 {
			c.turn()
			c.advance()
		}
		if !r.done || r.o.Err != nil {
			c.t.Fatalf("after three trips: %+v", r)
		}
	}
}

// bootPaced returns a cluster in which all replicas are paced.
func bootPaced(t *testing.T, s GroupSettings) *cluster {
	t.Helper()
	c := bootCluster(t, 1, 3, s, paceAll)
	c.same(1)
	c.flow(10)
	for _, n := range c.nodes {
		if !n.host.Group(1).pace.on {
			t.Fatalf("node %d is not paced", n.id)
		}
	}
	return c
}

// TestPacedEntryCosts checks that an entry costs one message and one response per follower, one
// turn per follower and two leader turns, regardless of ticks. All replicas then converge and
// become idle.
func TestPacedEntryCosts(t *testing.T) {
	const entries = 100
	c := bootPaced(t, GroupSettings{})
	c.turns, c.sent = 0, 0
	c.flow(entries)
	// Allow one extra turn per replica at the start.
	if c.turns > 4*entries+3 || c.sent > 4*entries {
		t.Errorf("%d turns and %d messages for %d entries", c.turns, c.sent, entries)
	}
	for range 4 * paceTicks {
		c.turn()
		c.advance()
	}
	for _, n := range c.others() {
		if got, want := n.host.Group(1).Applied(), c.leader(1).host.Group(1).Applied(); got != want {
			t.Errorf("node %d has applied %d of %d", n.id, got, want)
		}
	}
	c.idle()
}

// TestPacedOutcomeWaitsForNoTick checks that an outcome never waits for a tick, in every mode and
// regardless of which disk syncs last.
func TestPacedOutcomeWaitsForNoTick(t *testing.T) {
	for _, mode := range []AckMode{ModeQuorum, ModeAll, ModeLeader} {
		for slow := range uint64(3) {
			c := bootPaced(t, GroupSettings{Mode: mode})
			n, r := c.nodes[slow+1], &result{}
			if err := c.leader(1).host.Group(1).Propose(Proposal{Data: []byte("y"), Proposer: r}); err != nil {
				t.Fatal(err)
			}
			for i := range 8 {
				n.slow = i < 4
				c.turn()
			}
			if !r.done || r.o.Err != nil {
				t.Errorf("%v, the disk of node %d is the last: %+v", mode, n.id, r)
			}
		}
	}
}

// TestPacedLeaderBatchesProposals checks that commands proposed while an entry is in flight share
// the next entry.
func TestPacedLeaderBatchesProposals(t *testing.T) {
	c := bootPaced(t, GroupSettings{})
	leader := c.leader(1).host
	rs := make([]result, 5)
	for i := range rs {
		if err := leader.Group(1).Propose(Proposal{Data: []byte("y"), Proposer: &rs[i]}); err != nil {
			t.Fatal(err)
		}
		leader.Run()
	}
	c.settle("outcomes", func() bool { return rs[4].done })
	if first, last := rs[0].o, rs[4].o; last.Err != nil || last.Index != first.Index+1 {
		t.Errorf("the first: %+v, the last: %+v", first, last)
	}
}

// TestPacedLeaderIsReplaced checks that pacing delays timer-based fault detection by a bounded
// time.
func TestPacedLeaderIsReplaced(t *testing.T) {
	const later = (stallTicks + 2) * paceTicks
	for name, f := range map[string]struct {
		fault func(*cluster, *node)
		ticks int
	}{
		"stuck disk": {func(_ *cluster, n *node) { n.slow = true }, later + stuckTicks + 2*quick},
		"cut off":    {(*cluster).isolate, later + 4*electionTicks},
		"dead":       {(*cluster).kill, quick},
	} {
		c := bootPaced(t, GroupSettings{})
		old := c.leader(1)
		if err := old.host.Group(1).Propose(Proposal{Data: []byte("y")}); err != nil {
			t.Fatal(err)
		}
		f.fault(c, old)
		if ticks := c.ticksToLeader(old); ticks > f.ticks {
			t.Errorf("%s: %d ticks until another led", name, ticks)
		}
	}
}

// TestPacedGroupsUnderRandomFaults repeats TestInvariantsHoldUnderRandomFaults and
// TestMembershipChangesUnderRandomFaults with groups paced whenever possible.
func TestPacedGroupsUnderRandomFaults(t *testing.T) {
	for _, members := range []int{3, 7} {
		for seed := range seeds() {
			s := newStorm(t, seed, members)
			s.grows, s.opt = members > 3, append(s.opt, paceAll)
			if err := s.run(600); err != nil {
				t.Fatalf("%d members, seed %d: %v", members, seed, err)
			}
		}
	}
}

// Independent publishers send 2,000 messages per second. Their leader's log syncs every 5 ms, and
// so must the followers' logs, which know nothing about the publishers.
func TestLeaderWithPacedSyncsBatchesEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 2000
		l := newLive(t, 3, 1, func(int) (vfs.FS, string) { return memdisk.New(), "wal" })
		defer l.stop()
		g := l.leader(t, 0)
		if g.host != l.hosts[0] {
			t.Fatal("the first member does not lead")
		}
		outcomes := make(outcomeChan, messages)
		for i := range uint32(messages) {
			l.pacer.NotePublisher(i)
			if err := g.Propose(Proposal{Data: []byte("x"), Proposer: outcomes}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second / messages)
		}
		for range messages {
			if o := <-outcomes; o.Err != nil {
				t.Fatal(o.Err)
			}
		}
		if syncs := l.logs[1].Stats().Syncs; syncs > messages/5 {
			t.Errorf("a follower synced %d times for %d messages", syncs, messages)
		}
	})
}
