package replog

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// commitNotice is what a leader tells its followers of how far the log is committed.
//
// Raft tells them at once, by messages without entries, and each of them is answered. While one
// proposal follows the other these were half of all messages, and the next entries say the same, as
// do heartbeats. So only the first of a tick goes by itself: what is done now and then is known
// everywhere at once, and all else two ticks later at most, unless paced (pace.go).
type commitNotice struct {
	commit uint64 // the newest
	told   bool   // since the last tick
}

// onlyCommits tells, of what raft wants done now, whether it needs no messages for the sake of the
// commit index alone.
func (g *Group) onlyCommits() bool {
	n, commit := &g.notices, g.commit.Load()
	if !g.leads() || commit <= n.commit {
		return false // whatever is sent has another reason
	}
	told := n.told
	n.commit, n.told = commit, true
	return told && !g.change.running
}

// tellsCommit tells whether a message is for nothing but the commit index: it has no entries, and
// its receiver keeps up. To others raft sends such messages to find out what they have.
func (g *Group) tellsCommit(m *raftpb.Message) (only bool) {
	if m.GetType() != raftpb.MsgApp || len(m.GetEntries()) > 0 {
		return false
	}
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		only = only || id == m.GetTo() && p.State == tracker.StateReplicate && !p.MsgAppFlowPaused
	})
	return only
}
