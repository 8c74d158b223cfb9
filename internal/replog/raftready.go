package replog

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/wal"
)

// Raft runs with AsyncStorageWrites: storage and machine get messages, and answer with others once
// they are done. What is here belongs to the worker that runs the group.

// pendingLogWrite is an update on its way to the disk.
type pendingLogWrite struct {
	g           *Group
	index, term uint64            // of the last entry, or of the base of a snapshot; 0 none
	responses   []*raftpb.Message // to be delivered when it is on disk
	awaited     bool              // some of them are for other replicas
	answer      *raftpb.Message   // to the leader, which leaves then without a turn; constant
	leader      uint64            // the node that it goes to
	direct      bool              // raft does not know of it
	done        bool
	room        int64 // that the log has admitted
	err         error
}

// Durable implements wal.SyncWaiter.
func (w *pendingLogWrite) Durable(err error) {
	w.err = err
	g := w.g
	if w.answer != nil && err == nil {
		g.host.opt.Transport.Send(w.leader, g.id, w.answer)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	g.mu.in.written = append(g.mu.in.written, w)
	g.offer()
}

// newWrite makes a write after which responses are delivered.
func (g *Group) newWrite(responses []*raftpb.Message) *pendingLogWrite {
	w := &pendingLogWrite{g: g}
	if m := responses[0]; m.GetType() == raftpb.MsgAppResp && g.isForOther(m) && g.host.opt.Transport != nil {
		if w.leader = g.nodeOf(m.GetTo()); w.leader != 0 {
			w.answer, responses = m, responses[1:]
		}
	}
	w.responses, w.awaited = responses, slices.ContainsFunc(responses, g.isForOther)
	return w
}

func (g *Group) isForOther(m *raftpb.Message) bool { return m.GetTo() != g.replica }

// persist hands entries, a hard state and a snapshot to the log. With w nil
// nobody waits for it.
func (g *Group) persist(es []*raftpb.Entry, st *wal.HardState, snap *raftpb.Snapshot, w *pendingLogWrite) bool {
	u := wal.GroupUpdate{Group: g.id, State: st}
	if snap != nil && !g.install(snap, &u) {
		return false
	}
	if len(es) > 0 {
		if st == nil && g.store.state.Commit < g.store.changed {
			st = g.hardState()
			u.State = st
		}
		u.Entries = g.store.append(es)
		g.numberProposals(es)
	}
	if st != nil {
		if w == nil && len(es) == 0 && snap == nil && !g.store.worthWriting(st) {
			return true
		}
		g.store.voted = g.store.voted || st.Term != g.store.state.Term || st.Vote != g.store.state.Vote
		g.store.state, g.store.unwritten = *st, 0
	}
	if w == nil {
		return g.check(g.host.opt.Log.Append(&u, nil))
	}
	g.writing, g.store.voted, u.Admitted = w, false, w.room
	switch {
	case len(es) > 0:
		last := es[len(es)-1]
		w.index, w.term = last.GetIndex(), last.GetTerm()
	case snap != nil:
		w.index, w.term = g.store.base.Index, g.store.base.Term
	}
	return g.check(g.host.opt.Log.Append(&u, w))
}

// hardState is for entries behind a change of members: who has them must know that it
// is committed. It is nil if the disk has it all.
func (g *Group) hardState() *wal.HardState {
	s := g.raft.BasicStatus()
	if s.GetCommit() <= g.store.state.Commit {
		return nil
	}
	return &wal.HardState{Term: s.GetTerm(), Vote: s.GetVote(), Commit: s.GetCommit()}
}

// check stops the group after an error of the log.
func (g *Group) check(err error) bool {
	if err != nil {
		g.fail(err)
	}
	return err == nil
}

// stored notes that a write is on disk.
func (g *Group) stored(w *pendingLogWrite) bool {
	w.done = true
	if !g.check(w.err) {
		return false
	}
	if g.writing == w {
		g.writing = nil
	}
	if w.index > 0 {
		g.store.stable(w.index, w.term)
		// alone it is applied at once
		if g.Settings().Mode == ModeLeader && len(g.conf().nodes) > 1 {
			g.acknowledgeLocal(w.index)
		}
	}
	return true
}

// work does what is ready, and tells whether there was anything.
func (g *Group) work() bool {
	if !g.raft.HasReady() {
		return false
	}
	rd := g.raft.Ready()
	g.noteState()
	g.noteReads(rd.ReadStates)
	old := g.onlyCommits()
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			if !g.save(m) {
				return true
			}
		case raft.LocalApplyThread:
			if !g.applyNew(m.GetEntries()) {
				return true
			}
			g.deliver(m.GetResponses())
		default:
			if !old || !g.tellsCommit(m) {
				g.send(m)
			}
		}
	}
	return true
}

// save hands what raft wants stored to the log.
func (g *Group) save(m *raftpb.Message) bool {
	es := m.GetEntries()
	var st *wal.HardState
	if m.Term != nil {
		st = &wal.HardState{Term: m.GetTerm(), Vote: m.GetVote(), Commit: m.GetCommit()}
	}
	if len(es) > 0 && g.store.unreported > 0 { // they are there
		g.store.unreported -= uint64(len(es))
		es = nil
	}
	votes := g.store.voted || st != nil && (st.Term != g.store.state.Term || st.Vote != g.store.state.Vote)
	switch rs := m.GetResponses(); {
	case len(rs) == 0:
		return g.persist(es, st, m.GetSnapshot(), nil)
	case len(es) > 0 || m.GetSnapshot() != nil || votes:
		return g.persist(es, st, m.GetSnapshot(), g.newWrite(rs))
	case st != nil && !g.persist(nil, st, nil, nil):
		return false
	case g.writing != nil: // there is nothing new to wait for, but what is under way
		g.writing.responses = append(g.writing.responses, rs...)
		g.writing.awaited = g.writing.awaited || slices.ContainsFunc(rs, g.isForOther)
	default:
		g.deliver(rs)
	}
	return true
}

// applyNew applies what raft wants applied, unless it is.
func (g *Group) applyNew(es []*raftpb.Entry) bool {
	s := g.store
	if es[0].GetIndex() > s.appliedEarly {
		return g.apply(es)
	}
	if es[len(es)-1].GetIndex() == s.appliedEarly {
		s.appliedEarly = 0
	}
	return true
}

// written goes on after a write of this group reached the disk.
func (g *Group) written(w *pendingLogWrite) {
	if !g.stored(w) {
		return
	}
	if w.direct {
		g.applyDirectly(w.index)
	}
	if len(w.responses) > 0 {
		g.dirty = true
		g.deliver(w.responses)
	}
}

// deliver passes on the answers of storage and machine.
func (g *Group) deliver(ms []*raftpb.Message) {
	for _, m := range ms {
		if m.GetTo() == g.replica {
			_ = g.raft.Step(m) // our own replica is known to it
		} else {
			g.send(m)
		}
	}
}
