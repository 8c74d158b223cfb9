package wal

import (
	"encoding/binary"
	"errors"
	"slices"
)

// coldWrite is how much is copied with one write.
const coldWrite = 1 << 20

// coldSegmentWriter writes records into cold segments. It is used by the reclaimer only.
type coldSegmentWriter struct {
	l       *Log
	seg     *segment // the open one
	buf     []byte   // not written yet; goes to seg at seg.off - len(buf)
	from    Reader
	horizon staleSegmentHorizon // of the group that is being copied, as of the entries on disk
}

// errGone ends the copying of a group that was reset or removed meanwhile.
var errGone = errors.New("wal: group was reset")

// relocatedEntries is a piece of a group's log in its new place.
type relocatedEntries struct {
	g    *groupLog
	runs []entryRun
	snap snapshotLocation
}

// copyOut copies what hs need of s to cold segments, syncs them and lets the
// index refer to the copies. ok is false if there is no room for them.
func (l *Log) copyOut(s *segment, hs []groupSegmentUsage) (ok bool, err error) {
	c := coldSegmentWriter{l: l}
	var out []relocatedEntries
	for _, h := range hs {
		m := relocatedEntries{g: h.g}
		if err = c.copyRuns(&m, s); err == nil && h.hasSnapshot {
			err = c.copySnapshot(&m)
		}
		if errors.Is(err, errGone) {
			err = nil
			continue
		}
		if err != nil {
			break
		}
		out = append(out, m)
	}
	if err == nil {
		err = c.finish()
	}
	if errors.Is(err, errNoRoom) {
		return false, nil // what was written so far is harmless, and dead
	}
	if err != nil {
		return false, err
	}
	for i := range out {
		out[i].install()
	}
	return true, nil
}

// copyRuns copies the entries that a group has in s.
func (c *coldSegmentWriter) copyRuns(m *relocatedEntries, s *segment) error {
	m.g.mu.RLock()
	c.horizon = m.g.mu.horizon
	var runs []entryRun
	for _, r := range m.g.mu.runs {
		if r.seg == s {
			r.offs = slices.Clone(r.offs)
			runs = append(runs, r)
		}
	}
	m.g.mu.RUnlock()
	for i := range runs {
		r := &runs[i]
		for index := r.first; index < r.end(); index += uint64(len(c.from.entries)) {
			c.from.entries = c.from.entries[:0]
			c.from.want(r, index, r.end(), readAhead)
			err := c.l.fetch(&c.from, m.g.id, readAhead)
			c.from.release()
			if err != nil {
				return err
			}
			for _, e := range c.from.entries {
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

func (m *relocatedEntries) add(p recordLocation, rec *record) {
	m.runs = appendEntries(m.runs, p.seg, rec.index, rec.term, []uint32{uint32(p.off / align)}, int64(padded(p.len)))
}

// copySnapshot copies the newest snapshot of a group, all parts.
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
	if len(c.buf) >= coldWrite {
		return at, c.write()
	}
	return at, nil
}

// open makes sure that there is an open cold segment with room for a payload. It
// gives errGone if the group was reset or removed since the copying began: its
// old entries must not come into a segment that is younger than that.
func (c *coldSegmentWriter) open(payload int, id uint64) error {
	l := c.l
	g := l.lookup(id)
	l.mu.Lock()
	cur := l.mu.coldOpen
	gone := g.app.horizon != c.horizon
	if c.seg == nil {
		c.seg = cur
	}
	fits := c.seg != nil && l.takes(c.seg, payload)
	l.mu.Unlock()
	if gone {
		return errGone
	}
	if c.seg != nil && c.seg == cur && fits && c.seg.size-endSize-c.seg.off >= int64(padded(payload)) {
		return nil
	}
	if c.seg != nil { // full, or too old for what comes now
		if err := c.close(); err != nil {
			return err
		}
	}
	s, err := l.takeSegment(segmentHeader{class: classCold, oldest: l.oldestHot(), salt: l.seed})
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

// write writes what was encoded.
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

// close ends a cold segment. Its End record follows what is on disk: the next start would not know
// if a sync of both had failed.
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

// finish makes all copies durable.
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

// install lets the index refer to the copies. What was dropped meanwhile stays
// dropped.
func (m *relocatedEntries) install() {
	m.g.mu.Lock()
	defer m.g.mu.Unlock()
	d := &m.g.mu.groupIndex
	d.relocate(m.runs)
	if len(m.snap.parts) > 0 && d.snap.index == m.snap.index {
		d.snap = m.snap
	}
}

// freeUselessCold frees cold segments that nothing is needed of and, when more than
// half of what cold segments hold is dead, moves what the emptiest needs.
func (l *Log) freeUselessCold() error {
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
		if mostly(s, ofQuota) {
			continue // its size would let as much again stay that is dead
		}
		used += s.size
		needed += bytes
		if s != open && (best == nil || bytes < live[best]) {
			best = s
		}
	}
	if best == nil || used <= 2*needed+2*best.size || best.size < 2*live[best] {
		return nil
	}
	bestHolds, _ := l.survey(best)
	ok, err := l.copyOut(best, bestHolds)
	if err != nil || !ok {
		return err
	}
	return l.freeCold(best)
}

// liveBytes tells what is needed of each segment; what is not in it is dead.
func (l *Log) liveBytes() map[*segment]int64 {
	live := make(map[*segment]int64)
	for _, g := range l.all() {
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

// freeCold makes a cold segment free, unless somebody still reads it, by the
// index of before or for an image: then it stays for the next time. Its header
// goes first, so that recovery does not take its entries for those of a group
// that was removed since.
func (l *Log) freeCold(s *segment) error {
	if s.refs.Load() > 0 {
		return nil
	}
	l.mu.Lock()
	l.mu.epoch++
	h := segmentHeader{class: classFree, epoch: l.mu.epoch, salt: l.seed}
	l.mu.Unlock()
	if err := s.begin(h); err != nil {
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
