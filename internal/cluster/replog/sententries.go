package replog

import (
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
)

// A follower receives an entry before anything that the leader sends after its commit. A state
// machine can therefore refer to a command instead of sending it again. An index and a term
// identify an entry, whether or not the follower has stored it yet.

// sentEntries records the last entry that a leader has sent to each of a few nodes.
type sentEntries [4]struct{ node, index atomic.Uint64 }

// note records m, which is being sent to a node. Only the group's worker calls it.
func (s *sentEntries) note(node uint64, m *raftpb.Message) {
	entries := m.GetEntries()
	if m.GetType() != raftpb.MsgApp || len(entries) == 0 {
		return
	}
	slot := &s[0]
	for i := range s {
		if s[i].node.Load() == node {
			slot = &s[i]
			break
		} else if s[i].index.Load() < slot.index.Load() {
			slot = &s[i]
		}
	}
	slot.node.Store(node)
	slot.index.Store(entries[len(entries)-1].GetIndex())
}

// HasSent reports whether this replica has sent the entries up to index to a node. That is only a
// hint, because messages can be lost.
func (g *Group) HasSent(node, index uint64) bool {
	for i := range g.sent {
		if s := &g.sent[i]; s.node.Load() == node {
			return s.index.Load() >= index
		}
	}
	return false
}

// reportReceived passes the entries of m that are from its own term to GroupConfig.Received.
func (g *Group) reportReceived(m *raftpb.Message) {
	if g.received == nil || m.GetType() != raftpb.MsgApp {
		return
	}
	for _, e := range m.GetEntries() {
		if e.GetTerm() == m.GetTerm() && e.GetType() == raftpb.EntryNormal {
			// Apply reports a malformed entry.
			commands, _ := appendCommands(make([]Command, 0, 8), e.GetData())
			g.received(Entry{Index: e.GetIndex(), Term: e.GetTerm(), Commands: commands})
		}
	}
}
