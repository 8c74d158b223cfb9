package replog

import (
	"bytes"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// Single-replica fast path.
//
// A group with one replica needs no consensus: an entry is committed once it is on the local disk.
// So its leader writes proposals directly to the WAL, with the next index and the current term, and
// applies them after the sync. Raft would write the same entries at several times the cost.
//
// Raft is informed of these entries afterwards, in batches. For each entry, the group proposes an
// empty placeholder, to which Raft assigns the same index as the real entry. The group ignores
// Raft's requests to write and apply the placeholders. Raft is always brought up to date before it
// receives a message or a real proposal, so it never acts on a stale log, and a second replica can
// join without an election.
//
// Placeholders never reach another replica. Raft starts replicating to a new member only after the
// membership change is applied, and by then it reads the real entries from storage.

// bypassesRaft reports whether the leader may write proposals without Raft. The leader may do so if
// it is the only replica, no membership change is in progress, and all entries proposed through
// Raft are applied. The last condition protects Raft's count of uncommitted bytes. Raft adds an
// entry's size to the count when the entry is proposed, and subtracts the size when the entry is
// applied. If Raft applied an empty placeholder instead of the real entry, the real entry's size
// would never be subtracted.
func (g *Group) bypassesRaft() bool {
	return g.ready && g.leads() && !g.change.running && len(g.conf().nodes) == 1 && g.store.reported() <= g.appliedIndex
}

// entryAllocation holds a Raft entry together with the values that its Index and Term fields point
// to, so that all three take one allocation.
type entryAllocation struct {
	raftpb.Entry
	index, term uint64
}

// writeDirectly appends frames to the WAL without passing them through Raft.
func (g *Group) writeDirectly(frames []commandFrame) {
	frames, room := g.admit(frames)
	if len(frames) == 0 {
		return
	}
	var one [1]*raftpb.Entry // avoids an allocation in the usual case
	es := one[:0]
	ns := make([]entryAllocation, len(frames))
	for i := range frames {
		n := &ns[i]
		n.index, n.term = g.store.last+1+uint64(i), g.term
		n.Index, n.Term, n.Data = &n.index, &n.term, frames[i].data
		if g.borrows {
			g.store.reusable = append(g.store.reusable, &n.Entry)
		} else {
			n.Data = bytes.Clone(n.Data)
			putBuffer(frames[i].data)
		}
		es = append(es, &n.Entry)
		g.inFlight = append(g.inFlight, pendingCommandFrame{term: g.term, proposers: frames[i].proposers, size: len(n.Data)})
	}
	g.store.unreported += uint64(len(es))
	g.persist(es, nil, nil, &pendingLogWrite{g: g, direct: true, deferSync: g.mayDeferSync(frames), reserved: room})
}

// mayDeferSync reports whether frames may be applied and acknowledged before they are synced.
func (g *Group) mayDeferSync(frames []commandFrame) bool {
	if always := g.host.opt.DeferSyncs; always != nil && always(g.id) {
		return true
	}
	return !slices.ContainsFunc(frames, func(f commandFrame) bool { return f.deferring < len(f.proposers) })
}

// applyDirectly applies the entries up to the given index. They were written by writeDirectly and
// are now on disk.
func (g *Group) applyDirectly(last uint64) {
	g.store.appliedEarly = last
	g.commit.Store(last)
	g.apply(g.store.newest(g.appliedIndex+1, last))
}

// catchUpRaft informs Raft of the entries that writeDirectly has written, up to the given index. It
// proposes one empty placeholder for each entry.
func (g *Group) catchUpRaft(last uint64) {
	if last <= g.store.reported() || g.err != nil {
		return
	}
	g.dirty = true
	es := make([]*raftpb.Entry, last-g.store.reported())
	for i := range es {
		es[i] = &placeholderEntry
	}
	if !g.check(g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: es})) {
		return
	}
	for g.err == nil && g.processReady() {
	}
}

// placeholderEntry is proposed to Raft in place of an entry that is already in the log.
var placeholderEntry raftpb.Entry

// reported returns the index of the last entry that Raft is aware of.
func (s *raftStorage) reported() uint64 { return s.last - s.unreported }

// worthReporting reports whether writeDirectly has written enough entries to justify a call to
// catchUpRaft. Until that call, the stored commit index cannot advance and the log cannot be
// compacted.
func (s *raftStorage) worthReporting() bool {
	return s.unreported > 0 && (s.durable >= s.reported()+lazyWriteEntries || s.unwritten >= lazyWriteBytes)
}

// newest returns the entries from first to last inclusive, which must be in memory.
func (s *raftStorage) newest(first, last uint64) []*raftpb.Entry {
	from := s.recentFrom()
	return s.recent[first-from : last+1-from]
}

// placeholders returns empty entries for the range [lo, hi), for Raft to apply in place of entries
// that applyDirectly has already applied.
func (s *raftStorage) placeholders(lo, hi uint64) ([]*raftpb.Entry, error) {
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
