package replog

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// quick is the number of ticks (60 ms) that a failover may take once the failure is detected.
const quick = 3

// vanish stops a node without notifying the other nodes.
func (c *cluster) vanish(n *node) {
	n.down = true
	n.host.Close()
}

// TestFailover checks that a new leader is elected within a few ticks of NodeDown, regardless of
// which follower lags and which is notified first.
func TestFailover(t *testing.T) {
	for _, tc := range []struct {
		name                string
		behind, skew, still bool
	}{
		{"logs equal", false, false, false},
		{"logs equal, at rest", false, false, true},
		{"successor lacks the last entry", true, false, false},
		{"successor hears it first", false, true, false},
		{"successor hears it first, at rest", false, true, true},
		{"successor lacks the last entry and hears it first", true, true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for seed := range seeds() {
				c := bootCluster(t, seed+1, 3, GroupSettings{})
				c.propose(1, []byte("a"))
				if c.same(1); tc.still {
					c.idle()
				}
				old := c.leader(1)
				next := c.nodes[old.id%3+1]
				last := c.nodes[next.id%3+1]
				if tc.behind {
					c.cut[[2]uint64{old.id, next.id}] = true
					c.propose(1, []byte("b"))
				}
				c.vanish(old)
				c.wire = nil
				next.host.NodeDown(old.id)
				for range 5 {
					if tc.skew {
						c.turn()
					}
				}
				last.host.NodeDown(old.id)
				if ticks := c.ticksToLeader(old); ticks > quick {
					t.Errorf("seed %d: %d ticks until another led", seed, ticks)
				}
			}
		})
	}
}

// TestLateHeartbeatFromDeadLeaderIsIgnored delivers a dead leader's messages after NodeDown.
func TestLateHeartbeatFromDeadLeaderIsIgnored(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	c.idle()
	old := c.leader(1)
	term := old.host.Group(1).Leadership().Term
	c.kill(old)
	for _, id := range c.ids() {
		if id == old.id {
			continue
		}
		c.nodes[id].host.Run()
		b, err := proto.Marshal(&raftpb.Message{
			Type: raftpb.MsgHeartbeat.Enum(), From: new(old.id), To: new(id), Term: new(term), Commit: new(uint64(1)),
		})
		if err != nil {
			t.Fatal(err)
		}
		c.wire = append([]packet{{old.id, id, 1, b}}, c.wire...)
	}
	if ticks := c.ticksToLeader(old); ticks > quick {
		t.Errorf("%d ticks until another led", ticks)
	}
}

// TestFailedLeaderOnLiveNodeIsReplaced stops the leader's replica with an error while its node
// stays up.
func TestFailedLeaderOnLiveNodeIsReplaced(t *testing.T) {
	// Number of messages from the failed leader that are dropped.
	for _, lost := range []int{0, 1, 4} {
		c := bootCluster(t, 1, 3, GroupSettings{})
		c.propose(1, []byte("a"))
		c.idle()
		old := c.leader(1)
		g := old.host.Group(1)
		g.control(func() { g.fail(errors.New("an error of the machine")) })
		for range lost {
			for len(c.wire) == 0 {
				old.host.Advance()
				old.host.Run()
			}
			c.wire = nil
		}
		if ticks := c.ticksToLeader(old); ticks > quick {
			t.Errorf("%d ticks until another led", ticks)
		}
		if o := c.propose(1, []byte("b")); o.Err != nil {
			t.Error(o.Err)
		}
		c.settle("the end of its messages", func() bool { return g.successors == nil })
	}
}

// TestLeaderWithoutQuorumStepsDown checks that a leader partitioned from the majority steps down
// even without proposals.
func TestLeaderWithoutQuorumStepsDown(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	c.idle()
	old := c.leader(1)
	c.isolate(old)
	for _, id := range c.ids() {
		if id != old.id {
			c.nodes[id].host.NodeDown(old.id)
			old.host.NodeDown(id)
		}
	}
	if ticks := c.ticksToLeader(old); ticks > quick {
		t.Errorf("%d ticks until another led", ticks)
	}
	for ticks := 0; old.host.Group(1).Leadership().Mine; ticks++ {
		c.turn()
		if c.advance(); ticks > quick {
			t.Fatal("it still says that it leads")
		}
	}
	c.idle() // a replica without a quorum becomes idle until NodeUp
	clear(c.cut)
	for _, id := range c.ids() {
		if id != old.id {
			c.nodes[id].host.NodeUp(old.id)
			old.host.NodeUp(id)
		}
	}
	c.settle("a follower", func() bool { return old.host.Group(1).Leadership().Leader != 0 })
	c.same(1)
}

// TestCostlyLeaderOutlastsAPauseOfItsFollowers checks that the leader keeps its term and its
// proposal through a short pause, and steps down in a long one.
func TestCostlyLeaderOutlastsAPauseOfItsFollowers(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.idle()
	l := c.leader(1)
	g := l.host.Group(1)
	g.isCostlyToMove = true
	forFollowers := func(report func(node uint64)) {
		for _, id := range c.ids() {
			if id != l.id {
				report(id)
			}
		}
	}
	pause := func(ticks int) {
		c.isolate(l)
		forFollowers(l.host.NodeDown)
		for range ticks {
			c.turn()
			l.host.Advance()
		}
		c.turn()
	}
	before := g.Leadership()
	var r result
	if err := g.Propose(Proposal{Data: []byte("a"), Proposer: &r}); err != nil {
		t.Fatal(err)
	}
	pause(patientTicks - quick)
	clear(c.cut)
	forFollowers(l.host.NodeUp)
	c.settle("the outcome", func() bool { return r.done })
	if now := g.Leadership(); r.o.Err != nil || now != before {
		t.Fatalf("the outcome is %v, and %+v has become %+v", r.o.Err, before, now)
	}
	if pause(patientTicks + quick); g.Leadership().Mine {
		t.Error("it still says that it leads")
	}
}

// TestResumedFollowersAwaitTheirLeader has both followers find their link to the leader closed
// after a pause. They wait for it, but not for long.
func TestResumedFollowersAwaitTheirLeader(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{}, func(o *Options, _ *wal.Options) { o.HasJustResumed = func() bool { return true } })
	c.idle()
	old := c.leader(1)
	c.isolate(old)
	for _, id := range c.ids() {
		if id != old.id {
			c.nodes[id].host.NodeDown(old.id)
		}
	}
	if ticks := c.ticksToLeader(old); ticks < resumeTicks || ticks > resumeTicks+quick {
		t.Errorf("%d ticks until another led", ticks)
	}
}

// TestIdleLeaderStepsDownInUndetectedPartition partitions an idle leader without calling NodeDown.
func TestIdleLeaderStepsDownInUndetectedPartition(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	c.idle()
	old := c.leader(1)
	c.isolate(old)
	for range quorumCheckTicks*quorumCheckRounds + 3*electionTicks {
		c.turn()
		c.advance()
	}
	if l := old.host.Group(1).Leadership(); l.Mine {
		t.Errorf("it says %+v", l)
	}
}

// TestLeaderWithStuckDiskIsReplaced stalls the leader's disk while its node stays responsive.
// Another replica takes over and resolves the commands already replicated. The old leader recovers
// when its disk does.
func TestLeaderWithStuckDiskIsReplaced(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	old := c.leader(1)
	old.slow = true
	var r result
	if err := old.host.Group(1).Propose(Proposal{Data: []byte("b"), Proposer: &r}); err != nil {
		t.Fatal(err)
	}
	if ticks := c.ticksToLeader(old); ticks > stuckTicks+2*quick {
		t.Errorf("%d ticks until another led", ticks)
	}
	if o := c.propose(1, []byte("c")); o.Err != nil {
		t.Error(o.Err)
	}
	old.slow = false
	c.settle("the outcome", func() bool { return r.done })
	if !errors.Is(r.o.Err, ErrLeadershipLost) {
		t.Errorf("outcome %+v", r.o)
	}
	c.same(1)
}

// A write that is late because its process gets little CPU time is no reason to move a leadership.
func TestStarvedLeaderKeepsItsGroup(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	old := c.leader(1)
	old.slow = true
	var r result
	if err := old.host.Group(1).Propose(Proposal{Data: []byte("b"), Proposer: &r}); err != nil {
		t.Fatal(err)
	}
	for range stuckTicks {
		old.host.noteTickAfter(5 * old.host.opt.Tick)
		c.advance()
		c.advance()
	}
	old.slow = false
	c.settle("the outcome", func() bool { return r.done })
	if r.o.Err != nil || old.host.CountStuckTransfers() != 0 {
		t.Errorf("the outcome is %+v, after %d transfers", r.o, old.host.CountStuckTransfers())
	}
}

// TestGroupsRecoverFromUndetectedRestart restarts a node with idle groups too quickly for failure
// detection. Its replicas find or elect a leader and become idle again.
func TestGroupsRecoverFromUndetectedRestart(t *testing.T) {
	for _, tc := range []struct{ leader, told bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		c := bootCluster(t, 5, 3, GroupSettings{})
		c.propose(1, []byte("a"))
		c.same(1)
		c.idle()
		l := c.leader(1)
		n := l
		if !tc.leader {
			n = c.nodes[l.id%3+1]
		}
		c.vanish(n)
		if err := errors.Join(n.boot2(), n.start(1, three(), GroupSettings{})); err != nil {
			t.Fatal(err)
		}
		for _, o := range c.nodes {
			if tc.told && o != n {
				o.host.NodeDown(n.id)
				o.host.NodeUp(n.id)
			}
		}
		ticks := 0
		for ; n.host.Group(1).Leadership().Leader == 0; ticks++ {
			for range 6 {
				c.turn()
			}
			if c.advance(); ticks > 100 {
				t.Fatalf("%+v: it knows no leader", tc)
			}
		}
		if ticks > 3*quick {
			t.Errorf("%+v: %d ticks until it knew a leader", tc, ticks)
		}
		c.idle()
	}
}

// TestLeaderResumesAfterLostTransfer drops the leadership transfer message of an idle group. The
// old leader must resume promptly.
func TestLeaderResumesAfterLostTransfer(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	c.idle()
	l := c.leader(1)
	l.host.Group(1).Transfer(l.id%3 + 1)
	l.host.Run()
	c.wire = nil
	r := &result{}
	if err := l.host.Group(1).Propose(Proposal{Data: []byte("b"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	for range transferTicks + 2 {
		for range 6 {
			c.turn()
		}
		c.advance()
	}
	if !r.done || r.o.Err != nil {
		t.Errorf("outcome %+v", r)
	}
}

// TestSlowElectionsConverge checks that a leader is elected even if elections take longer than the
// delay between candidates, as when a thousand groups lose their leader at once.
func TestSlowElectionsConverge(t *testing.T) {
	// One-way network delay in ticks of 20 ms; an election takes six such delays.
	for trip := range 12 {
		c := bootCluster(t, uint64(trip), 3, GroupSettings{})
		c.propose(1, []byte("a"))
		c.same(1)
		old := c.leader(1)
		c.kill(old)
		late := make([][]packet, trip)
		ticks := 0
		for ; c.leader(1) == nil; ticks++ {
			for _, n := range c.nodes {
				if n != old {
					n.host.Run()
					if err := n.log.Flush(); err != nil {
						t.Fatal(err)
					}
					n.host.Run()
				}
			}
			late = append(late, c.wire)
			c.wire, late = late[0], late[1:]
			c.deliver()
			if c.advance(); ticks > 40+10*trip {
				t.Fatalf("no leader after %d ticks with trips of %d", ticks, trip)
			}
		}
		t.Logf("trips of %d ticks: a leader after %d", trip, ticks)
	}
}

// An outgoing voter must be able to lead during a membership change, because its replacement may
// have been unreachable and still have an empty log.
func TestOldVoterLeadsHalfwayThroughAChange(t *testing.T) {
	c := newCluster(t, 5, 2)
	for _, id := range c.ids() {
		n := c.nodes[id]
		if err := errors.Join(n.boot(), n.start(1, three()[:2-id], GroupSettings{})); err != nil {
			t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	c.propose(1, []byte("before"))
	c.cut[[2]uint64{1, 2}] = true
	g := c.nodes[1].host.Group(1)
	if err := g.ChangeMembers([]MemberChange{{Member: three()[1]}, {Member: three()[0], Remove: true}}, &result{}); err != nil {
		t.Fatal(err)
	}
	c.settle("the end of a leader halfway", func() bool { return g.conf().joint() && c.leader(1) == nil })
	clear(c.cut)
	if ticks := c.ticksToLeader(nil); ticks > 2*campaignGapTicks {
		t.Errorf("nobody stood for %d ticks", ticks)
	}
	c.settle("the new replica alone", func() bool {
		return c.leader(1) == c.nodes[2] && len(c.nodes[2].host.Group(1).conf().nodes) == 1
	})
	if got := c.nodes[2].m[1].content(t, c.nodes[2].host.Group(1)); !slices.Equal(got, []string{"before"}) {
		t.Errorf("it has %q", got)
	}
}
