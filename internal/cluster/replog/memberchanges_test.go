package replog

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

// newMembers creates a cluster of n nodes. The first founders nodes are the initial members of
// group 1, and each other node has a replica that is waiting to join.
func newMembers(t *testing.T, seed uint64, n, founders int) *cluster {
	t.Helper()
	c := newCluster(t, seed, n)
	c.found(founders)
	return c
}

func (c *cluster) found(founders int) {
	c.t.Helper()
	for _, id := range c.ids() {
		var ms []Member
		for i := 1; i <= founders && int(id) <= founders; i++ {
			ms = append(ms, Member{Replica: uint64(i), Node: uint64(i)})
		}
		if err := errors.Join(c.nodes[id].boot(), c.nodes[id].start(1, ms, GroupSettings{})); err != nil {
			c.t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
}

// keepNoState stops the state machines from persisting their state, which also prevents snapshots.
func (c *cluster) keepNoState() {
	c.t.Helper()
	for _, n := range c.nodes {
		if m, ok := n.host.Group(1).machine.(*stored); ok {
			m.prompt = false
		}
	}
	if o := c.propose(1, []byte("not stored")); o.Err != nil {
		c.t.Fatal(o.Err)
	}
}

func add(ids ...uint64) (cs []MemberChange) {
	for _, id := range ids {
		cs = append(cs, MemberChange{Member: Member{Replica: id, Node: id}})
	}
	return cs
}

func learn(ids ...uint64) []MemberChange {
	cs := add(ids...)
	for i := range cs {
		cs[i].Learner = true
	}
	return cs
}

func remove(ids ...uint64) []MemberChange {
	cs := add(ids...)
	for i := range cs {
		cs[i].Remove = true
	}
	return cs
}

// change changes the members and waits for the outcome.
func (c *cluster) change(changes ...MemberChange) error {
	c.t.Helper()
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	r := &result{}
	if err := c.leader(1).host.Group(1).ChangeMembers(changes, r); err != nil {
		return err
	}
	c.settle("the outcome of a change of members", func() bool { return r.done })
	return r.o.Err
}

func (c *cluster) mustChange(changes ...MemberChange) {
	c.t.Helper()
	if err := c.change(changes...); err != nil {
		c.t.Fatal(err)
	}
}

// restart cuts a node's power and boots it again. Its replica is started as a member regardless of
// the membership on its disk.
func (c *cluster) restart(n *node) {
	c.t.Helper()
	if !n.down {
		c.kill(n)
	}
	if err := errors.Join(n.boot2(), n.start(1, nil, GroupSettings{})); err != nil {
		c.t.Fatal(err)
	}
}

// TestPromotionSurvivesPowerLoss promotes the learners of a sole voter, which loses power as soon
// as the change completes. It must not restart as the sole voter, because the other replicas may
// have made progress.
func TestPromotionSurvivesPowerLoss(t *testing.T) {
	c := newCluster(t, 1, 3)
	c.stored = true
	c.found(1)
	c.propose(1, []byte("a"))
	c.mustChange(learn(2, 3)...)
	c.same(1)
	c.keepNoState()
	c.mustChange(add(2, 3)...)
	first := c.nodes[1]
	c.isolate(first)
	c.restart(first)
	for range 10 * electionTicks {
		c.turn()
		c.advance()
		if g := first.host.Group(1); g.Leadership().Mine {
			t.Fatalf("it elected itself, with the members %v", g.conf().state)
		}
	}
	if o := c.propose(1, []byte("b")); o.Err != nil {
		t.Error(o.Err)
	}
	clear(c.cut)
	for _, id := range []uint64{2, 3} {
		c.nodes[id].host.NodeUp(1)
	}
	c.same(1)
}

// TestShrinkSurvivesPowerLoss removes two of three replicas and deletes them as soon as the change
// completes. The remaining replica must recover from a power loss alone.
func TestShrinkSurvivesPowerLoss(t *testing.T) {
	c := newCluster(t, 1, 3)
	c.stored = true
	c.found(3)
	c.propose(1, []byte("a"))
	c.keepNoState()
	stays := c.leader(1)
	leave := slices.DeleteFunc(c.ids(), func(id uint64) bool { return id == stays.id })
	c.mustChange(remove(leave...)...)
	for _, id := range leave {
		c.kill(c.nodes[id])
	}
	c.restart(stays)
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	if o := c.propose(1, []byte("b")); o.Err != nil {
		t.Error(o.Err)
	}
}

// TestReplicaJoinsIdleLeader checks that a new replica catches up even if the leader's node has no
// other writes.
func TestReplicaJoinsIdleLeader(t *testing.T) {
	for _, changes := range [][]MemberChange{add(2, 3), learn(2, 3), add(2)} {
		for _, busy := range []int{0, 1, 5, 100} {
			c := newMembers(t, 1, 3, 1)
			for range busy {
				c.propose(1, []byte("a"))
			}
			c.idle()
			c.mustChange(changes...)
			want := c.leader(1).host.Group(1).Applied()
			for _, m := range changes {
				g := c.nodes[m.Replica].host.Group(1)
				c.settle("a replica that has everything", func() bool { return g.Applied() >= want })
			}
		}
	}
}

// TestLeaderRemovesItself removes the leader, alone or with other replicas, and drops its final
// messages. A new leader is elected within a few ticks, and the removed replicas can be deleted.
func TestLeaderRemovesItself(t *testing.T) {
	for seed := range seeds() {
		for _, replaced := range []bool{false, true} {
			for _, lost := range []bool{false, true} {
				c := newMembers(t, seed, 4, 3)
				c.propose(1, []byte("a"))
				old := c.leader(1)
				changes := remove(old.id)
				if replaced {
					changes = append(changes, add(4)...)
				}
				r := &result{}
				if err := old.host.Group(1).ChangeMembers(changes, r); err != nil {
					t.Fatal(err)
				}
				for n := 0; !r.done; n++ {
					if c.turn(); n > 50 {
						t.Fatal("the change never ends, without a tick")
					}
				}
				if r.o.Err != nil {
					t.Fatal(r.o.Err)
				}
				if lost {
					c.wire = slices.DeleteFunc(c.wire, func(p packet) bool { return p.from == old.id })
				}
				if err := old.host.Remove(1); err != nil {
					t.Fatal(err)
				}
				if ticks := c.ticksToLeader(old); ticks > 2*quick {
					t.Errorf("seed %d, lost %t: %d ticks until another led", seed, lost, ticks)
				}
				if o := c.propose(1, []byte("b")); o.Err != nil {
					t.Error(o.Err)
				}
				if !replaced {
					c.nodes[4].host.Stop(1)
				}
				c.same(1)
			}
		}
	}
}

// TestJointChangeCompletesAcrossTransfer checks that a joint configuration ends regardless of which
// replica leads, and that another change is then possible.
func TestJointChangeCompletesAcrossTransfer(t *testing.T) {
	for turns := range 8 {
		c := newMembers(t, uint64(turns), 4, 3)
		c.mustChange(learn(4)...)
		c.same(1)
		l := c.leader(1)
		out := l.id%3 + 1
		r := &result{}
		if err := l.host.Group(1).ChangeMembers(append(add(4), remove(out)...), r); err != nil {
			t.Fatal(err)
		}
		for range turns {
			c.turn()
		}
		l.host.Group(1).Transfer(out%3 + 1)
		c.settle("the end of the change", func() bool {
			n := c.leader(1)
			return r.done && n != nil && !n.host.Group(1).Status().Changing
		})
		if r.o.Err != nil && !errors.Is(r.o.Err, ErrLeadershipLost) && !Refused(r.o.Err) {
			t.Error(r.o.Err)
		}
		var err error
		// Retry, because a leadership transfer may still be in progress.
		for tries := 0; tries == 0 || errors.Is(err, ErrBusy) && tries < 20; tries++ {
			c.advance()
			err = c.change(learn(out)...)
		}
		if err != nil {
			t.Errorf("%d turns: the next change: %v", turns, err)
		}
	}
}

// TestInvalidChangeIsRejected checks that an empty or invalid membership change is rejected and
// does not affect the outcomes of other proposals.
func TestInvalidChangeIsRejected(t *testing.T) {
	for _, n := range []int{1, 3} {
		c := newMembers(t, 1, 3, n)
		all := c.ids()[:n]
		for i, changes := range [][]MemberChange{nil, remove(all...)} {
			if err := c.change(changes...); !errors.Is(err, ErrNoChange) || !Refused(err) {
				t.Errorf("change %v of %d: %v", changes, n, err)
			}
			want := fmt.Sprint("command ", i)
			o := c.propose(1, []byte(want))
			if o.Err != nil || o.Result.Value != uint64(i) {
				t.Errorf("%d replicas, outcome after change %v: %+v", n, changes, o)
			}
		}
		// Of two concurrent membership changes, the second is rejected. Commands proposed in
		// between still receive their own outcomes.
		g := c.leader(1).host.Group(1)
		var first, second, a, b result
		err := errors.Join(
			g.ChangeMembers(learn(7), &first), g.Propose(Proposal{Data: []byte("a"), Proposer: &a}),
			g.ChangeMembers(learn(8), &second), g.Propose(Proposal{Data: []byte("b"), Proposer: &b}),
		)
		if err != nil {
			t.Fatal(err)
		}
		c.settle("outcomes", func() bool { return first.done && second.done && a.done && b.done })
		if first.o.Err != nil || !errors.Is(second.o.Err, ErrBusy) || a.o.Result.Value != 2 || b.o.Result.Value != 3 {
			t.Errorf("outcomes %+v, %+v, %+v, %+v", first.o, second.o, a.o, b.o)
		}
	}
}
