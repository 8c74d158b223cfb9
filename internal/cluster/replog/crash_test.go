package replog

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// storm runs a cluster under random faults and records the outcomes of its proposals.
type storm struct {
	*cluster
	members int
	next    int
	open    []*sent          // proposed, no outcome yet
	acked   map[pos]string   // acknowledged commands, by log position
	sent    map[string]*sent // all proposed commands, by their data
	terms   map[uint64]uint64
	grows   bool            // the group starts with one replica, and others join and leave
	gone    map[uint64]bool // replicas that were permanently removed
}

type sent struct {
	result
	data    string
	refused bool
}

func newStorm(t testing.TB, seed uint64, members int) *storm {
	s := &storm{cluster: newCluster(t, seed, members), members: members, acked: map[pos]string{}, sent: map[string]*sent{}, terms: map[uint64]uint64{}, gone: map[uint64]bool{}}
	return s
}

// up boots a node that is down and starts its replica.
func (s *storm) up(n *node) error {
	n.fs = n.fs.Crash()
	err := n.boot()
	if err == nil && !s.gone[n.id] {
		err = n.start(1, s.founders(n), GroupSettings{})
	}
	if err != nil {
		n.down = true
		if errors.Is(err, faultydisk.ErrPowerOff) {
			return nil // power failed during startup; the node is booted again later
		}
		return err
	}
	for _, id := range s.ids() {
		if o := s.nodes[id]; o != n && !o.down {
			o.host.NodeUp(n.id)
		}
	}
	for _, id := range s.ids() {
		if o := s.nodes[id]; o.down {
			n.host.NodeDown(o.id)
		}
	}
	return nil
}

func (s *storm) propose() {
	for _, id := range s.ids() {
		n := s.nodes[id]
		if n.down || n.host.Group(1) == nil || !n.host.Group(1).Leadership().Mine {
			continue
		}
		if s.rng.IntN(25) == 0 { // the outcome does not matter
			_ = n.host.Group(1).Propose(Proposal{Data: dropAll})
		}
		for range 1 + s.rng.IntN(5) {
			s.next++
			p := &sent{data: fmt.Sprintf("%d from %d %s", s.next, id, string(make([]byte, s.rng.IntN(300))))}
			s.sent[p.data] = p
			if err := n.host.Group(1).Propose(Proposal{Data: []byte(p.data), Proposer: p}); err != nil {
				p.refused = true
				continue
			}
			s.open = append(s.open, p)
		}
	}
}

// collect records proposal outcomes and checks that no term has two leaders.
func (s *storm) collect() error {
	still := s.open[:0]
	for _, p := range s.open {
		switch {
		case !p.done:
			still = append(still, p)
		case p.o.Err == nil:
			at := pos{p.o.Index, uint64(p.o.Command)}
			if other, ok := s.acked[at]; ok {
				return fmt.Errorf("%.20q and %.20q were both acknowledged at %v", other, p.data, at)
			}
			s.acked[at] = p.data
		case Refused(p.o.Err):
			p.refused = true
		}
	}
	s.open = still
	for _, id := range s.ids() {
		if n := s.nodes[id]; !n.down && n.host.Group(1) != nil {
			if l := n.host.Group(1).Leadership(); l.Mine {
				if other, ok := s.terms[l.Term]; ok && other != id {
					return fmt.Errorf("nodes %d and %d both lead in term %d", other, id, l.Term)
				}
				s.terms[l.Term] = id
			}
		}
	}
	return nil
}

// fault injects or heals a random fault.
func (s *storm) fault() error {
	ids := s.ids()
	n := s.nodes[ids[s.rng.IntN(len(ids))]]
	switch s.rng.IntN(8) {
	case 0, 1:
		if !n.down {
			// Power fails after a random number of disk operations.
			n.fs.CutPower(1 + s.rng.IntN(30))
		}
	case 2:
		if !n.down {
			s.kill(n)
		}
	case 3:
		if s.members > 1 {
			a, b := ids[s.rng.IntN(len(ids))], ids[s.rng.IntN(len(ids))]
			s.cut[[2]uint64{a, b}] = true
		}
	case 4:
		clear(s.cut)
		s.loss = float64(s.rng.IntN(3)) / 10
		s.shuffle = s.rng.IntN(2) == 0
	default:
		if n.down {
			return s.up(n)
		}
	}
	return nil
}

// run injects faults for the given number of rounds, then heals the cluster and checks the
// invariants.
func (s *storm) run(rounds int) error {
	for _, id := range s.ids() {
		n := s.nodes[id]
		if err := errors.Join(n.boot(), n.start(1, s.founders(n), GroupSettings{})); err != nil {
			return err
		}
	}
	for range rounds {
		if s.grows && s.rng.IntN(15) == 0 {
			s.changeMembers()
		}
		s.deleteRemovedReplicas()
		s.store(s.rng.IntN(20) == 0)
		if s.rng.IntN(12) == 0 {
			if err := s.fault(); err != nil {
				return err
			}
		}
		s.propose()
		s.turn()
		if err := s.collect(); err != nil {
			return err
		}
		if s.rng.IntN(4) == 0 {
			for _, id := range s.ids() {
				if n := s.nodes[id]; !n.down {
					n.host.Advance()
				}
			}
		}
	}
	clear(s.cut)
	s.loss, s.shuffle = 0, false
	for _, id := range s.ids() {
		n := s.nodes[id]
		if !n.down {
			s.kill(n) // all nodes crash at once and lose unsynced writes
		}
	}
	for _, id := range s.ids() {
		if err := s.up(s.nodes[id]); err != nil {
			return err
		}
	}
	return s.checkFinalState()
}

// checkFinalState checks the replicas' final contents against the recorded outcomes.
func (s *storm) checkFinalState() error {
	s.settle("a leader after the storm, and the end of changes", func() bool {
		n := s.leader(1)
		return n != nil && !n.host.Group(1).Status().Changing
	})
	for _, id := range s.ids() { // stop the replicas that are not members
		if _, ok := s.leader(1).host.Group(1).conf().nodes[id]; !ok {
			s.nodes[id].host.Stop(1)
		}
	}
	all := s.same(1)
	if err := s.collect(); err != nil {
		return err
	}
	n := s.leader(1)
	at := n.m[1].at
	seen := make(map[string]bool)
	for i, data := range all {
		p := s.sent[data]
		switch {
		case p == nil:
			return fmt.Errorf("%.20q was never sent", data)
		case seen[data]:
			return fmt.Errorf("%.20q is there twice", data)
		case p.refused:
			return fmt.Errorf("%.20q was refused and is there", data)
		}
		seen[data] = true
		if acked, ok := s.acked[at[i]]; ok && acked != data {
			return fmt.Errorf("%v holds %.20q, but %.20q was acknowledged there", at[i], data, acked)
		}
	}
	for where, data := range s.acked {
		if !seen[data] && where.after(n.m[1].lastDrop) {
			return fmt.Errorf("%.20q, acknowledged at %v, is lost", data, where)
		}
	}
	return nil
}

// seeds returns the number of random seeds to run for each scenario.
func seeds() uint64 {
	if n, err := strconv.ParseUint(os.Getenv("REPLOG_SEEDS"), 10, 64); err == nil {
		return n
	}
	return tier.Choose[uint64](4, 20)
}

// TestInvariantsHoldUnderRandomFaults injects power and network failures. No acknowledged command
// may be lost, no rejected command stored and no command duplicated, and all replicas must agree.
func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	for _, members := range []int{1, 3} {
		acked := 0
		for seed := range seeds() {
			s := newStorm(t, seed, members)
			if err := s.run(400); err != nil {
				t.Fatalf("%d members, seed %d: %v", members, seed, err)
			}
			acked += len(s.acked)
		}
		t.Logf("%d members: %d commands acknowledged and there", members, acked)
	}
}

// TestPlantedBugsAreCaught checks that the random fault test detects each deliberately planted bug.
func TestPlantedBugsAreCaught(t *testing.T) {
	for name, bug := range map[string]func(s *storm){
		"acknowledge before fsync": func(s *storm) {
			for _, n := range s.nodes {
				n.fs.LieAboutSync()
			}
		},
		"forget the directory": func(s *storm) {
			for _, n := range s.nodes {
				n.fs.LieAboutSyncDir()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(50) {
				s := newStorm(t, seed, 1)
				bug(s)
				if err := s.run(400); err != nil {
					t.Logf("caught with seed %d: %v", seed, err)
					return
				}
			}
			t.Error("the bug was not caught")
		})
	}
}

// voteTwice requests a replica's vote for one candidate, cuts its power, and requests its vote for
// another candidate in the same term. It reports whether both votes were granted.
func voteTwice(t *testing.T, forget bool) bool {
	c := newCluster(t, 1, 3)
	c.nodes[1].down, c.nodes[2].down = true, true
	n := c.nodes[3]
	if err := errors.Join(n.boot(), n.start(1, three(), GroupSettings{})); err != nil {
		t.Fatal(err)
	}
	granted := 0
	for _, candidate := range []uint64{1, 2} {
		n.host.Receive(candidate, 1, &raftpb.Message{
			Type: raftpb.MsgVote.Enum(), From: new(candidate), To: new(uint64(3)),
			Term: new(uint64(7)), LogTerm: new(uint64(6)), Index: new(uint64(100)),
		})
		for range 3 {
			n.host.Run()
			if err := n.log.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		answers := 0
		for _, p := range c.wire {
			m := &raftpb.Message{}
			if err := proto.Unmarshal(p.m, m); err != nil {
				t.Fatal(err)
			}
			if m.GetType() == raftpb.MsgVoteResp && p.to == candidate {
				answers++
				if !m.GetReject() {
					granted++
				}
			}
		}
		if answers == 0 {
			t.Fatalf("candidate %d got no answer", candidate)
		}
		c.wire = nil
		c.kill(n)
		if err := n.boot2(); err != nil {
			t.Fatal(err)
		}
		if forget {
			n.forgetVote(t)
		}
		if err := n.start(1, three(), GroupSettings{}); err != nil {
			t.Fatal(err)
		}
	}
	return granted > 1
}

// forgetVote modifies the WAL as if the vote in group 1 had never been written.
func (n *node) forgetVote(t *testing.T) {
	info, err := n.log.Info(1)
	if err != nil {
		t.Fatal(err)
	}
	info.State.Vote = 0
	if err := errors.Join(n.log.Append(&wal.GroupUpdate{Group: 1, State: &info.State}, nil), n.log.Flush()); err != nil {
		t.Fatal(err)
	}
}

func TestVoteSurvivesPowerLoss(t *testing.T) {
	if voteTwice(t, false) {
		t.Error("two candidates got a vote in one term")
	}
	if !voteTwice(t, true) {
		t.Error("a replica that forgets its vote was not noticed")
	}
}

// TestFollowerAcknowledgesOnlyAfterSync checks that a follower acknowledges an entry once it is on
// disk, and never if power is lost first.
func TestFollowerAcknowledgesOnlyAfterSync(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.same(1)
	c.idle()
	c.turn() // deliver the responses to the last heartbeat
	c.turn()
	followers, r := c.others(), &result{}
	c.sent = 0
	if err := c.leader(1).host.Group(1).Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	followers[0].slow = true
	followers[1].fs.CutPower(1)
	for range 10 {
		c.turn()
	}
	if r.done || c.sent != len(followers) || !followers[1].down {
		t.Fatalf("with one disk: %+v after %d messages; the power is gone: %v", r, c.sent, followers[1].down)
	}
	followers[0].slow = false
	if c.settle("the outcome", func() bool { return r.done }); r.o.Err != nil {
		t.Error(r.o.Err)
	}
}
