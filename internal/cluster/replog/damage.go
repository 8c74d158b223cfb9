package replog

import "go.etcd.io/raft/v3/raftpb"

// ForceCompaction makes the replica take a snapshot and discard the entries that its state machine
// no longer needs, however few they are. Damaged records among the discarded entries then need no
// repair from another replica. ForceCompaction does not block.
func (g *Group) ForceCompaction() {
	g.control(func() {
		g.catchUpRaft(g.store.last) // only entries that Raft knows can be discarded
		g.snap.due = true
		g.store.uncompactedBytes = max(g.store.uncompactedBytes, lazyWriteBytes)
	})
}

// AwaitTurn blocks until a worker has fully processed all earlier calls on the group, or until the
// group has stopped. A turn is one run of the group by a worker; see scheduler.go.
func (g *Group) AwaitTurn() {
	for range 2 { // the first call can return in the middle of that turn
		_, _ = runOnWorker(g, func() struct{} { return struct{}{} })
	}
}

// AdvancePast makes a leader append an empty entry, unless its log already extends beyond index. It
// does not block, and does nothing on a follower.
//
// This lets a replica of an idle group replace a damaged snapshot. The WAL stores only one snapshot
// per index, so the replacement needs a new index.
func (g *Group) AdvancePast(index uint64) {
	g.control(func() {
		if g.leads() && g.store.last <= index {
			g.catchUpRaft(g.store.last)
			// Ignore the error. Raft drops the proposal during a leadership transfer, and the
			// caller of AdvancePast then retries.
			_ = g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: []*raftpb.Entry{{}}})
			// Process Raft's output now, so that the empty entry is appended at once. A leader that
			// is the only replica writes proposals without Raft (see singlereplica.go), and could
			// otherwise assign the empty entry's index to a proposal.
			for g.err == nil && g.processReady() {
			}
		}
	})
}
