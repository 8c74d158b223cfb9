package replog

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// congestionPause is the time after which a leader checks its CongestibleMachine again.
const congestionPause = 5 * time.Millisecond

func (g *Group) isCongested() bool {
	m, ok := g.machine.(CongestibleMachine)
	return ok && m.IsCongested()
}

// holdsProposals reports whether a leader leaves its proposals in the inbox because of congestion.
// If so, it schedules another turn. It must be called with g.mu held, and not during a turn.
func (g *Group) holdsProposals() bool {
	if len(g.mu.in.frames) == 0 || g.state != raft.StateLeader || g.err != nil || !g.isCongested() {
		return false
	}
	if !g.awaitsRelief {
		g.awaitsRelief = true
		time.AfterFunc(congestionPause, func() { g.control(func() { g.awaitsRelief = false }) })
	}
	return true
}

// withoutCongestion removes the appends that a congested follower cannot take. The leader sends
// them again, as if the network had lost them.
func (g *Group) withoutCongestion(messages []receivedMessage) []receivedMessage {
	if len(messages) == 0 || !g.isCongested() {
		return messages
	}
	return slices.DeleteFunc(slices.Clone(messages), func(r receivedMessage) bool {
		return r.m.GetType() == raftpb.MsgApp && len(r.m.GetEntries()) > 0
	})
}
