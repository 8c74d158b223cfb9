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
	return ok && m.Room() <= 0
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

// catchUpAppend is an append of committed entries that a follower has not applied yet.
type catchUpAppend struct {
	last  uint64 // index of the append's last entry
	bytes int64
}

// withoutCongestion removes the appends that would congest a follower. The leader sends them again,
// as if the network had lost them.
//
// A follower that catches up receives entries much faster than they were proposed. The committed
// entries that it has received but not applied yet therefore count against the state machine's room
// too.
func (g *Group) withoutCongestion(messages []receivedMessage) []receivedMessage {
	m, ok := g.machine.(CongestibleMachine)
	if !ok || len(messages) == 0 {
		return messages
	}
	room, isUpToDate := m.Room(), g.appliedIndex >= g.commit.Load()
	g.catchUps = slices.DeleteFunc(g.catchUps, func(a catchUpAppend) bool { return isUpToDate || a.last <= g.appliedIndex })
	for _, a := range g.catchUps {
		room -= a.bytes
	}
	hasEntries := func(r receivedMessage) bool { return r.m.GetType() == raftpb.MsgApp && len(r.m.GetEntries()) > 0 }
	for i, r := range messages {
		last := r.m.GetIndex() + uint64(len(r.m.GetEntries()))
		switch {
		case !hasEntries(r):
		case room <= 0:
			return append(messages[:i:i], slices.DeleteFunc(slices.Clone(messages[i:]), hasEntries)...)
		case last <= r.m.GetCommit():
			g.catchUps, room = append(g.catchUps, catchUpAppend{last, r.size}), room-r.size
		}
	}
	return messages
}
