package replog

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// commitNotice limits the messages that a leader sends only to announce a new commit index.
//
// Raft announces each new commit index immediately with an empty MsgApp, and each follower
// responds. Under a steady stream of proposals these announcements and responses would be half of
// all messages, although the next append or heartbeat carries the same index. So only the first
// announcement of each tick is sent. Followers learn of later commits within two ticks, or somewhat
// later if the group is paced (see pace.go).
type commitNotice struct {
	commit    uint64 // highest commit index seen
	announced bool   // an announcement was sent since the last tick
}

// suppressCommitNotices reports whether messages that only announce the commit index can be dropped
// from the current Ready. It also records the new commit index as announced.
func (g *Group) suppressCommitNotices() bool {
	n, commit := &g.notices, g.commit.Load()
	if !g.leads() || commit <= n.commit {
		return false // the commit index has not advanced, so no message only announces it
	}
	wasAnnounced := n.announced
	n.commit, n.announced = commit, true
	return wasAnnounced && !g.change.running
}

// isCommitNotice reports whether m only announces the commit index. That is the case if m is an
// append without entries and its recipient is replicating normally. If the recipient is not
// replicating normally, Raft uses an empty append to probe where the recipient's log ends.
func (g *Group) isCommitNotice(m *raftpb.Message) (only bool) {
	if m.GetType() != raftpb.MsgApp || len(m.GetEntries()) > 0 {
		return false
	}
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		only = only || id == m.GetTo() && p.State == tracker.StateReplicate && !p.MsgAppFlowPaused
	})
	return only
}
