package replog

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// founders returns the initial members with which a node creates a new group.
func (s *storm) founders(n *node) []Member {
	switch {
	case !s.grows:
		return three()[:s.members]
	case n.id == 1:
		return three()[:1]
	}
	return nil
}

// departure is the Proposer of a membership change that removes replicas. Their data is deleted
// once the change completes.
type departure struct {
	s   *storm
	who []uint64
}

// Proposed implements Proposer.
func (d departure) Proposed(o Outcome) {
	for _, id := range d.who {
		if o.Err == nil {
			d.s.gone[id] = true
		}
	}
}

// changeMembers proposes a random change that adds, demotes, promotes or removes one or more
// replicas.
func (s *storm) changeMembers() {
	n := s.leader(1)
	if n == nil {
		return
	}
	var changes []MemberChange
	d := departure{s: s}
	ids := s.ids()
	s.rng.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	for _, id := range ids[:1+s.rng.IntN(3)] {
		m := Member{Replica: id, Node: id, Learner: s.rng.IntN(3) == 0}
		_, there := n.host.Group(1).conf().nodes[id]
		switch leaves := there && s.rng.IntN(3) == 0; {
		case s.gone[id] || leaves && len(s.gone)+len(d.who) > len(ids)-3:
		case leaves:
			d.who = append(d.who, id)
			changes = append(changes, MemberChange{Member: m, Remove: true})
		default:
			changes = append(changes, MemberChange{Member: m})
		}
	}
	_ = n.host.Group(1).ChangeMembers(changes, d) // some random changes are rejected
}

// store makes each DurableMachine persist its state, either once now or automatically from now on.
func (s *storm) store(now bool) {
	for _, id := range s.ids() {
		if n := s.nodes[id]; s.stored && !n.down && n.host.Group(1) != nil {
			m := n.host.Group(1).machine.(*stored)
			if m.prompt = false; now {
				m.durable = m.applied // persist even if Persist was not called
				m.store()
			}
		}
	}
}

// deleteRemovedReplicas deletes the replicas that have left the group.
func (s *storm) deleteRemovedReplicas() {
	for id := range s.gone {
		if n := s.nodes[id]; !n.down && n.host.Group(1) != nil {
			if err := n.host.Remove(1); err != nil {
				s.diskLost(n, err)
			}
		}
	}
}

// TestMembershipChangesUnderRandomFaults grows a single-replica group and adds and removes replicas
// under load and faults. The invariants must hold without any data from removed replicas.
func TestMembershipChangesUnderRandomFaults(t *testing.T) {
	for _, stored := range []bool{false, true} {
		acked, left := 0, 0
		for seed := range 2 * seeds() {
			s := newStorm(t, seed, 7)
			s.grows, s.stored = true, stored
			if err := s.run(600); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			acked, left = acked+len(s.acked), left+len(s.gone)
		}
		t.Logf("%d commands acknowledged and there, %d replicas have left", acked, left)
	}
}

// load keeps several proposals in flight at all times.
type load struct {
	c    *cluster
	sent []string
	open []*result
}

// turns runs n turns and expects every proposal to succeed.
func (l *load) turns(n int) {
	l.c.t.Helper()
	for range n {
		for range 3 {
			r := &result{}
			l.sent, l.open = append(l.sent, fmt.Sprint(len(l.sent))), append(l.open, r)
			if err := l.c.leader(1).host.Group(1).Propose(Proposal{Data: []byte(l.sent[len(l.sent)-1]), Proposer: r}); err != nil {
				l.c.t.Fatal(err)
			}
		}
		l.c.turn()
		l.open = slices.DeleteFunc(l.open, func(r *result) bool {
			if r.o.Err != nil {
				l.c.t.Fatal(r.o.Err)
			}
			return r.done
		})
	}
}

func (l *load) change(what string, changes ...MemberChange) {
	l.c.t.Helper()
	r := &result{}
	if err := l.c.leader(1).host.Group(1).ChangeMembers(changes, r); err != nil {
		l.c.t.Fatal(err)
	}
	for n := 0; !r.done; n++ {
		if l.turns(1); n > 300 {
			l.c.t.Fatal("never: ", what)
		}
	}
	if r.o.Err != nil {
		l.c.t.Fatalf("%s: %v", what, r.o.Err)
	}
}

// TestSingleReplicaGroupResizesWithoutElection adds replicas to a single-replica group under load
// and removes them again. There must be no election and no failed proposal.
func TestSingleReplicaGroupResizesWithoutElection(t *testing.T) {
	c := newCluster(t, 17, 3)
	for _, id := range c.ids() {
		n := c.nodes[id]
		if err := errors.Join(n.boot(), n.start(1, three()[:max(0, 2-int(id))], GroupSettings{})); err != nil {
			t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	g := c.nodes[1].host.Group(1)
	term := g.Leadership().Term
	byItself := func() bool { return g.store.unreported > 0 }
	l := &load{c: c}
	l.turns(2)
	if !byItself() {
		t.Error("a lone replica asks raft")
	}
	l.turns(200)
	l.change("two join", MemberChange{Member: three()[1]}, MemberChange{Member: three()[2]})
	l.turns(20)
	if byItself() {
		t.Error("one of three writes without raft")
	}
	if got := c.same(1); !slices.Equal(got, l.sent) {
		t.Fatalf("%d of %d are there", len(got), len(l.sent))
	}
	l.turns(5)
	l.change("two go", MemberChange{Member: three()[1], Remove: true}, MemberChange{Member: three()[2], Remove: true})
	// The removed replicas must keep running until the change is applied, because they vote until
	// then.
	c.settle("alone again", func() bool { return len(g.conf().nodes) == 1 && g.Applied() == g.store.last })
	c.nodes[2].host.Stop(1)
	c.nodes[3].host.Stop(1)
	l.turns(100)
	if !byItself() {
		t.Error("a replica that is alone again asks raft")
	}
	if now := g.Leadership().Term; now != term {
		t.Errorf("there was an election: term %d, now %d", term, now)
	}
	// A removed replica requests a vote, as it would after a leadership transfer.
	c.nodes[1].host.Receive(2, 1, &raftpb.Message{
		Type: raftpb.MsgVote.Enum(), From: new(uint64(2)), To: new(uint64(1)), Term: new(term + 7), LogTerm: new(term), Index: new(uint64(1)),
		Context: []byte("CampaignTransfer"),
	})
	c.settle("a new term", func() bool { return g.Leadership().Mine && g.Leadership().Term > term+7 })
	if o := c.propose(1, []byte("more")); o.Err != nil {
		t.Error(o.Err)
	}
	c.kill(c.nodes[1])
	if err := errors.Join(c.nodes[1].boot2(), c.nodes[1].start(1, nil, GroupSettings{})); err != nil {
		t.Fatal(err)
	}
	if got := c.same(1); len(got) <= len(l.sent) || !slices.Equal(got[:len(l.sent)], l.sent) {
		t.Errorf("%d of %d are there after a power loss", len(got), len(l.sent)+1)
	}
}
