package wal

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// writeBatch holds the records that the writer puts on disk in one iteration.
type writeBatch struct {
	buf     []byte
	parts   []segmentWrite
	ops     []groupIndexUpdate
	offs    []uint32 // record offsets of entries, in units of align; ops index into this slice
	waiters []SyncWaiter
	err     error

	// The following fields implement deferred syncs; see deferredsync.go.
	deferrable int      // number of waiters that need no sync
	unsynced   bool     // the batch is written without a sync
	earlier    *segment // segment with unsynced writes that the batch's sync must cover, or nil
}

// segmentWrite is the part of a batch that is written to one segment with a single call.
type segmentWrite struct {
	seg      *segment
	off      int64
	from, to int // byte range in writeBatch.buf
}

// groupIndexUpdate is a change to a group's index that is applied once its batch is on disk.
type groupIndexUpdate struct {
	g        *groupLog
	kind     recordKind
	tag      byte
	seg      *segment
	index    uint64
	term     uint64
	from, to int // range in writeBatch.offs; for entries only
	bytes    int64
	off      int64  // record offset; for snapshot chunks only
	cold     uint64 // highest epoch that a cold segment can have; set only for resets and removals
}

func (b *writeBatch) reset() {
	clear(b.waiters)
	clear(b.ops)
	clear(b.parts)
	b.buf = nil
	b.parts = b.parts[:0]
	b.ops = b.ops[:0]
	b.offs = b.offs[:0]
	b.waiters = b.waiters[:0]
	b.err = nil
	b.deferrable = 0
	b.unsynced = false
	b.earlier = nil
}

// Append adds an update to the log. If w is not nil, the update is written and synced immediately,
// in one batch with concurrent appends, and then w is notified.
//
// If w is nil, the update goes to disk with the next write. A crash can then lose the update, in
// which case all later updates are lost too. While the disk is full, an update that has no waiter
// and contains only a hard state or compaction point may be postponed for several more writes.
//
// Append blocks while more than Options.MaxPending bytes are unwritten. If u has entries, Append
// also blocks while the disk is out of space. It fails without effect if the log is closed or has
// failed, or if u would leave a gap in the Raft group's log.
func (l *Log) Append(u *GroupUpdate, w SyncWaiter) error {
	g := l.lookupOrCreate(u.Group)
	l.mu.Lock()
	defer l.mu.Unlock()
	defer func() { l.mu.admitted -= u.Admitted }()
	for len(l.mu.cur.buf) > l.opt.MaxPending && l.mu.err == nil && !l.mu.closed && !l.opt.Manual {
		l.mu.urgent = true
		l.workCond.Signal()
		l.spaceCond.Wait()
	}
	if err := l.checkOpen(); err != nil {
		return err
	}
	if err := l.checkUpdate(g, u); err != nil {
		return err
	}
	if w == nil && u.Snapshot == nil && len(u.Entries) == 0 && (u.Base == nil || !u.Base.Reset) {
		l.deferUpdate(g, u)
		return nil
	}
	if err := l.encode(g, u); err != nil {
		return err
	}
	if w != nil {
		if u.mayDeferSync() {
			l.mu.cur.deferrable++
		}
		l.mu.cur.waiters = append(l.mu.cur.waiters, w)
		l.wakeWriter()
	}
	return nil
}

// Remove deletes a Raft group and all its data from the log. The group ID may be reused.
func (l *Log) Remove(id uint64, w SyncWaiter) error {
	g := l.lookup(id)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkOpen(); err != nil {
		return err
	}
	if g == nil || !g.app.exists {
		return ErrNoGroup
	}
	cold := l.closeCold()
	seg, _, err := l.put(&record{kind: kindRemove, group: id, term: cold}, false)
	if err != nil {
		return err
	}
	l.mu.cur.ops = append(l.mu.cur.ops, groupIndexUpdate{g: g, kind: kindRemove, seg: seg, cold: cold})
	a := &g.app
	past := staleSegmentHorizon{hot: seg.epoch, cold: cold}
	*a = groupAppendState{horizon: past, snapHorizon: past, horizonSeg: seg, version: a.version + 1, dirty: a.dirty}
	l.mu.moved = true
	if w != nil {
		l.mu.cur.waiters = append(l.mu.cur.waiters, w)
		l.wakeWriter()
	}
	return nil
}

func (l *Log) checkOpen() error {
	if l.mu.err != nil {
		return l.mu.err
	}
	if l.mu.closed {
		return ErrClosed
	}
	return nil
}

// wakeWriter signals the writer to write the current batch. l.mu must be held.
func (l *Log) wakeWriter() {
	if !l.mu.urgent {
		l.mu.urgent = true
		l.workCond.Signal()
	}
}

// checkUpdate rejects an update that would leave a gap in the group's log or has an oversized
// entry.
func (l *Log) checkUpdate(g *groupLog, u *GroupUpdate) error {
	a := &g.app
	last, base := a.last, a.base.Index
	if b := u.Base; b != nil {
		switch {
		case b.Reset:
			last, base = b.Index, b.Index
		case b.Index > last:
			return fmt.Errorf("%w: Raft group %d: compaction point %d is after the last entry %d", ErrGap, g.id, b.Index, last)
		}
	}
	for i := range u.Entries {
		e := &u.Entries[i]
		switch {
		case len(e.Data) > l.opt.MaxEntry:
			return fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(e.Data), l.opt.MaxEntry)
		case i == 0 && (e.Index > last+1 || e.Index <= base):
			return fmt.Errorf("%w: Raft group %d: cannot append entry %d to a log with entries %d to %d", ErrGap, g.id, e.Index, base+1, last)
		case i > 0 && e.Index != u.Entries[i-1].Index+1:
			return fmt.Errorf("%w: Raft group %d: entry %d does not directly follow entry %d", ErrGap, g.id, e.Index, u.Entries[i-1].Index)
		}
	}
	return nil
}

// deferUpdate records a hard state or compaction point in memory, to be included in the next write.
func (l *Log) deferUpdate(g *groupLog, u *GroupUpdate) {
	a := &g.app
	a.exists = true
	if u.State != nil {
		a.state, a.dirtyState = *u.State, true
	}
	if u.Base != nil && u.Base.Index > a.base.Index {
		a.base, a.dirtyBase = *u.Base, true
		l.mu.moved = true
	}
	if !a.dirty {
		a.dirty = true
		l.mu.dirty = append(l.mu.dirty, g)
	}
}

// encode adds the records of an update to the current batch.
func (l *Log) encode(g *groupLog, u *GroupUpdate) error {
	a := &g.app
	a.exists = true
	if u.Snapshot != nil && (u.Snapshot.Index > a.snap || a.snap == 0) {
		a.snap = u.Snapshot.Index
		if err := l.putSnapshot(g, u.Snapshot); err != nil {
			return err
		}
	}
	if u.Base != nil {
		l.mu.moved = true
		a.base = *u.Base
		if u.Base.Reset {
			a.last = u.Base.Index
			a.version++
			a.state.Commit = max(a.state.Commit, u.Base.Index)
		}
		if err := l.putBase(g); err != nil {
			return err
		}
		a.base.Reset = false
	}
	if len(u.Entries) > 0 {
		a.version++
		a.last = u.Entries[len(u.Entries)-1].Index
		if err := l.putEntries(g, kindEntry, u.Entries); err != nil {
			return err
		}
		l.countEntries(u.Entries)
	}
	if u.State != nil {
		a.state = *u.State
		return l.putState(g)
	}
	return nil
}

func (l *Log) putSnapshot(g *groupLog, s *Snapshot) error {
	parts := 0
	for rest := s.Data; ; parts++ {
		piece := rest[:min(len(rest), chunkSize, int(l.mu.size/4))]
		rest = rest[len(piece):]
		seg, off, err := l.put(&record{kind: kindChunk, group: g.id, index: s.Index, term: uint64(parts), payload: piece}, true)
		if err != nil {
			return err
		}
		l.mu.cur.ops = append(l.mu.cur.ops, groupIndexUpdate{
			g: g, kind: kindChunk, seg: seg, off: off, index: s.Index, term: uint64(parts), bytes: int64(len(piece)),
		})
		if len(rest) == 0 {
			break
		}
	}
	var size [8]byte
	binary.LittleEndian.PutUint64(size[:], uint64(len(s.Data)))
	seg, _, err := l.put(&record{kind: kindSnapshot, group: g.id, index: s.Index, term: uint64(parts + 1), payload: size[:]}, true)
	if err == nil {
		l.mu.cur.ops = append(l.mu.cur.ops, groupIndexUpdate{
			g: g, kind: kindSnapshot, seg: seg, index: s.Index, term: uint64(parts + 1), bytes: int64(len(s.Data)),
		})
	}
	return err
}

// putEntries encodes entries and records their locations. It adds one index update for each
// sequence of entries with the same term and segment.
func (l *Log) putEntries(g *groupLog, k recordKind, es []Entry) error {
	var o *groupIndexUpdate
	for i := range es {
		e := &es[i]
		waits := l.mu.waits
		seg, off, err := l.put(&record{kind: k, tag: e.Tag, group: g.id, term: e.Term, index: e.Index, payload: e.Data}, k == kindEntry)
		if err != nil {
			return err
		}
		b := l.mu.cur
		// Start a new index update unless this entry can extend the previous one, o. That is not
		// possible if put had to wait for space: put releases l.mu while it waits, so other
		// goroutines may have swapped, reused or extended the batch that o points into.
		if o == nil || l.mu.waits != waits || o.seg != seg || o.term != e.Term {
			b.ops = append(b.ops, groupIndexUpdate{g: g, kind: k, seg: seg, index: e.Index, term: e.Term, from: len(b.offs), to: len(b.offs)})
			o = &b.ops[len(b.ops)-1]
		}
		b.offs = append(b.offs, uint32(off/align))
		o.to++
		o.bytes += int64(padded(len(e.Data)))
	}
	return nil
}

func (l *Log) countEntries(es []Entry) {
	bytes := 0
	for i := range es {
		bytes += len(es[i].Data)
	}
	l.stats.records.Add(int64(len(es)))
	l.stats.payload.Add(int64(bytes))
}

func (l *Log) putState(g *groupLog) error {
	a := &g.app
	a.dirtyState = false
	var vote [voteSize]byte
	binary.LittleEndian.PutUint64(vote[:], a.state.Vote)
	seg, _, err := l.put(&record{kind: kindState, group: g.id, term: a.state.Term, index: a.state.Commit, payload: vote[:]}, false)
	if err == nil {
		a.stateSeg = seg
		l.mu.cur.ops = append(l.mu.cur.ops, groupIndexUpdate{g: g, kind: kindState, index: a.state.Commit})
	}
	return err
}

func (l *Log) putBase(g *groupLog) error {
	a := &g.app
	a.dirtyBase = false
	rec := record{kind: kindBase, group: g.id, term: a.base.Term, index: a.base.Index}
	cold := uint64(0)
	if a.base.Reset {
		cold = l.closeCold()
		rec.tag = resetTag
		rec.payload = a.snapHorizon.append(binary.LittleEndian.AppendUint64(nil, cold))
	}
	seg, _, err := l.put(&rec, false)
	if err != nil {
		return err
	}
	a.baseSeg = seg
	l.mu.cur.ops = append(l.mu.cur.ops, groupIndexUpdate{g: g, kind: kindBase, tag: rec.tag, seg: seg, index: a.base.Index, term: a.base.Term, cold: cold})
	if rec.tag == resetTag {
		a.horizon, a.horizonSeg = staleSegmentHorizon{hot: seg.epoch, cold: cold}, seg
	}
	return nil
}

func (l *Log) putHorizon(g *groupLog) error {
	a := &g.app
	born := a.snapHorizon.append(nil)
	seg, _, err := l.put(&record{kind: kindHorizon, group: g.id, index: a.horizon.hot, term: a.horizon.cold, payload: born}, false)
	if err == nil {
		a.horizonSeg = seg
	}
	return err
}

// closeCold ensures that the reclaimer copies no more data into the open cold segment. Data that
// the reclaimer copies later goes to a new cold segment, which has a higher epoch. closeCold
// returns the highest epoch that an existing cold segment can have. It does not seal the open
// segment; the reclaimer does that later.
func (l *Log) closeCold() uint64 {
	l.mu.coldOpen = nil
	return l.mu.epoch
}

// put encodes one record at the end of the log, and rotates to the next segment if the active one
// is full. bulk is true for entries and snapshots. If no further segment can be created, bulk
// records wait instead of using the last quarter of the active segment. That quarter is reserved
// for records that free space.
//
// l.mu must be held. It is released while waiting, so the current batch may change during the call.
func (l *Log) put(r *record, bulk bool) (*segment, int64, error) {
	n := int64(padded(len(r.payload)))
	for {
		s := l.mu.active
		free := s.size - endSize - s.off - n
		if next := l.mu.next; free < 0 && (next == nil || n > next.size-segmentOverhead) {
			l.mu.awaitedRecord = max(l.mu.awaitedRecord, n)
		}
		switch {
		case l.mu.next == nil && l.mu.stuck && bulk && free < l.usualSize(s)/4, free < 0 && l.mu.next == nil:
			if err := l.awaitSpace(); err != nil {
				return nil, 0, err
			}
			continue
		case free < 0:
			l.rotate()
			continue
		}
		return s, l.write(s, r), nil
	}
}

// awaitSpace blocks until space may have become available. l.mu must be held, and is released while
// waiting.
func (l *Log) awaitSpace() error {
	if l.mu.leaving {
		return ErrClosed
	}
	l.mu.waits++
	if l.opt.Manual {
		l.mu.Unlock()
		err := l.prepareNext()
		l.mu.Lock()
		if err != nil {
			return err
		}
		if l.mu.next == nil {
			return fmt.Errorf("wal: cannot append: %w", errNoSegmentSpace)
		}
		return nil
	}
	// Wake the goroutine that prepares segments, unless its last attempt failed. After a failure,
	// that goroutine already retries every second and whenever a segment is freed.
	if !l.mu.stuck {
		wake.Signal(l.prepare)
	}
	if len(l.mu.cur.buf) > 0 { // flush the records encoded so far while this call waits
		l.wakeWriter()
	}
	l.spaceCond.Wait()
	return l.checkOpen()
}

// write encodes a record into the current batch at the end of s, and returns its offset.
func (l *Log) write(s *segment, r *record) (off int64) {
	b := l.mu.cur
	if n := len(b.parts); n == 0 || b.parts[n-1].seg != s {
		b.parts = append(b.parts, segmentWrite{seg: s, off: s.off, from: len(b.buf), to: len(b.buf)})
		// Start a new batch number, unless the previous write to this segment is still unsynced.
		// Writes that are synced together share one batch number.
		r.first = l.mu.deferred.seg != s
		if r.first {
			s.batch++
		}
	}
	r.epoch, r.batch = s.epoch32(), s.batch
	off = s.off
	before := len(b.buf)
	b.buf = appendRecord(b.buf, l.salt, r)
	b.parts[len(b.parts)-1].to = len(b.buf)
	s.off += int64(len(b.buf) - before)
	if (r.kind == kindEntry || r.kind == kindChunk) && r.group != l.quotaGroup.Load() {
		l.mu.quota.others += s.off - off
	}
	return off
}

// rotate ends the active segment and makes the prepared next segment active.
func (l *Log) rotate() {
	s := l.mu.active
	l.recordSegmentFilled()
	l.write(s, &record{kind: kindEnd, index: uint64(s.off), term: l.mu.next.epoch})
	l.mu.active, l.mu.next = l.mu.next, nil
	l.mu.hot = append(l.mu.hot, l.mu.active)
	// Record the epoch of the oldest needed segment again, so that recovery can find the start of
	// the log by reading only the newest segment.
	l.write(l.mu.active, &record{kind: kindOldest, index: l.mu.oldest})
	wake.Signal(l.prepare)
	wake.Signal(l.reclaimWanted)
	wake.Signal(l.rotated)
}
