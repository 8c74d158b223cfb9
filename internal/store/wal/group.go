package wal

import (
	"encoding/binary"
	"slices"
	"sync"
)

// groupLog holds the state of one Raft group and the locations of its entries.
type groupLog struct {
	id uint64

	// app is the state after all appends so far, including unsynced ones. It is guarded by Log.mu.
	app groupAppendState

	// mu guards the index of the data on disk. Readers hold it during lookups, and the writer holds
	// it while publishing a batch.
	mu struct {
		sync.RWMutex
		groupIndex
	}
}

// groupAppendState is the state of a Raft group after all appends so far, including unsynced ones.
// stateSeg, baseSeg and horizonSeg point to the segments that hold the group's newest hard state,
// compaction point and horizon records. Before the reclaimer frees a segment, it uses these fields
// to find out which records it must append again.
type groupAppendState struct {
	exists      bool
	last        uint64
	snap        uint64 // index of the newest snapshot
	base        CompactionPoint
	state       HardState
	horizon     staleSegmentHorizon // identifies the cold segments whose entries are obsolete
	snapHorizon staleSegmentHorizon // identifies the cold segments whose snapshots are obsolete
	version     uint64              // incremented whenever the entries change
	stateSeg    *segment
	baseSeg     *segment
	horizonSeg  *segment
	// dirty means that the group is in Log.mu.dirty. dirtyState and dirtyBase mean that the hard
	// state or base must be included in the next write.
	dirty, dirtyState, dirtyBase bool
}

// staleSegmentHorizon identifies the cold segments that may hold obsolete data of a Raft group,
// that is, data written before the group's last reset or removal. Segments are identified by an
// upper limit on their epoch.
//
// There are two kinds of cold segment, each with its own limit. The field hot is the limit for
// segments that were converted from hot to cold in place. The field cold is the limit for segments
// that the reclaimer created to hold copies of live data. One limit is not enough, because those
// copies are not made in log order.
type staleSegmentHorizon struct{ hot, cold uint64 }

func (h staleSegmentHorizon) append(b []byte) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, h.hot), h.cold)
}

func decodeHorizon(b []byte) staleSegmentHorizon {
	return staleSegmentHorizon{hot: binary.LittleEndian.Uint64(b), cold: binary.LittleEndian.Uint64(b[8:])}
}

func (h staleSegmentHorizon) hides(s *segment) bool {
	if s.copies {
		return s.epoch <= h.cold
	}
	return s.epoch < h.hot
}

// groupIndex is the in-memory index of a Raft group's data on disk. It locates every entry from
// base.Index+1 to the last entry, in index order.
type groupIndex struct {
	exists  bool
	commit  uint64 // commit index of the newest hard state on disk
	horizon staleSegmentHorizon
	base    CompactionPoint
	runs    []entryRun
	snap    snapshotLocation
	partial snapshotLocation // chunks of a snapshot whose final record has not been seen yet
	carried []entryRun       // entries found in kindCarry records; used only during recovery
}

// snapshotLocation is the location of a snapshot's records.
type snapshotLocation struct {
	index uint64
	size  uint64
	parts []recordLocation
	end   *segment // segment with the record that completes the snapshot
}

// usesSegment reports whether any record of the snapshot is in seg.
func (s *snapshotLocation) usesSegment(seg *segment) bool {
	return s.end == seg || slices.ContainsFunc(s.parts, func(p recordLocation) bool { return p.seg == seg })
}

// entryRun is a range of consecutive entries of one group that are stored in one segment. It takes
// 4 bytes of memory per entry.
type entryRun struct {
	seg         *segment
	first       uint64
	term        uint64 // term of the first entry
	termChanges []termStart
	offs        []uint32 // offset of each entry's record, in units of align
	bytes       int64    // total size of the records; approximate after cutHead or cutTail
}

// termStart records the index at which a new term begins.
type termStart struct{ index, term uint64 }

func (r *entryRun) end() uint64 { return r.first + uint64(len(r.offs)) }

func (r *entryRun) offset(i uint64) int64 { return int64(r.offs[i-r.first]) * align }

func (r *entryRun) termAt(i uint64) uint64 {
	t := r.term
	for _, l := range r.termChanges {
		if l.index > i {
			break
		}
		t = l.term
	}
	return t
}

// cutTail drops the entries from index i on.
func (r *entryRun) cutTail(i uint64) {
	n := int(i - r.first)
	r.bytes = r.bytes * int64(n) / int64(max(1, len(r.offs)))
	r.offs = r.offs[:n]
	for len(r.termChanges) > 0 && r.termChanges[len(r.termChanges)-1].index >= i {
		r.termChanges = r.termChanges[:len(r.termChanges)-1]
	}
}

// cutHead drops the entries before index i, which is within the run.
func (r *entryRun) cutHead(i uint64) {
	n := int(i - r.first)
	r.term = r.termAt(i)
	for len(r.termChanges) > 0 && r.termChanges[0].index <= i {
		r.termChanges = r.termChanges[1:]
	}
	r.bytes -= r.bytes * int64(n) / int64(max(1, len(r.offs)))
	r.offs = r.offs[n:]
	r.first = i
}

// find returns the position in runs of the entryRun that contains index i, or len(runs) if the
// entry is not indexed.
func (g *groupIndex) find(i uint64) int {
	n, found := slices.BinarySearchFunc(g.runs, i, func(r entryRun, i uint64) int {
		switch {
		case r.end() <= i:
			return -1
		case r.first > i:
			return 1
		}
		return 0
	})
	if !found {
		return len(g.runs)
	}
	return n
}

func (g *groupIndex) last() uint64 {
	if n := len(g.runs); n > 0 {
		return g.runs[n-1].end() - 1
	}
	return g.base.Index
}

// add appends entries that all have the same term and are stored in seg. index is the log index of
// the first one. They replace any existing entries of the group at that index or later. add returns
// the segments that hold the replaced entries.
func (g *groupIndex) add(seg *segment, index, term uint64, offs []uint32, bytes int64) (stale []*segment) {
	g.exists = true
	stale = g.cut(index)
	g.runs = appendEntries(g.runs, seg, index, term, offs, bytes)
	return stale
}

// appendEntries adds entries to the slice runs. If the new entries directly follow the last
// entryRun and are in the same segment, it extends that entryRun. Otherwise it starts a new one.
func appendEntries(runs []entryRun, seg *segment, index, term uint64, offs []uint32, bytes int64) []entryRun {
	if n := len(runs); n > 0 {
		if r := &runs[n-1]; r.seg == seg && r.end() == index {
			if r.termAt(index-1) != term {
				r.termChanges = append(r.termChanges, termStart{index, term})
			}
			r.offs = append(r.offs, offs...)
			r.bytes += bytes
			return runs
		}
	}
	return append(runs, entryRun{seg: seg, first: index, term: term, offs: slices.Clone(offs), bytes: bytes})
}

// cut drops the entries from index i on.
func (g *groupIndex) cut(i uint64) (stale []*segment) {
	for n := len(g.carried); n > 0 && g.carried[n-1].end() > i; n-- {
		r := &g.carried[n-1]
		stale = append(stale, r.seg)
		if r.first < i {
			r.cutTail(i)
			break
		}
		g.carried = g.carried[:n-1]
	}
	for n := len(g.runs); n > 0 && g.runs[n-1].end() > i; n-- {
		r := &g.runs[n-1]
		stale = append(stale, r.seg)
		if r.first < i {
			r.cutTail(i)
			break
		}
		g.runs = g.runs[:n-1]
	}
	return stale
}

// setBase drops the entries up to b.Index, or all of them if b.Reset.
func (g *groupIndex) setBase(b CompactionPoint) (stale []*segment) {
	g.exists = true
	if b.Reset {
		stale = g.cut(0)
		g.base = CompactionPoint{Index: b.Index, Term: b.Term}
		return stale
	}
	if b.Index < g.base.Index {
		return nil
	}
	g.base = CompactionPoint{Index: b.Index, Term: b.Term}
	g.trim()
	return nil
}

// relocate updates the index after entries have been copied. The given runs hold the entries' new
// locations, and must be in index order. Entries that are no longer in the index are not added
// back.
func (g *groupIndex) relocate(to []entryRun) {
	var runs []entryRun
	for _, r := range g.runs {
		for _, n := range to {
			if n.end() <= r.first || n.first >= r.end() {
				continue
			}
			if n.first > r.first {
				runs = append(runs, r.slice(r.first, n.first))
			}
			from, end := max(n.first, r.first), min(n.end(), r.end())
			runs = append(runs, n.slice(from, end))
			r = r.slice(end, r.end())
		}
		if len(r.offs) > 0 {
			runs = append(runs, r)
		}
	}
	g.runs = runs
}

// slice returns a copy of the run restricted to the indexes [lo, hi).
func (r entryRun) slice(lo, hi uint64) entryRun {
	r.termChanges = slices.Clone(r.termChanges)
	if hi < r.end() {
		r.cutTail(hi)
	}
	if lo > r.first {
		r.cutHead(lo)
	}
	r.offs = slices.Clone(r.offs)
	return r
}

// trim drops all entries up to the base.
func (g *groupIndex) trim() {
	n := 0
	for n < len(g.runs) && g.runs[n].end() <= g.base.Index+1 {
		n++
	}
	if n > 0 {
		g.runs = slices.Delete(g.runs, 0, n)
	}
	if len(g.runs) > 0 && g.runs[0].first <= g.base.Index {
		g.runs[0].cutHead(g.base.Index + 1)
	}
}

// addChunk records the location of a snapshot chunk. Chunks must be added in order.
func (g *groupIndex) addChunk(index uint64, part int, p recordLocation) {
	if part == 0 || g.partial.index != index {
		g.partial = snapshotLocation{index: index}
	}
	if part == len(g.partial.parts) {
		g.partial.parts = append(g.partial.parts, p)
		g.partial.size += uint64(p.len)
	}
}

// endSnapshot installs the chunks added so far as the group's snapshot, provided that they are
// complete and not older than the current snapshot. ok is false if a chunk is missing.
func (g *groupIndex) endSnapshot(seg *segment, index uint64, parts int, size uint64) (ok bool) {
	p := g.partial
	p.end = seg
	g.partial = snapshotLocation{}
	if p.index != index || len(p.parts) != parts || p.size != size {
		return false
	}
	g.exists = true
	if index >= g.snap.index {
		g.snap = p
	}
	return true
}

// term returns the term of entry i, or the term of the base if i is the base index.
func (g *groupIndex) term(i uint64) (uint64, error) {
	switch {
	case !g.exists:
		return 0, ErrNoGroup
	case i == g.base.Index:
		return g.base.Term, nil
	case i < g.base.Index:
		return 0, ErrCompacted
	}
	n := g.find(i)
	if n == len(g.runs) {
		return 0, ErrUnavailable
	}
	return g.runs[n].termAt(i), nil
}
