package replog

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// founders are the members that a node begins a new group with.
func (s *storm) founders(n *node) []Member {
	switch {
	case !s.grows:
		return three()[:s.members]
	case n.id == 1:
		return three()[:1]
	}
	return nil
}

// departure is a change of members by which some leave. When it is done they lose all that they
// have.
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

// changeMembers has somebody join, become a learner or a voter, or leave, or several at once.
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
	_ = n.host.Group(1).ChangeMembers(changes, d) // refused now and then
}

// store has machines that keep their state by themselves do so, now or at once from now on.
func (s *storm) store(now bool) {
	for _, id := range s.ids() {
		if n := s.nodes[id]; s.stored && !n.down && n.host.Group(1) != nil {
			m := n.host.Group(1).machine.(*stored)
			if m.prompt = false; now {
				m.durable = m.applied // asked or not
				m.store()
			}
		}
	}
}

// bury removes the replicas that have left.
func (s *storm) bury() {
	for id := range s.gone {
		if n := s.nodes[id]; !n.down && n.host.Group(1) != nil {
			if err := n.host.Remove(1); err != nil {
				s.diskLost(n, err)
			}
		}
	}
}

// TestMembersInStorm: a group of one becomes one of several under load and faults, replicas come
// and go, and it keeps its promises. Of who has left nothing is needed any more.
func TestMembersInStorm(t *testing.T) {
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

// load has some proposals on their way all the time.
type load struct {
	c    *cluster
	sent []string
	open []*result
}

// turns lets n turns pass, and expects every outcome to be good.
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

// TestLoneGroupGrows: others join a lone replica and leave it again while it
// serves. Nobody notices: there is no election, and every proposal goes well.
func TestLoneGroupGrows(t *testing.T) {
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
	// they vote until then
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
	// One that has left asks for a vote, as if it had been told to lead.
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
