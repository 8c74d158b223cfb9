package replog

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Raft runs with AsyncStorageWrites. It sends local messages to request that entries be written or
// applied, and each such message carries responses to deliver on completion. The Group methods in
// this file run on the group's worker.

// pendingLogWrite is a WAL update that is waiting to be synced.
type pendingLogWrite struct {
	g *Group
	// index and term identify the last entry of the write. If the write installs a snapshot, they
	// instead identify the log's new base, the entry after which the log now starts. They are 0 if
	// the write has neither entries nor a snapshot.
	index, term    uint64
	responses      []*raftpb.Message // delivered after the sync
	awaited        bool              // some responses are addressed to other replicas
	leaderResponse *raftpb.Message   // response to the leader, sent directly by Durable; immutable
	leader         uint64            // destination node of leaderResponse
	direct         bool              // the write bypassed Raft; see singlereplica.go
	deferSync      bool              // see wal.GroupUpdate.DeferSync; only for a direct write
	done           bool
	reserved       int64 // bytes of disk space reserved by admit
	err            error
}

// Durable implements wal.SyncWaiter.
func (w *pendingLogWrite) Durable(err error) {
	w.err = err
	g := w.g
	if w.leaderResponse != nil && err == nil {
		g.host.opt.Transport.Send(w.leader, g.id, w.leaderResponse)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	g.mu.in.written = append(g.mu.in.written, w)
	g.wakeIfNeeded()
}

// newWrite returns a pending write that delivers responses once it is synced.
func (g *Group) newWrite(responses []*raftpb.Message) *pendingLogWrite {
	w := &pendingLogWrite{g: g}
	if m := responses[0]; m.GetType() == raftpb.MsgAppResp && g.isForOther(m) && g.host.opt.Transport != nil {
		w.leader = g.nodeOf(m.GetTo())
		if w.leader != 0 {
			w.leaderResponse, responses = m, responses[1:]
		}
	}
	w.responses, w.awaited = responses, slices.ContainsFunc(responses, g.isForOther)
	return w
}

func (g *Group) isForOther(m *raftpb.Message) bool { return m.GetTo() != g.replica }

// persist appends entries, a hard state and a snapshot to the WAL, each of which is optional. If w
// is not nil, it is notified after the sync. persist returns false if the group has failed.
func (g *Group) persist(es []*raftpb.Entry, st *wal.HardState, snap *raftpb.Snapshot, w *pendingLogWrite) bool {
	u := wal.GroupUpdate{Group: g.id, State: st}
	if snap != nil && !g.installSnapshot(snap, &u) {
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
	g.writing = w
	g.store.voted = false
	u.Admitted = w.reserved
	u.DeferSync = w.deferSync
	switch {
	case len(es) > 0:
		last := es[len(es)-1]
		w.index, w.term = last.GetIndex(), last.GetTerm()
	case snap != nil:
		w.index, w.term = g.store.base.Index, g.store.base.Term
	}
	return g.check(g.host.opt.Log.Append(&u, w))
}

// hardState returns the current hard state, or nil if its commit index was already written. persist
// writes the result together with any entries that follow a membership change, because a replica
// that stores such entries must also record that the change is committed; see memberchanges.go.
func (g *Group) hardState() *wal.HardState {
	s := g.raft.BasicStatus()
	if s.GetCommit() <= g.store.state.Commit {
		return nil
	}
	return &wal.HardState{Term: s.GetTerm(), Vote: s.GetVote(), Commit: s.GetCommit()}
}

// check reports whether err is nil. If err is not nil, check stops the group.
func (g *Group) check(err error) bool {
	if err != nil {
		g.fail(err)
	}
	return err == nil
}

// markSynced records that a write has reached the disk. If the write failed, it stops the group and
// returns false.
func (g *Group) markSynced(w *pendingLogWrite) bool {
	w.done = true
	if !g.check(w.err) {
		return false
	}
	if g.writing == w {
		g.writing = nil
	}
	if w.index > 0 {
		g.store.markDurable(w.index, w.term)
		// ModeLeader acknowledges proposals now, before they are applied. That is unnecessary in a
		// group with one replica, which applies the entries immediately.
		if g.Settings().Mode == ModeLeader && len(g.conf().nodes) > 1 {
			g.acknowledgeLocal(w.index)
		}
	}
	return true
}

// processReady handles one Ready from Raft and reports whether there was one.
func (g *Group) processReady() bool {
	if !g.raft.HasReady() {
		return false
	}
	rd := g.raft.Ready()
	g.syncRaftState()
	g.recordReadStates(rd.ReadStates)
	old := g.suppressCommitNotices()
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			if !g.handleStorageAppend(m) {
				return true
			}
		case raft.LocalApplyThread:
			if !g.applyNew(m.GetEntries()) {
				return true
			}
			g.deliver(m.GetResponses())
		default:
			if !old || !g.isCommitNotice(m) {
				g.send(m)
			}
		}
	}
	return true
}

// handleStorageAppend writes the contents of a MsgStorageAppend to the WAL. It returns false if the
// group has failed.
func (g *Group) handleStorageAppend(m *raftpb.Message) bool {
	es := m.GetEntries()
	var st *wal.HardState
	if m.Term != nil {
		st = &wal.HardState{Term: m.GetTerm(), Vote: m.GetVote(), Commit: m.GetCommit()}
	}
	// A sole replica writes entries to the WAL before it reports them to Raft (see
	// singlereplica.go). The entries in es are only placeholders for those already in the WAL, so
	// do not write them.
	if len(es) > 0 && g.store.unreported > 0 {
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
	// The message has nothing new to sync, but an earlier write is still in progress. Attach the
	// responses to that write, so that they are delivered only after it is synced.
	case g.writing != nil:
		g.writing.responses = append(g.writing.responses, rs...)
		g.writing.awaited = g.writing.awaited || slices.ContainsFunc(rs, g.isForOther)
	default:
		g.deliver(rs)
	}
	return true
}

// applyNew applies committed entries from Raft, unless applyDirectly has already applied them.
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

// finishWrite handles a synced write. It applies entries that bypassed Raft and delivers the
// write's responses.
func (g *Group) finishWrite(w *pendingLogWrite) {
	if !g.markSynced(w) {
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

// deliver routes the responses of a completed write or apply to the local Raft node or to other
// replicas.
func (g *Group) deliver(ms []*raftpb.Message) {
	for _, m := range ms {
		if m.GetTo() == g.replica {
			_ = g.raft.Step(m) // cannot fail for the local replica
		} else {
			g.send(m)
		}
	}
}
