package replog

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

func numbered(from, n int) (out []string) {
	for i := range n {
		out = append(out, fmt.Sprintf("command %d", from+i))
	}
	return out
}

func TestLoneReplica(t *testing.T) {
	c := bootCluster(t, 1, 1, GroupSettings{})
	n := c.nodes[1]
	want := numbered(0, 300)
	for i, s := range want {
		o := c.propose(1, []byte(s))
		if o.Err != nil || o.Result.Value != uint64(i) || o.Command != 0 || o.Index == 0 {
			t.Fatalf("outcome %+v of command %d", o, i)
		}
	}
	if got := c.same(1); !slices.Equal(got, want) {
		t.Fatalf("%d commands are there", len(got))
	}
	// The same commands must be present after a clean restart.
	n.host.Close()
	if err := n.log.Close(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(n.boot(), n.start(1, three()[:1], GroupSettings{})); err != nil {
		t.Fatal(err)
	}
	if got := c.same(1); !slices.Equal(got, want) {
		t.Fatalf("after a restart %d commands are there", len(got))
	}
	if o := c.propose(1, dropAll); o.Err != nil {
		t.Fatal(o.Err)
	}
	for i := range 100 {
		if o := c.propose(1, []byte("more")); o.Err != nil || o.Result.Value != uint64(300+i) {
			t.Fatalf("outcome %+v", o)
		}
	}
	if s := n.host.Group(1).Status(); s.First < 200 {
		t.Errorf("the log was not compacted: %+v", s)
	}
}

// TestCommandsShareAnEntry checks that queued commands are batched into one entry and that each
// proposer receives its own position and result.
func TestCommandsShareAnEntry(t *testing.T) {
	c := bootCluster(t, 1, 1, GroupSettings{})
	g := c.nodes[1].host.Group(1)
	var rs [100]result
	for i := range rs {
		if err := g.Propose(Proposal{Data: fmt.Appendf(nil, "%d", i), Proposer: &rs[i]}); err != nil {
			t.Fatal(err)
		}
	}
	c.settle("outcomes", func() bool { return rs[99].done })
	for i := range rs {
		if o := rs[i].o; o.Err != nil || o.Index != rs[0].o.Index || o.Command != i || o.Result.Value != uint64(i) {
			t.Fatalf("outcome %d: %+v", i, o)
		}
	}
}

// TestLongRunQueueEnablesBatching checks that a group with an entry in flight holds new commands
// back only while many groups wait for a worker. Every command gets an outcome in both cases.
func TestLongRunQueueEnablesBatching(t *testing.T) {
	for others, shared := range map[uint64]bool{batchingQueueLength: true, batchingQueueLength / 2: false} {
		c := bootCluster(t, 1, 1, GroupSettings{})
		n := c.nodes[1]
		for id := uint64(2); id < 2+others; id++ {
			if err := n.start(id, three()[:1], GroupSettings{}); err != nil {
				t.Fatal(err)
			}
		}
		leads := func(id uint64) bool { return n.host.Group(id).Leadership().Mine }
		c.settle("leaders", func() bool { return leads(1+others) && leads(2) })
		var rs [4]result
		propose := func(i int) {
			if err := n.host.Group(1).Propose(Proposal{Data: []byte{byte(i)}, Proposer: &rs[i]}); err != nil {
				t.Fatal(err)
			}
			for id := uint64(2); id < 2+others; id++ {
				if err := n.host.Group(id).Propose(Proposal{Data: []byte{1}}); err != nil {
					t.Fatal(err)
				}
			}
			n.host.Run()
		}
		propose(0)
		propose(1)
		propose(2)
		c.settle("outcomes", func() bool { return rs[0].done && rs[1].done && rs[2].done })
		if same := rs[1].o.Index == rs[2].o.Index; rs[0].o.Index == rs[1].o.Index || same != shared {
			t.Errorf("beside %d groups: entries %d, %d and %d", others, rs[0].o.Index, rs[1].o.Index, rs[2].o.Index)
		}
		propose(3)
		c.settle("the outcome of a lone one", func() bool { return rs[3].done })
	}
}

func TestThreeReplicas(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	want := numbered(0, 200)
	for _, s := range want {
		if o := c.propose(1, []byte(s)); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	if got := c.same(1); !slices.Equal(got, want) {
		t.Fatalf("%d commands are there", len(got))
	}
	follower := c.nodes[1]
	if follower == c.leader(1) {
		follower = c.nodes[2]
	}
	err := follower.host.Group(1).Propose(Proposal{Data: []byte("x")})
	var nl *NotLeaderError
	if !errors.As(err, &nl) || nl.Node != c.leader(1).id || !Refused(err) {
		t.Errorf("Propose on a follower: %v", err)
	}
}

// TestKilledLeaderIsReplacedAndCatchesUp checks that the survivors continue without waiting for a
// timer, and that the old leader catches up after a restart.
func TestKilledLeaderIsReplacedAndCatchesUp(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{})
	want := numbered(0, 50)
	for i, s := range want {
		if i == 25 {
			dead := c.leader(1)
			c.kill(dead)
			for turns := 0; c.leader(1) == nil || c.leader(1) == dead; turns++ {
				if c.turn(); turns > 50 {
					t.Fatal("nobody leads, and no tick has passed")
				}
			}
		}
		if o := c.propose(1, []byte(s)); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	for _, n := range c.nodes {
		if n.down {
			n.fs = n.fs.Crash()
			if err := errors.Join(n.boot(), n.start(1, three(), GroupSettings{})); err != nil {
				t.Fatal(err)
			}
			for _, o := range c.nodes {
				o.host.NodeUp(n.id)
			}
		}
	}
	if got := c.same(1); !slices.Equal(got, want) {
		t.Fatalf("%v are there", got)
	}
}

// TestCatchUpBySnapshot checks that a replica that needs compacted entries receives a snapshot and
// the log after the base.
func TestCatchUpBySnapshot(t *testing.T) {
	c := bootCluster(t, 5, 3, GroupSettings{})
	l := c.leader(1)
	late := c.nodes[l.id%3+1]
	c.kill(late)
	for i := range 400 {
		s := fmt.Appendf(nil, "old %d", i)
		if i == 390 {
			s = dropAll
		}
		if o := c.propose(1, s); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	if s := l.host.Group(1).Status(); s.First < 100 {
		t.Fatalf("nothing was compacted: %+v", s)
	}
	if err := errors.Join(late.boot2(), late.start(1, three(), GroupSettings{})); err != nil {
		t.Fatal(err)
	}
	for _, o := range c.nodes {
		o.host.NodeUp(late.id)
	}
	got := c.same(1)
	if len(got) != 9 || got[0] != "old 391" {
		t.Errorf("%v are there", got)
	}
	if late.m[1].restored < 2 {
		t.Error("no snapshot was installed")
	}
	// The replica must have the same commands after a restart.
	c.kill(late)
	if err := errors.Join(late.boot2(), late.start(1, three(), GroupSettings{})); err != nil {
		t.Fatal(err)
	}
	c.leader(1).host.NodeUp(late.id)
	if again := c.same(1); !slices.Equal(got, again) {
		t.Errorf("%v are there after a restart", again)
	}
}

// boot2 restarts a killed node from the data that survived the power loss.
func (n *node) boot2() error {
	n.fs = n.fs.Crash()
	return n.boot()
}

// TestIdleGroupsAreNotTicked checks that once all work is done, no group is active and no messages
// are sent.
func TestIdleGroupsAreNotTicked(t *testing.T) {
	c := bootCluster(t, 7, 3, GroupSettings{})
	c.propose(1, []byte("x"))
	c.settle("rest", func() bool {
		for _, n := range c.nodes {
			if len(n.host.active.groups) > 0 {
				return false
			}
		}
		return len(c.wire) == 0
	})
	for _, n := range c.nodes {
		n.host.Advance()
		if n.host.Run() {
			t.Errorf("node %d has work though nothing happens", n.id)
		}
	}
	if o := c.propose(1, []byte("y")); o.Err != nil {
		t.Error(o.Err)
	}
	c.same(1)
}

func TestResignedLeaderIsElectedAgain(t *testing.T) {
	// The followers of a leader that has stepped down are not ticked and still consider it the
	// leader. They must vote anyway.
	c := bootCluster(t, 9, 3, GroupSettings{})
	l := c.leader(1)
	for _, id := range c.ids() {
		c.cut[[2]uint64{l.id, id}], c.cut[[2]uint64{id, l.id}] = true, true
	}
	r := &result{}
	if err := l.host.Group(1).Propose(Proposal{Data: []byte("lost"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	c.settle("the leader resigns", func() bool { return r.done })
	if !errors.Is(r.o.Err, ErrUnknown) || Refused(r.o.Err) {
		t.Errorf("outcome without a quorum: %v", r.o.Err)
	}
	clear(c.cut)
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	if o := c.propose(1, []byte("x")); o.Err != nil {
		t.Error(o.Err)
	}
	c.same(1)
}

func TestTransfer(t *testing.T) {
	c := bootCluster(t, 11, 3, GroupSettings{})
	l := c.leader(1)
	to := l.id%3 + 1
	l.host.Group(1).Transfer(to)
	c.settle("the new leader", func() bool { n := c.leader(1); return n != nil && n.id == to })
	if o := c.propose(1, []byte("x")); o.Err != nil {
		t.Error(o.Err)
	}
	lead := l.m[1].lead
	if last := lead[len(lead)-1]; last.Mine || last.Leader != to || last.Node != to {
		t.Errorf("the old leader's machine was told %+v at last", last)
	}
}

func TestMembersChange(t *testing.T) {
	c := newCluster(t, 13, 4)
	for _, id := range c.ids() {
		if err := c.nodes[id].boot(); err != nil {
			t.Fatal(err)
		}
		if id < 4 {
			if err := c.nodes[id].start(1, three(), GroupSettings{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	want := numbered(0, 30)
	for _, s := range want {
		c.propose(1, []byte(s))
	}
	// Add a fourth replica and remove the leader in a single change.
	if err := c.nodes[4].start(1, nil, GroupSettings{}); err != nil {
		t.Fatal(err)
	}
	old := c.leader(1)
	r := &result{}
	err := old.host.Group(1).ChangeMembers([]MemberChange{
		{Member: Member{Replica: 4, Node: 4}},
		{Member: Member{Replica: old.id}, Remove: true},
	}, r)
	if err != nil {
		t.Fatal(err)
	}
	c.settle("another leader", func() bool { n := c.leader(1); return n != nil && n != old })
	if !r.done || r.o.Err != nil {
		t.Errorf("outcome of the change: %+v", r)
	}
	if err := old.host.Remove(1); err != nil {
		t.Fatal(err)
	}
	want = append(want, "after")
	if o := c.propose(1, []byte("after")); o.Err != nil {
		t.Fatal(o.Err)
	}
	if got := c.same(1); !slices.Equal(got, want) {
		t.Errorf("%v are there", got)
	}
	// The new membership must survive a restart of all replicas.
	for _, id := range c.ids() {
		n := c.nodes[id]
		if n == old {
			continue
		}
		n.host.Close()
		if err := errors.Join(n.log.Close(), n.boot(), n.start(1, nil, GroupSettings{})); err != nil {
			t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	if got := c.same(1); !slices.Equal(got, want) {
		t.Errorf("%v are there after a restart", got)
	}
	if s := c.leader(1).host.Group(1).Status(); len(s.Replicas) != 3 || slices.ContainsFunc(s.Replicas, func(r ReplicaProgress) bool { return r.Replica == old.id || r.Node != r.Replica }) {
		t.Errorf("members: %+v", s.Replicas)
	}
}
