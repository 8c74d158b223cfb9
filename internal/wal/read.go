package wal

import (
	"errors"
	"io"
	"math"
	"slices"
)

// GroupInfo is what the log holds of a group, as a replica needs it to start.
type GroupInfo struct {
	State HardState
	Base  CompactionPoint
	Last  uint64 // index of the last entry; Base.Index if there is none
	// Snapshot is the index of the newest snapshot; 0 none.
	Snapshot uint64
}

// Groups gives the ids of all groups that exist, sorted.
func (l *Log) Groups() []uint64 {
	var ids []uint64
	for _, g := range l.all() {
		l.mu.Lock()
		if g.app.exists {
			ids = append(ids, g.id)
		}
		l.mu.Unlock()
	}
	slices.Sort(ids)
	return ids
}

// Info tells the state of a group with everything appended so far, on disk or
// not; right after Open it is what is on disk. Error: ErrNoGroup.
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

// Term gives the term of an entry that is on disk, or of the base.
// Error: ErrCompacted, ErrUnavailable, ErrNoGroup.
func (l *Log) Term(id, index uint64) (uint64, error) {
	g := l.lookup(id)
	if g == nil {
		return 0, ErrNoGroup
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.term(index)
}

// Size is about how many bytes the entries from lo on take that are on disk.
func (l *Log) Size(id, lo uint64) (bytes int64) {
	g := l.lookup(id)
	if g == nil {
		return 0
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	d := &g.mu.groupIndex
	for i := d.find(lo); i < len(d.runs); i++ {
		r := &d.runs[i]
		left := r.end() - max(lo, r.first)
		bytes += r.bytes * int64(left) / int64(len(r.offs))
	}
	return bytes
}

// Reader holds the buffers of Read, so that reading allocates nothing once they
// have grown. It is used by one goroutine at a time.
type Reader struct {
	buf     []byte
	used    int // of buf, by the current Read
	entries []Entry
	wants   []recordToRead
}

// recordToRead is a record to be read, and what it must turn out to be.
type recordToRead struct {
	seg   *segment
	off   int64
	end   int64 // where it probably ends
	index uint64
}

const (
	// readAhead is how much is read at once when the entries stand close to
	// each other, readGap how many foreign bytes between two entries are read
	// along rather than skipped.
	readAhead = 256 << 10
	readGap   = 16 << 10
	// readFirst is read beyond the usual length of a group's records.
	readFirst = 4 << 10
)

// Read gives the entries from lo up to, not including, hi that are on disk:
// as many as have about maxBytes of data in all, at least one. Their Data lies
// in r and is good until its next use. Every record's checksum is verified.
// Error: ErrCompacted, ErrUnavailable, ErrNoGroup, CorruptError.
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
	return r.entries, l.distrust(l.fetch(r, id, maxBytes))
}

// locate notes where the entries stand, and pins their segments.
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
	r.wants = r.wants[:0]
	budget := int64(maxBytes)
	for n := d.find(lo); n < len(d.runs) && lo < hi; n++ {
		lo, budget = r.want(&d.runs[n], lo, hi, budget)
		if budget <= 0 {
			break
		}
	}
	if len(r.wants) == 0 {
		return ErrUnavailable
	}
	return nil
}

// want notes where the entries of a run stand, from lo up to, not including, hi,
// as many as have about budget bytes, and pins its segment. next is where to go on.
func (r *Reader) want(s *entryRun, lo, hi uint64, budget int64) (next uint64, left int64) {
	for ; lo < min(hi, s.end()); lo++ {
		likely, safe := s.length(lo)
		if budget -= likely - recordHeader; budget < 0 && len(r.wants) > 0 {
			break // it would be read for nothing
		}
		s.seg.refs.Add(1)
		off := s.offset(lo)
		r.wants = append(r.wants, recordToRead{seg: s.seg, off: off, end: off + safe, index: lo})
	}
	return lo, budget
}

// length guesses how long the record of an entry is, which the index does not say, and how much is
// to be read to have all of it as a rule. It ends before the next one of the group. Where little
// else is in the log it ends there; otherwise it is most likely as long as the others.
func (r *entryRun) length(index uint64) (likely, safe int64) {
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
	for _, w := range r.wants {
		w.seg.refs.Add(-1)
	}
	r.wants = r.wants[:0]
}

// fetch reads the wanted records, neighbours with one call.
func (l *Log) fetch(r *Reader, id uint64, maxBytes int) error {
	total := 0
	r.used = 0
	for i := 0; i < len(r.wants); {
		first := &r.wants[i]
		j := i + 1
		for j < len(r.wants) && r.wants[j].seg == first.seg &&
			r.wants[j].off > r.wants[j-1].off && r.wants[j].off-r.wants[j-1].end <= readGap &&
			r.wants[j].end-first.off <= readAhead {
			j++
		}
		b, err := r.read(first.seg, first.off, r.wants[j-1].end)
		if err != nil {
			return err
		}
		for _, w := range r.wants[i:j] {
			e, err := l.entryAt(r, w, b[w.off-first.off:], id)
			if err != nil {
				return err
			}
			if total += len(e.Data); total > maxBytes && len(r.entries) > 0 {
				return nil
			}
			r.entries = append(r.entries, e)
		}
		i = j
	}
	return nil
}

// read reads part of a segment into the reader's buffer, behind what was read
// before; a buffer that is too small is left to those who have parts of it.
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

// entryAt decodes the entry at the front of b; one that reaches beyond b is read
// again.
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
	if f == sound && (!rec.isEntry() || rec.group != id || rec.index != w.index) {
		f = "another record stands where the entry was written"
	}
	if f != sound {
		return Entry{}, w.seg.corrupt(w.off, string(f))
	}
	return Entry{Index: rec.index, Term: rec.term, Tag: rec.tag, Data: rec.payload}, nil
}

// Snapshot reads the newest snapshot of a group. Error: ErrNoSnapshot,
// ErrNoGroup, CorruptError.
func (l *Log) Snapshot(id uint64) (Snapshot, error) { return l.ReadSnapshot(new(Reader), id) }

// ReadSnapshot is Snapshot for who keeps nothing of it: the data may lie in r, and is good until
// its next use.
func (l *Log) ReadSnapshot(r *Reader, id uint64) (Snapshot, error) {
	return l.snapshot(r, id, math.MaxInt)
}

// SnapshotStart reads the same, and of its data only the first part: a quarter of a
// segment, a megabyte at most.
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
	defer s.unpin() // all of it
	if parts < len(s.parts) {
		s.parts = s.parts[:parts]
	}
	data, err := r.readSnapshot(l.salt, id, s)
	return Snapshot{Index: s.index, Data: data}, l.distrust(err)
}

// pinSnapshot gives the newest snapshot and keeps its segments in place.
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
		if f == sound && (rec.kind != kindChunk || rec.group != id || rec.index != s.index || rec.term != uint64(i)) {
			f = "another record stands where the snapshot was written"
		}
		if f != sound {
			return nil, p.seg.corrupt(p.off, string(f))
		}
		if len(s.parts) == 1 {
			return rec.payload, nil
		}
		data = append(slices.Grow(data, int(s.size)-len(data)), rec.payload...)
	}
	return data, nil
}
