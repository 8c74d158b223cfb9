package wal

import (
	"errors"
	"io"
	"math"
	"slices"
)

// GroupInfo is the stored state of a Raft group that a replica needs in order to start.
type GroupInfo struct {
	State HardState
	Base  CompactionPoint
	Last  uint64 // index of the last entry; Base.Index if there are no entries
	// Snapshot is the index of the newest snapshot, or 0 if the group has no snapshot.
	Snapshot uint64
}

// Groups returns the IDs of all Raft groups in the log, sorted.
func (l *Log) Groups() []uint64 {
	var ids []uint64
	for _, g := range l.allGroups() {
		l.mu.Lock()
		if g.app.exists {
			ids = append(ids, g.id)
		}
		l.mu.Unlock()
	}
	slices.Sort(ids)
	return ids
}

// Info returns the state of a group after all appends so far, including unsynced ones. Directly
// after Open, this is the state on disk. It returns ErrNoGroup if the group does not exist.
func (l *Log) Info(id uint64) (GroupInfo, error) {
	g := l.lookup(id)
	if g == nil {
		return GroupInfo{}, ErrNoGroup
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !g.app.exists {
		return GroupInfo{}, ErrNoGroup
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	return GroupInfo{State: g.app.state, Base: g.app.base, Last: g.app.last, Snapshot: g.mu.snap.index}, nil
}

// Term returns the term of a Raft group's entry on disk, or of its compaction point. It returns
// ErrCompacted, ErrUnavailable or ErrNoGroup if there is no such entry.
func (l *Log) Term(id, index uint64) (uint64, error) {
	g := l.lookup(id)
	if g == nil {
		return 0, ErrNoGroup
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.term(index)
}

// Size returns the approximate on-disk size of a group's entries from index lo on, in bytes.
func (l *Log) Size(id, lo uint64) (bytes int64) { return l.SizeBetween(id, lo, math.MaxUint64) }

// SizeBetween is like Size for the entries in the range [lo, hi).
func (l *Log) SizeBetween(id, lo, hi uint64) (bytes int64) {
	g := l.lookup(id)
	if g == nil {
		return 0
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.size(lo, hi)
}

func (g *groupIndex) size(lo, hi uint64) (bytes int64) {
	for i := g.find(max(lo, g.base.Index+1)); lo < hi && i < len(g.runs) && g.runs[i].first < hi; i++ {
		r := &g.runs[i]
		n := min(hi, r.end()) - max(lo, r.first)
		bytes += r.bytes * int64(n) / int64(len(r.offs))
	}
	return bytes
}

// Reader holds the buffers for Read, so that reads do not allocate once the buffers have grown. It
// is not safe for concurrent use.
type Reader struct {
	buf     []byte
	used    int // bytes of buf used by the current Read
	entries []Entry
	planned []recordToRead
}

// recordToRead is the location and expected index of a record to be read.
type recordToRead struct {
	seg   *segment
	off   int64
	end   int64 // estimated end offset
	index uint64
}

const (
	// readAhead is the maximum size of one read that covers several nearby entries. readGap is the
	// largest gap between two entries that one read may span. Entries that are farther apart are
	// read separately.
	readAhead = 256 << 10
	readGap   = 16 << 10
	// readFirst is the margin, in bytes, added to a group's average record size when a record's
	// size is unknown.
	readFirst = 4 << 10
)

// Read returns the group's on-disk entries in the range [lo, hi). It returns at least one entry,
// and stops at about maxBytes of data. Entry.Data aliases the buffer of r and is valid until r is
// used again. Read verifies the checksum of every record. The possible errors are ErrCompacted,
// ErrUnavailable, ErrNoGroup and CorruptError.
func (l *Log) Read(r *Reader, id, lo, hi uint64, maxBytes int) ([]Entry, error) {
	g := l.lookup(id)
	if g == nil {
		return nil, ErrNoGroup
	}
	r.entries = r.entries[:0]
	if hi <= lo {
		return nil, nil
	}
	if err := g.locate(r, lo, hi, maxBytes); err != nil {
		return nil, err
	}
	defer r.release()
	return r.entries, l.handleReadError(l.fetch(r, id, maxBytes))
}

// locate records the locations of the requested entries in r, and pins their segments.
func (g *groupLog) locate(r *Reader, lo, hi uint64, maxBytes int) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	d := &g.mu.groupIndex
	switch {
	case !d.exists:
		return ErrNoGroup
	case lo <= d.base.Index:
		return ErrCompacted
	}
	r.planned = r.planned[:0]
	budget := int64(maxBytes)
	for n := d.find(lo); n < len(d.runs) && lo < hi; n++ {
		lo, budget = r.planReads(&d.runs[n], lo, hi, budget)
		if budget <= 0 {
			break
		}
	}
	if len(r.planned) == 0 {
		return ErrUnavailable
	}
	return nil
}

// planReads adds the locations of the entries of s in [lo, hi) to r.planned. The parameter budget
// is the approximate number of bytes after which it stops. planReads pins the entries' segment, so
// that the segment is not reused. It returns the next index to read and the remaining budget.
func (r *Reader) planReads(s *entryRun, lo, hi uint64, budget int64) (next uint64, left int64) {
	for ; lo < min(hi, s.end()); lo++ {
		likely, safe := s.estimateLength(lo)
		budget -= likely - recordHeader
		if budget < 0 && len(r.planned) > 0 {
			break // the entry would exceed the budget and be discarded
		}
		s.seg.refs.Add(1)
		off := s.offset(lo)
		r.planned = append(r.planned, recordToRead{seg: s.seg, off: off, end: off + safe, index: lo})
	}
	return lo, budget
}

// estimateLength returns the likely size of an entry's record, and a read size that usually covers
// the whole record. Both are estimates, because the index stores only offsets.
//
// If there is little other data between the entries of the run, the likely size is the distance to
// the group's next record. Otherwise it is the run's average record size, but at most that
// distance.
func (r *entryRun) estimateLength(index uint64) (likely, safe int64) {
	likely = r.bytes / int64(len(r.offs))
	safe = likely + likely/4 + readFirst
	if index+1 == r.end() {
		return likely, safe
	}
	gap, span := r.offset(index+1)-r.offset(index), r.offset(r.end()-1)-r.offset(r.first)
	switch {
	case gap <= 0:
		return likely, safe
	case gap <= span && span <= r.bytes+r.bytes/4:
		return gap, gap
	}
	return min(likely, gap), min(safe, gap)
}

func (r *Reader) release() {
	for _, w := range r.planned {
		w.seg.refs.Add(-1)
	}
	r.planned = r.planned[:0]
}

// fetch reads the planned records, and combines nearby records into one read.
func (l *Log) fetch(r *Reader, id uint64, maxBytes int) error {
	total := 0
	r.used = 0
	for i := 0; i < len(r.planned); {
		first := &r.planned[i]
		j := i + 1
		for j < len(r.planned) && r.planned[j].seg == first.seg &&
			r.planned[j].off > r.planned[j-1].off && r.planned[j].off-r.planned[j-1].end <= readGap &&
			r.planned[j].end-first.off <= readAhead {
			j++
		}
		b, err := r.read(first.seg, first.off, r.planned[j-1].end)
		if err != nil {
			return err
		}
		for _, w := range r.planned[i:j] {
			e, err := l.entryAt(r, w, b[w.off-first.off:], id)
			if err != nil {
				return err
			}
			total += len(e.Data)
			if total > maxBytes && len(r.entries) > 0 {
				return nil
			}
			r.entries = append(r.entries, e)
		}
		i = j
	}
	return nil
}

// read reads a range of a segment into the unused part of the buffer. If the buffer is too small,
// read allocates a new one, so slices returned earlier remain valid.
func (r *Reader) read(s *segment, from, to int64) ([]byte, error) {
	n := int(min(to, s.size) - from)
	if len(r.buf)-r.used < n {
		r.buf = make([]byte, max(n, 2*len(r.buf), 4*readFirst))
		r.used = 0
	}
	b := r.buf[r.used : r.used+n]
	r.used += n
	if m, err := s.file.ReadAt(b, from); err != nil && (!errors.Is(err, io.EOF) || m < n) {
		return nil, s.unreadable(from, err)
	}
	return b, nil
}

// entryAt decodes the entry at the start of b. If the record extends past b, it is read again in
// full.
func (l *Log) entryAt(r *Reader, w recordToRead, b []byte, id uint64) (Entry, error) {
	rec, _, f := decodeRecord(b, l.salt, w.seg.epoch32())
	if f == faultShort && len(b) >= recordHeader {
		n := min(int64(padded(l.opt.MaxEntry)), recordHeader+int64(leUint32(b[4:])))
		whole, err := r.read(w.seg, w.off, w.off+n)
		if err != nil {
			return Entry{}, err
		}
		rec, _, f = decodeRecord(whole, l.salt, w.seg.epoch32())
	}
	if f == decodeOK && (!rec.isEntry() || rec.group != id || rec.index != w.index) {
		f = "found a different record at the entry's location"
	}
	if f != decodeOK {
		return Entry{}, w.seg.corrupt(w.off, string(f))
	}
	return Entry{Index: rec.index, Term: rec.term, Tag: rec.tag, Data: rec.payload}, nil
}

// Snapshot reads the newest snapshot of a group. The possible errors are ErrNoSnapshot, ErrNoGroup
// and CorruptError.
func (l *Log) Snapshot(id uint64) (Snapshot, error) { return l.ReadSnapshot(new(Reader), id) }

// ReadSnapshot is like Snapshot, but the data may alias the buffer of r and is valid only until r
// is used again.
func (l *Log) ReadSnapshot(r *Reader, id uint64) (Snapshot, error) {
	return l.snapshot(r, id, math.MaxInt)
}

// SnapshotStart is like ReadSnapshot, but reads only the first chunk of the data. A chunk is at
// most 1 MiB or a quarter of a segment, whichever is smaller.
func (l *Log) SnapshotStart(r *Reader, id uint64) (Snapshot, error) { return l.snapshot(r, id, 1) }

func (l *Log) snapshot(r *Reader, id uint64, parts int) (Snapshot, error) {
	g := l.lookup(id)
	if g == nil {
		return Snapshot{}, ErrNoGroup
	}
	s, pinned := g.pinSnapshot()
	if !pinned {
		return Snapshot{}, ErrNoSnapshot
	}
	defer s.unpin() // unpins all chunks, even if the list is shortened below
	if parts < len(s.parts) {
		s.parts = s.parts[:parts]
	}
	data, err := r.readSnapshot(l.salt, id, s)
	return Snapshot{Index: s.index, Data: data}, l.handleReadError(err)
}

// pinSnapshot returns the location of the newest snapshot and pins its segments, so that they are
// not reused.
func (g *groupLog) pinSnapshot() (s snapshotLocation, ok bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s = g.mu.snap
	for _, p := range s.parts {
		p.seg.refs.Add(1)
	}
	return s, len(s.parts) > 0
}

func (s snapshotLocation) unpin() {
	for _, p := range s.parts {
		p.seg.refs.Add(-1)
	}
}

func (r *Reader) readSnapshot(salt uint32, id uint64, s snapshotLocation) ([]byte, error) {
	var data []byte
	for i, p := range s.parts {
		r.used = 0
		b, err := r.read(p.seg, p.off, p.off+int64(padded(p.len)))
		if err != nil {
			return nil, err
		}
		rec, _, f := decodeRecord(b, salt, p.seg.epoch32())
		if f == decodeOK && (rec.kind != kindChunk || rec.group != id || rec.index != s.index || rec.term != uint64(i)) {
			f = "found a different record at the snapshot's location"
		}
		if f != decodeOK {
			return nil, p.seg.corrupt(p.off, string(f))
		}
		if len(s.parts) == 1 {
			return rec.payload, nil
		}
		data = append(slices.Grow(data, int(s.size)-len(data)), rec.payload...)
	}
	return data, nil
}
