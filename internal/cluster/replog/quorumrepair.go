package replog

import (
	"errors"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Quorum repair.
//
// A group that has permanently lost a majority of its voters cannot commit the change that would
// remove them. ForceQuorum therefore passes one surviving replica a synthetic append message that
// appears to come from a leader of a much later term. The message contains a committed membership
// change that makes this replica the only voter. The change consists of ordinary entries, so it is
// stored, replayed and replicated like any other.

// repairShift splits a Raft term in two. The high bits, term>>repairShift, count the group's quorum
// repairs, and the low bits count elections. The low bits never overflow, so the term that a repair
// starts is higher than any term that the lost replicas can reach.
const repairShift = 32

// CountRepairs returns the number of times that ForceQuorum was applied to a group up to the given
// term. Each time, committed entries may have been lost and their indexes reused.
func CountRepairs(term uint64) uint64 { return term >> repairShift }

// ReplicaState describes the log of one replica, for choosing the source of a quorum repair.
type ReplicaState struct {
	Replica   uint64 `json:"replica"`
	Term      uint64 `json:"term"`
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"` // 0 if the replica has received nothing
	// Commit is the highest index known to be committed. It exceeds LastIndex while the replica has
	// a snapshot but not yet the entries that the snapshot refers to.
	Commit uint64 `json:"commit"`
	Leads  bool   `json:"leads"`
	Failed bool   `json:"failed"` // the replica has stopped after an error
	// Voters lists the sets of voters. A quorum requires a majority of each set. There are two sets
	// during a membership change.
	Voters [][]Member `json:"voters"`
}

// ErrReplicaChanged means that ForceQuorum did nothing, for one of three reasons: the replica has a
// leader, it lacks entries that are known to be committed, or its state has changed since
// InspectReplica returned it.
var ErrReplicaChanged = errors.New("replog: the replica has changed since it was inspected")

// runOnWorker runs f in the group's next turn and returns its result, or ErrStopped.
func runOnWorker[T any](g *Group, f func() T) (result T, err error) {
	c := make(chan T, 1)
	g.control(func() { c <- f() })
	if g.host.opt.Manual {
		g.host.Run()
	}
	select {
	case result = <-c:
		return result, nil
	case <-g.ended:
		return result, ErrStopped
	}
}

// InspectReplica returns the state of this replica, or ErrStopped. It blocks until a worker has run
// the group.
func (g *Group) InspectReplica() (ReplicaState, error) { return runOnWorker(g, g.inspectReplica) }

func (g *Group) inspectReplica() ReplicaState {
	lastTerm, err := g.store.Term(g.store.last)
	s := ReplicaState{
		Replica: g.replica, Term: max(g.store.state.Term, lastTerm), LastTerm: lastTerm, LastIndex: g.store.last,
		Commit: max(g.commit.Load(), g.appliedIndex), Leads: g.lead.Mine, Failed: g.err != nil || err != nil,
	}
	c := g.conf()
	for _, ids := range [][]uint64{c.state.Voters, c.state.VotersOutgoing} {
		if len(ids) > 0 {
			s.Voters = append(s.Voters, slices.DeleteFunc(c.members(), func(m Member) bool { return !slices.Contains(ids, m.Replica) }))
		}
	}
	return s
}

// QuorumRepair holds the arguments of ForceQuorum.
type QuorumRepair struct {
	Source    ReplicaState `json:"source"`    // the result of InspectReplica
	Term      uint64       `json:"term"`      // highest term known to any surviving node
	Survivors []uint64     `json:"survivors"` // nodes whose replicas stay as learners
}

// ForceQuorum commits this replica's whole log and makes it the only voter. A replica that has
// received nothing starts an empty log. The repair is on disk once the group has a leader, and can
// be repeated if a crash interrupts it.
//
// Entries that only the lost replicas had are lost. The caller must ensure that the lost replicas
// can never reach a survivor again, and that no survivor has a newer log. The error is
// ErrReplicaChanged, ErrStopped or a read error.
func (g *Group) ForceQuorum(r *QuorumRepair) error {
	result, err := runOnWorker(g, func() error { return g.forceQuorum(r) })
	return errors.Join(result, err)
}

func (g *Group) forceQuorum(r *QuorumRepair) error {
	s := g.inspectReplica()
	if s.Failed {
		return ErrStopped
	}
	status := g.raft.BasicStatus()
	if status.Lead != raft.None || status.GetTerm() > r.Term || s.Commit > s.LastIndex ||
		s.Replica != r.Source.Replica || s.LastIndex != r.Source.LastIndex || s.LastTerm != r.Source.LastTerm {
		return ErrReplicaChanged
	}
	if status.Applied < status.GetCommit() {
		return ErrReplicaChanged // an earlier repair may be waiting for the disk
	}
	g.election = electionState{}
	term := (CountRepairs(r.Term) + 1) << repairShift
	if s.LastIndex == 0 {
		return g.startEmptyLog(term)
	}
	entries, err := g.buildRepairEntries(r.Survivors)
	if err != nil {
		return err
	}
	last := s.LastIndex
	for _, e := range entries {
		last++
		e.Index, e.Term = new(last), &term
	}
	// The message has no sender, so Raft records no leader and its response is discarded.
	return g.raft.Step(&raftpb.Message{
		Type: raftpb.MsgApp.Enum(), To: &s.Replica, Term: &term, Index: &s.LastIndex, LogTerm: &s.LastTerm, Entries: entries, Commit: &last,
	})
}

// startEmptyLog installs the snapshot of a new group whose only member is this replica.
func (g *Group) startEmptyLog(term uint64) error {
	c, err := newMemberConfig(firstIndex, []Member{{Replica: g.replica, Node: g.host.opt.Node}})
	if err != nil {
		return err
	}
	data, err := (&snapshotEnvelope{applied: firstIndex, conf: c}).append(nil)
	if err != nil {
		return err
	}
	meta := &raftpb.SnapshotMetadata{Index: new(uint64(firstIndex)), Term: &term, ConfState: c.state}
	return g.raft.Step(&raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: new(g.replica), Term: &term, Snapshot: &raftpb.Snapshot{Data: data, Metadata: meta}})
}

// buildRepairEntries returns the entries of a complete membership change that makes this replica
// the only voter. They have no index or term yet.
func (g *Group) buildRepairEntries(survivors []uint64) (entries []*raftpb.Entry, err error) {
	c, err := g.computeFinalMembers()
	if err != nil {
		return nil, err
	}
	self := Member{Replica: g.replica, Node: g.host.opt.Node}
	changes := []MemberChange{{Member: self}}
	for _, m := range c.members() {
		m.Learner = true
		if m.Replica != self.Replica {
			changes = append(changes, MemberChange{Member: m, Remove: m.Node == self.Node || !slices.Contains(survivors, m.Node)})
		}
	}
	cc := newConfChange(changes)
	cc.Transition = raftpb.ConfChangeTransitionJointExplicit.Enum()
	data, err := proto.Marshal(cc)
	change := raftpb.EntryConfChangeV2.Enum() // without data, it leaves a joint configuration
	if c.joint() {
		entries = append(entries, &raftpb.Entry{Type: change})
	}
	seal := &raftpb.Entry{Data: []byte{frameVersion}}
	return append(entries, &raftpb.Entry{Type: change, Data: data}, &raftpb.Entry{Type: change}, seal), err
}

// computeFinalMembers returns the membership that results from applying the whole log.
func (g *Group) computeFinalMembers() (memberConfig, error) {
	c := *g.conf()
	var pending []*raftpb.Entry
	if g.leaving != nil {
		pending = append(pending, g.leaving)
	}
	for next := max(g.raft.BasicStatus().Applied, g.store.base.Index) + 1; next <= g.store.last; {
		entries, err := g.store.Entries(next, g.store.last+1, windowBytes)
		if err != nil {
			g.failUnreadable(err)
			return c, err
		}
		pending, next = append(pending, entries...), next+uint64(len(entries))
	}
	for _, e := range pending {
		if e.GetType() == raftpb.EntryNormal || e.GetIndex() <= c.index {
			continue
		}
		cc, err := decodeChange(e)
		if err != nil {
			return c, err
		}
		state, err := c.confStateAfter(cc)
		if err != nil {
			return c, err
		}
		c = c.next(e.GetIndex(), state, addedNodes(cc))
	}
	return c, nil
}
