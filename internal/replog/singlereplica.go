package replog

import (
	"bytes"

	"go.etcd.io/raft/v3/raftpb"
)

// A lone voter.
//
// Where one replica is the whole group there is nothing to agree on: an entry is
// committed once it is on this disk. So the leader of such a group writes its
// proposals by itself, with the next index and its term, and applies them when
// they are on disk. Raft would write the same, at several times the cost.
//
// Raft is told afterwards, of many entries at once. It gets as many empty
// proposals, which it numbers as the log has them already; what it then wants
// written or applied is passed over. It is told of everything before it gets a
// message or a proposal of its own. So it never decides by an old log, and a
// second replica joins without an election.
//
// Nobody else ever sees the empty proposals: a replica that joins is known to
// raft once the change is applied, and by then raft has only what it reads from
// the storage.

// bypassesRaft tells whether the leader may write proposals without raft: there is no
// other replica, none is on its way, and what raft wrote is applied. (Raft counts
// the bytes that it has under way, and would not get them back from blanks.)
func (g *Group) bypassesRaft() bool {
	return g.ready && g.leads() && !g.change.running && len(g.conf().nodes) == 1 && g.store.reported() <= g.appliedIndex
}

// entryAllocation holds an entry together with the values that it points to, so that they take one
// allocation.
type entryAllocation struct {
	raftpb.Entry
	index, term uint64
}

// writeDirectly hands proposals to the log.
func (g *Group) writeDirectly(frames []commandFrame) {
	frames, room := g.admit(frames)
	if len(frames) == 0 {
		return
	}
	es := make([]*raftpb.Entry, len(frames))
	ns := make([]entryAllocation, len(frames))
	for i := range frames {
		n := &ns[i]
		n.index, n.term = g.store.last+1+uint64(i), g.term
		n.Index, n.Term, n.Data = &n.index, &n.term, bytes.Clone(frames[i].data)
		es[i] = &n.Entry
		g.inFlight = append(g.inFlight, pendingCommandFrame{term: g.term, who: frames[i].who, size: len(n.Data)})
		giveBuffer(frames[i].data)
	}
	g.store.unreported += uint64(len(es))
	g.persist(es, nil, nil, &pendingLogWrite{g: g, direct: true, room: room})
}

// applyDirectly applies what was written without raft and is on disk now.
func (g *Group) applyDirectly(last uint64) {
	g.store.appliedEarly = last
	g.commit.Store(last)
	g.apply(g.store.newest(g.appliedIndex+1, last))
}

// catchUpRaft lets raft know of the entries up to last.
func (g *Group) catchUpRaft(last uint64) {
	if last <= g.store.reported() || g.err != nil {
		return
	}
	g.dirty = true
	es := make([]*raftpb.Entry, last-g.store.reported())
	for i := range es {
		es[i] = &blank
	}
	if !g.check(g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: es})) {
		return
	}
	for g.err == nil && g.work() {
	}
}

// blank stands for an entry that is in the log already.
var blank raftpb.Entry

// reported is the last entry that raft knows of.
func (s *raftStorage) reported() uint64 { return s.last - s.unreported }

// worthReporting tells whether raft should hear of what is on disk. The commit
// index and the base follow what raft knows.
func (s *raftStorage) worthReporting() bool {
	return s.unreported > 0 && (s.durable >= s.reported()+worthEntries || s.unwritten >= worthBytes)
}

// newest gives entries that are in memory, both included.
func (s *raftStorage) newest(first, last uint64) []*raftpb.Entry {
	from := s.recentFrom()
	return s.recent[first-from : last+1-from]
}

// blanks gives raft entries that it wants applied and that are.
func (s *raftStorage) blanks(lo, hi uint64) ([]*raftpb.Entry, error) {
	es := make([]*raftpb.Entry, hi-lo)
	ns := make([]entryAllocation, len(es))
	for i := range es {
		n := &ns[i]
		n.index = lo + uint64(i)
		n.Index = &n.index
		es[i] = &n.Entry
	}
	return es, nil
}
