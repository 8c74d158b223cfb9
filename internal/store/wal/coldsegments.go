package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
)

// coldWriteSize is the number of bytes buffered before a write to a cold segment.
const coldWriteSize = 1 << 20

// coldSegmentWriter writes records into cold segments. Only the reclaimer uses it.
type coldSegmentWriter struct {
	l    *Log
	seg  *segment // the open cold segment
	buf  []byte   // unwritten records; they belong in seg at offset seg.off - len(buf)
	from Reader
	// horizon is the Raft group's on-disk staleSegmentHorizon at the start of the copy. If the
	// group's horizon differs later, the group was reset or removed in the meantime.
	horizon staleSegmentHorizon
}

// errGroupReset aborts the copy of a group that was reset or removed during the copy.
var errGroupReset = errors.New("wal: the Raft group was reset or removed while its entries were being copied")

// relocatedEntries holds the new locations of a Raft group's entries and snapshot after they were
// copied to cold segments.
type relocatedEntries struct {
	g    *groupLog
	runs []entryRun
	snap snapshotLocation
}

// copyToCold copies the live data of segment s to cold segments, syncs the copies, and updates the
// index to refer to the copies. hs lists the Raft groups that have live data in s. ok is false if
// there is no space for the copies, or if s must be repaired first.
func (l *Log) copyToCold(s *segment, hs []groupSegmentUsage) (ok bool, err error) {
	if s.isAwaitingRepair() {
		return false, nil
	}
	c := coldSegmentWriter{l: l}
	var out []relocatedEntries
	for _, h := range hs {
		m := relocatedEntries{g: h.g}
		err = c.copyRuns(&m, s)
		if err == nil && h.hasSnapshot {
			err = c.copySnapshot(&m)
		}
		if errors.Is(err, errGroupReset) {
			err = nil
			continue
		}
		if err != nil {
			break
		}
		out = append(out, m)
	}
	if err == nil || l.IsRepairable(err) { // unwritten copies would leave a gap in the cold segment
		err = cmp.Or(c.finish(), err)
	}
	if errors.Is(err, errNoSegmentSpace) {
		return false, nil // the partial copies are unreferenced and harmless
	}
	if err != nil {
		return false, err
	}
	for i := range out {
		out[i].install()
	}
	return true, nil
}

// cloneRuns returns copies of the group's entryRun values in segment s, and the group's on-disk
// staleSegmentHorizon.
func (g *groupLog) cloneRuns(s *segment) (runs []entryRun, horizon staleSegmentHorizon) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, r := range g.mu.runs {
		if r.seg == s {
			runs = append(runs, r.slice(r.first, r.end()))
		}
	}
	return runs, g.mu.horizon
}

// readRun reads about readAhead bytes of the run's entries in [lo, hi) into r.entries. After an
// error, r.entries holds the entries before the failed read.
func (l *Log) readRun(r *Reader, group uint64, run *entryRun, lo, hi uint64) error {
	r.entries = r.entries[:0]
	r.planReads(run, lo, hi, readAhead)
	defer r.release()
	return l.fetch(r, group, readAhead)
}

// copyRuns copies the entries that a Raft group has in segment s to cold segments.
func (c *coldSegmentWriter) copyRuns(m *relocatedEntries, s *segment) error {
	var runs []entryRun
	runs, c.horizon = m.g.cloneRuns(s)
	for i := range runs {
		r := &runs[i]
		for index := r.first; index < r.end(); index += uint64(len(c.from.entries)) {
			if err := c.l.readRun(&c.from, m.g.id, r, index, r.end()); err != nil {
				return err
			}
			for _, e := range c.from.entries {
				c.l.Redact(m.g.id, &e)
				rec := record{kind: kindEntry, tag: e.Tag, group: m.g.id, term: e.Term, index: e.Index, payload: e.Data}
				p, err := c.put(&rec)
				if err != nil {
					return err
				}
				m.add(p, &rec)
			}
		}
	}
	return nil
}

func (e *relocatedEntries) add(p recordLocation, rec *record) {
	e.runs = appendEntries(e.runs, p.seg, rec.index, rec.term, []uint32{uint32(p.off / align)}, int64(padded(p.len)))
}

// copySnapshot copies all chunks of a group's newest snapshot.
func (c *coldSegmentWriter) copySnapshot(m *relocatedEntries) error {
	s, ok := m.g.pinSnapshot()
	if !ok {
		return nil
	}
	defer s.unpin()
	data, err := c.from.readSnapshot(c.l.salt, m.g.id, s)
	if err != nil {
		return err
	}
	m.snap = snapshotLocation{index: s.index, size: s.size}
	for i, rest := 0, data; i < len(s.parts); i++ {
		piece := rest[:s.parts[i].len]
		rest = rest[len(piece):]
		p, err := c.put(&record{kind: kindChunk, group: m.g.id, index: s.index, term: uint64(i), payload: piece})
		if err != nil {
			return err
		}
		m.snap.parts = append(m.snap.parts, p)
	}
	var size [8]byte
	binary.LittleEndian.PutUint64(size[:], s.size)
	p, err := c.put(&record{kind: kindSnapshot, group: m.g.id, index: s.index, term: uint64(len(s.parts)), payload: size[:]})
	m.snap.end = p.seg
	return err
}

// put appends a record to the open cold segment, or to a new one.
func (c *coldSegmentWriter) put(r *record) (recordLocation, error) {
	n := int64(padded(len(r.payload)))
	if err := c.open(len(r.payload), r.group); err != nil {
		return recordLocation{}, err
	}
	s := c.seg
	at := recordLocation{seg: s, off: s.off, len: len(r.payload)}
	r.epoch, r.batch, r.first = s.epoch32(), s.batch, len(c.buf) == 0
	c.buf = appendRecord(c.buf, c.l.salt, r)
	s.off += n
	if len(c.buf) >= coldWriteSize {
		return at, c.write()
	}
	return at, nil
}

// open ensures that there is an open cold segment with space for the payload. It returns
// errGroupReset if the group was reset or removed since the copy began. The group's old entries
// must not be written to a segment that is newer than the reset, because recovery would treat them
// as current.
func (c *coldSegmentWriter) open(payload int, id uint64) error {
	l := c.l
	g := l.lookup(id)
	l.mu.Lock()
	cur := l.mu.coldOpen
	gone := g.app.horizon != c.horizon
	if c.seg == nil {
		c.seg = cur
	}
	l.mu.Unlock()
	if gone {
		return errGroupReset
	}
	if c.seg != nil && c.seg == cur && c.seg.size-endSize-c.seg.off >= int64(padded(payload)) {
		return nil
	}
	if c.seg != nil { // the segment is full, or was retired by closeCold
		if err := c.close(); err != nil {
			return err
		}
	}
	s, err := l.acquireAnySegment(segmentHeader{class: classCold, oldest: l.oldestHot(), salt: l.seed}, int64(padded(payload)))
	if err != nil {
		return err
	}
	s.batch = 1
	l.mu.Lock()
	l.mu.coldOpen = s
	l.mu.cold = append(l.mu.cold, s)
	l.mu.Unlock()
	c.seg = s
	return c.open(payload, id)
}

func (l *Log) oldestHot() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.oldest
}

// write writes the buffered records to the segment.
func (c *coldSegmentWriter) write() error {
	if len(c.buf) == 0 {
		return nil
	}
	if _, err := c.seg.file.WriteAt(c.buf, c.seg.off-int64(len(c.buf))); err != nil {
		return err
	}
	c.l.stats.written.Add(int64(len(c.buf)))
	c.l.stats.copied.Add(int64(len(c.buf)))
	c.buf = c.buf[:0]
	c.seg.batch++
	return nil
}

// close seals the open cold segment by writing its End record. It first syncs the other records
// separately. If one sync covered both those records and the End record, and that sync failed,
// recovery could not detect the failure.
func (c *coldSegmentWriter) close() error {
	if err := c.finish(); err != nil {
		return err
	}
	l := c.l
	l.mu.Lock()
	if l.mu.coldOpen == c.seg {
		l.mu.coldOpen = nil
	}
	l.mu.Unlock()
	err := l.seal(c.seg, 0)
	c.seg = nil
	return err
}

// finish writes and syncs all buffered copies.
func (c *coldSegmentWriter) finish() error {
	if c.seg == nil {
		return nil
	}
	if err := c.write(); err != nil {
		return err
	}
	if err := c.seg.file.Sync(); err != nil {
		return err
	}
	c.l.stats.syncs.Add(1)
	c.seg.end.Store(c.seg.off)
	return nil
}

// install updates the group's index to refer to the new locations in e. Entries that the group
// dropped while they were being copied are not added back.
func (e *relocatedEntries) install() {
	e.g.mu.Lock()
	defer e.g.mu.Unlock()
	d := &e.g.mu.groupIndex
	d.relocate(e.runs)
	if len(e.snap.parts) > 0 && d.snap.index == e.snap.index {
		d.snap = e.snap
	}
}

// compactCold frees cold segments that have no live data. If more than half of the space in cold
// segments holds no live data, it also moves the live data out of the emptiest segment and frees
// that segment. FreeDead lowers that threshold.
func (l *Log) compactCold() error {
	l.mu.Lock()
	cold := slices.Clone(l.mu.cold)
	open := l.mu.coldOpen
	l.mu.Unlock()
	live, ofQuota := l.liveBytes(), l.quotaLiveBytes()
	var best *segment
	var used, needed int64
	for _, s := range cold {
		bytes, any := live[s]
		if !any {
			if err := l.freeCold(s); err != nil {
				return err
			}
			continue
		}
		if s.isEvacuating() && !l.Full() {
			return l.evacuateCold(s) // end the pass: copying makes the live map stale
		}
		if isMostlyLive(s, ofQuota) {
			// This segment mostly holds live data of the Raft group that has a quota, so leave it
			// out of the totals used and needed. Compaction starts only when those totals show more
			// obsolete than live data. Counting this segment's live data would therefore let the
			// same amount of obsolete data accumulate, and the quota would be exceeded.
			continue
		}
		used += s.size
		needed += bytes
		if s != open && !s.isAwaitingRepair() && (best == nil || bytes < live[best]) {
			best = s
		}
	}
	if best == nil || used <= 2*needed+2*best.size || best.size < 2*live[best] {
		if best = nil; l.isTidying {
			best = l.findPartlyDead(cold, open, live)
		}
	}
	if best == nil {
		return nil
	}
	return l.evacuateCold(best)
}

// evacuateCold moves the live data out of a cold segment and frees it, if there is enough space.
func (l *Log) evacuateCold(s *segment) error {
	usage, _ := l.segmentUsage(s)
	ok, err := l.copyToCold(s, usage)
	if err != nil || !ok {
		return err
	}
	return l.freeCold(s)
}

// liveBytes returns the number of live bytes in each segment. Segments that are not in the map have
// no live data.
func (l *Log) liveBytes() map[*segment]int64 {
	live := make(map[*segment]int64)
	for _, g := range l.allGroups() {
		g.addLiveBytes(live)
	}
	return live
}

func (g *groupLog) addLiveBytes(live map[*segment]int64) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for i := range g.mu.runs {
		live[g.mu.runs[i].seg] += g.mu.runs[i].bytes
	}
	for _, p := range g.mu.snap.parts {
		live[p.seg] += int64(padded(p.len))
	}
	if s := g.mu.snap.end; s != nil {
		live[s] += stateSize
	}
}

// freeCold frees a cold segment. If a reader or a backup image still pins the segment, freeCold
// does nothing, and a later pass frees it.
//
// Before the segment is released, freeCold overwrites its header to mark it as free. Otherwise
// recovery could restore the segment's entries to a group that has since been removed.
func (l *Log) freeCold(s *segment) error {
	if s.refs.Load() > 0 {
		return nil
	}
	l.mu.Lock()
	l.mu.epoch++
	h := segmentHeader{class: classFree, epoch: l.mu.epoch, salt: l.seed}
	l.mu.Unlock()
	if err := s.startUse(h); err != nil {
		return err
	}
	l.mu.Lock()
	l.mu.cold = slices.DeleteFunc(l.mu.cold, func(c *segment) bool { return c == s })
	if l.mu.coldOpen == s {
		l.mu.coldOpen = nil
	}
	l.mu.Unlock()
	return l.release(s)
}
