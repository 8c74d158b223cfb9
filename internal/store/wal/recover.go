package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// recovery reads a log directory and reconstructs the log's state. It never writes to the files, so
// both Open and Check use it.
type recovery struct {
	fs     vfs.FS
	dir    string
	write  bool // open the files for writing
	groups map[uint64]*groupLog
	sc     segmentScanner

	segs            []*segment // all segment files, sorted by number
	hot             []*segment // the hot segments, oldest first
	cold            []*segment // sorted by epoch
	free            []*segment
	oldest          uint64
	seed            uint64
	formatFileFound bool   // whether the FORMAT file exists
	epoch           uint64 // highest epoch seen
	tail            scanResult
	coldEnd         map[*segment]scanResult

	// hotParts and coldParts hold the locations of the snapshot chunks found in hot and in cold
	// segments. The list r.ends holds the snapshots whose final record was found, but whose first
	// chunks are no longer in a hot segment.
	hotParts, coldParts map[snapshotPartKey]recordLocation
	ends                []unverifiedSnapshot

	view  segmentReadBuffer
	index []byte     // buffer for the index file of the current segment
	span  recordSpan // the records being replayed
	last  *groupLog  // group of the previous record, cached to avoid a lookup
	// problem is called for each inconsistency found. If it returns nil, recovery continues as far
	// as possible. Otherwise recovery stops with the returned error.
	problem  func(error) error
	progress func(done, total int64) error // Options.Progress
	bytes    int64
	records  int
	writes   int64 // number of writes that produced the hot segments

	droppedRecord bool // see Log.DroppedRecord
}

// run reads the log and checks it against its expected end.
func (r *recovery) run(known *ExpectedEnd) (err error) {
	r.hotParts = make(map[snapshotPartKey]recordLocation)
	if r.formatFileFound, err = hasFormatFile(r.fs, r.dir); err != nil {
		return err
	}
	if err := r.openAll(); err != nil {
		return err
	}
	r.view.read = r.progressCounter()
	if err := r.findChain(); err != nil {
		return err
	}
	if err := r.checkLengths(); err != nil {
		return err
	}
	if err := r.replayHot(); err != nil {
		return err
	}
	if err := r.replayCold(); err != nil {
		return err
	}
	if err := r.checkGroups(); err != nil {
		return err
	}
	return r.checkExpectedEnd(known)
}

// progressCounter returns a function that reports bytes read to Options.Progress. The total is an
// estimate: the newest segment is read twice, and free segments are not read.
func (r *recovery) progressCounter() func(int) error {
	total := int64(0)
	for _, s := range r.segs {
		if s.epoch != 0 && s.class != classFree {
			total += s.size
		}
	}
	return newProgressCounter(total, r.progress)
}

// newProgressCounter returns a function that adds up the bytes read and reports them to progress.
// It returns nil if progress is nil.
func newProgressCounter(total int64, progress func(done, total int64) error) func(int) error {
	if progress == nil {
		return nil
	}
	done := int64(0)
	return func(bytes int) error {
		done = min(done+int64(bytes), total)
		return progress(done, total)
	}
}

// openAll opens the segments and reads their headers.
func (r *recovery) openAll() error {
	names, err := r.fs.List(r.dir)
	if err != nil {
		return err
	}
	open := r.fs.Open
	if r.write {
		open = r.fs.OpenWrite
	}
	for _, name := range names {
		num, ok := segmentNumber(name)
		if !ok {
			continue
		}
		f, err := open(path.Join(r.dir, name))
		if err != nil {
			return err
		}
		s := &segment{file: f, name: name, num: num}
		r.segs = append(r.segs, s)
		if ok, err = s.readHeader(); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		length := s.size
		if s.size, err = f.Size(); err != nil {
			return err
		}
		s.missing = length - s.size
		r.epoch = max(r.epoch, s.epoch)
		if ok {
			r.seed = s.salt
		}
	}
	r.sc.salt = saltOf(r.seed)
	return nil
}

func (r *recovery) closeAll() error {
	var err error
	for _, s := range r.segs {
		err = errors.Join(err, s.file.Close())
	}
	return err
}

// findChain determines the hot segments. It finds the newest segment in use, reads the epoch of the
// oldest needed segment from it, and follows the predecessor links back to that segment.
func (r *recovery) findChain() error {
	byEpoch := make(map[uint64]*segment)
	var used []*segment // sorted by epoch; a segment marked as cold may still be hot
	for _, s := range r.segs {
		if s.epoch != 0 && s.class != classFree {
			byEpoch[s.epoch] = s
			used = append(used, s)
		}
	}
	slices.SortFunc(used, func(a, b *segment) int { return cmp.Compare(a.epoch, b.epoch) })
	newest, err := r.findNewest(used)
	if err != nil || newest == nil {
		return err
	}
	for s := newest; ; {
		r.hot = append(r.hot, s)
		if s.epoch <= r.oldest || s.prev == 0 {
			break
		}
		prev := byEpoch[s.prev]
		if prev == nil {
			err := r.problem(&CorruptError{What: fmt.Sprintf("the segment with epoch %d, which precedes %s, is missing or its header is damaged", s.prev, s.name)})
			if err != nil {
				return err
			}
			break
		}
		s = prev
	}
	slices.Reverse(r.hot)
	for _, s := range r.segs {
		switch {
		case slices.Contains(r.hot, s):
			s.class = classHot
		case s.epoch != 0 && s.class == classCold:
			r.cold = append(r.cold, s)
		default:
			r.free = append(r.free, s)
		}
	}
	slices.SortFunc(r.cold, func(a, b *segment) int { return cmp.Compare(a.epoch, b.epoch) })
	return nil
}

// findNewest returns the hot segment with the highest epoch that has been written to, and reads the
// epoch of the oldest needed segment from it.
func (r *recovery) findNewest(used []*segment) (*segment, error) {
	followed := make(map[uint64]bool) // epochs whose successor segment exists but is empty
	for _, s := range slices.Backward(used) {
		if s.class == classCold && s.prev == 0 {
			// Skip segments that were created as cold; such a segment has no predecessor. A segment
			// that became cold in place keeps its predecessor, unless it is the log's very first
			// segment. That segment is never marked as cold while it is the newest, so the newest
			// segment is not skipped by mistake.
			continue
		}
		if err := r.view.setSegment(s); err != nil {
			return nil, err
		}
		oldest := s.oldest
		res, err := r.sc.scan(&r.view, headerPage, func(off int64, rec *record) error {
			if rec.kind != kindOldest {
				return nil
			}
			if rec.index > s.epoch {
				return r.problem(s.corrupt(off, "the log's recorded start position is beyond the last log segment"))
			}
			oldest = max(oldest, rec.index)
			return nil
		})
		if err != nil {
			return nil, err
		}
		if !res.sealed {
			r.droppedRecord = r.droppedRecord || r.view.startsRecord(res.end)
			if err := r.sc.checkTail(&r.view, res); err != nil {
				if err = r.problem(err); err != nil {
					return nil, err
				}
			}
		}
		if res.records == 0 && s.prev != 0 {
			followed[s.prev] = true
			continue // the segment was prepared but has no synced records
		}
		if res.next != 0 && !followed[s.epoch] {
			err := r.problem(&CorruptError{What: fmt.Sprintf("the segment with epoch %d, which follows %s, is missing or its header is damaged", res.next, s.name)})
			if err != nil {
				return nil, err
			}
		}
		r.oldest, r.tail = oldest, res
		return s, nil
	}
	return nil, nil
}

// replayHot rebuilds the in-memory index by replaying the hot segments in write order.
func (r *recovery) replayHot() error {
	for i, s := range r.hot {
		res, err := r.eachSpan(s, func(p *recordSpan) error { return r.replay(s, p) })
		if err != nil {
			if err = r.problem(err); err != nil {
				return err
			}
			continue
		}
		s.off, s.batch = res.end, res.batch
		s.end.Store(res.end)
		r.bytes += res.end
		r.records += res.records
		r.writes += res.writes
		if i < len(r.hot)-1 && !res.sealed {
			if err := r.problem(s.corrupt(res.end, string(res.fault))); err != nil {
				return err
			}
		}
	}
	return nil
}

// replay applies a recordSpan from a hot segment to the state of its Raft group.
func (r *recovery) replay(s *segment, p *recordSpan) error {
	rec, off := &p.record, p.location(s).off
	if rec.kind == kindOldest {
		return nil
	}
	defer r.reserveHorizonEpochs(r.group(rec.group))
	g := r.group(rec.group)
	d, a := &g.mu.groupIndex, &g.app
	var stale []*segment
	switch rec.kind {
	case kindEntry, kindCarry:
		if rec.index == 0 || p.end() < rec.index {
			return r.problem(s.corrupt(off, fmt.Sprintf("Raft group %d: invalid entry index %d", g.id, rec.index)))
		}
		if rec.kind == kindCarry {
			s.addCarry(p.offs...)
			d.carry(s, p)
			return nil
		}
		if last := d.last(); len(d.runs) > 0 && rec.index > last+1 {
			return r.problem(s.corrupt(off, fmt.Sprintf("Raft group %d: gap in the log: entry %d after %d", g.id, rec.index, last)))
		}
		stale = d.add(s, rec.index, rec.term, p.offs, p.bytes)
	case kindState:
		if len(rec.payload) != voteSize {
			return r.problem(s.corrupt(off, "hard state record has an invalid length"))
		}
		d.exists, d.commit = true, rec.index
		a.state = HardState{Term: rec.term, Vote: binary.LittleEndian.Uint64(rec.payload), Commit: rec.index}
		a.stateSeg = s
	case kindBase:
		reset := rec.tag == resetTag
		if reset && len(rec.payload) != 24 {
			return r.problem(s.corrupt(off, "reset record has an invalid length"))
		}
		stale = d.setBase(CompactionPoint{Index: rec.index, Term: rec.term, Reset: reset})
		a.baseSeg = s
		if reset {
			a.horizon, a.horizonSeg = staleSegmentHorizon{hot: s.epoch, cold: binary.LittleEndian.Uint64(rec.payload)}, s
			a.snapHorizon = decodeHorizon(rec.payload[8:])
			stale = append(stale, s)
		}
	case kindChunk:
		r.hotParts[snapshotPartKey{g.id, rec.index, rec.term}] = p.location(s)
		d.addChunk(rec.index, int(rec.term), p.location(s))
	case kindSnapshot:
		return r.endSnapshot(s, off, d, rec)
	case kindRemove:
		stale = append(d.remove(), s)
		r.ends = slices.DeleteFunc(r.ends, func(e unverifiedSnapshot) bool { return e.g == g })
		past := staleSegmentHorizon{hot: s.epoch, cold: rec.term}
		*a = groupAppendState{horizon: past, snapHorizon: past, horizonSeg: s}
	case kindHorizon:
		if len(rec.payload) != 16 {
			return r.problem(s.corrupt(off, "the record that marks obsolete segments has an invalid length"))
		}
		a.horizon = staleSegmentHorizon{hot: rec.index, cold: rec.term}
		a.snapHorizon = decodeHorizon(rec.payload)
		a.horizonSeg = s
	}
	for _, s := range stale {
		s.stale = true
	}
	return nil
}

// carry records the location of an entry from a kindCarry record. The entry is ignored if it is
// already indexed, which is the case while its original segment is still hot.
func (g *groupIndex) carry(s *segment, p *recordSpan) {
	if g.find(p.index) == len(g.runs) {
		g.carried = appendEntries(g.carried, s, p.index, p.term, p.offs, p.bytes)
	}
}

// reserveHorizonEpochs advances the epoch counter past all epochs that the group's
// staleSegmentHorizon values mark as stale, even if the segments with those epochs were deleted.
// Otherwise a new segment could reuse such an epoch, and the next recovery would discard the
// group's data in that segment as obsolete.
func (r *recovery) reserveHorizonEpochs(g *groupLog) {
	r.epoch = max(r.epoch, g.app.horizon.cold, g.app.snapHorizon.cold)
}

func (r *recovery) endSnapshot(s *segment, off int64, d *groupIndex, rec *record) error {
	if len(rec.payload) != 8 {
		return r.problem(s.corrupt(off, "snapshot end record has an invalid length"))
	}
	if !d.endSnapshot(s, rec.index, int(rec.term), binary.LittleEndian.Uint64(rec.payload)) {
		// The first chunks of the snapshot are no longer in a hot segment. Cold segments hold
		// either those chunks or a copy of the whole snapshot. Remember the snapshot, so that
		// assembleSnapshot can locate its chunks later.
		r.ends = append(r.ends, unverifiedSnapshot{g: r.group(rec.group), seg: s, index: rec.index, parts: rec.term})
	}
	return nil
}

func (r *recovery) group(id uint64) *groupLog {
	if r.last != nil && r.last.id == id {
		return r.last
	}
	g := r.groups[id]
	if g == nil {
		g = &groupLog{id: id}
		r.groups[id] = g
	}
	r.last = g
	return g
}

// replayCold indexes the entries and snapshots in cold segments, which are older than the data in
// the hot segments.
func (r *recovery) replayCold() error {
	r.coldEnd = make(map[*segment]scanResult)
	r.coldParts = make(map[snapshotPartKey]recordLocation)
	older := make(map[*groupLog][]entryRun)
	for _, s := range r.cold {
		res, err := r.eachSpan(s, func(p *recordSpan) error {
			rec, g := &p.record, r.groups[p.group]
			if g == nil || !g.mu.exists {
				return nil
			}
			switch {
			case rec.isEntry() && !g.app.horizon.hides(s) && p.end()-1 > g.mu.base.Index:
				older[g] = appendEntries(older[g], s, rec.index, rec.term, p.offs, p.bytes)
			case rec.kind == kindChunk && !g.app.snapHorizon.hides(s):
				r.coldParts[snapshotPartKey{rec.group, rec.index, rec.term}] = p.location(s)
			case rec.kind == kindSnapshot && !g.app.snapHorizon.hides(s):
				r.assembleSnapshot(unverifiedSnapshot{g: g, seg: s, index: rec.index, parts: rec.term})
			}
			return nil
		})
		if err != nil {
			if err = r.problem(err); err != nil {
				return err
			}
			continue
		}
		s.off, s.batch = res.end, res.batch
		s.end.Store(res.end)
		r.coldEnd[s] = res
		r.bytes += res.end
		r.records += res.records
	}
	for _, e := range r.ends {
		r.assembleSnapshot(e)
	}
	for _, g := range r.groups {
		g.mu.prepend(append(older[g], g.mu.carried...))
		g.mu.carried = nil
	}
	return nil
}

// snapshotPartKey identifies one chunk of a snapshot.
type snapshotPartKey struct{ group, index, part uint64 }

// unverifiedSnapshot is a snapshot whose final record was found, but whose chunks have not been
// located yet.
type unverifiedSnapshot struct {
	g            *groupLog
	seg          *segment
	index, parts uint64
}

// assembleSnapshot locates the chunks of a snapshot in hot and cold segments. It installs the
// snapshot if it is complete and newer than the group's current snapshot.
func (r *recovery) assembleSnapshot(e unverifiedSnapshot) {
	d := &e.g.mu.groupIndex
	if e.index <= d.snap.index && len(d.snap.parts) > 0 {
		return
	}
	s := snapshotLocation{index: e.index, end: e.seg}
	for i := range e.parts {
		k := snapshotPartKey{e.g.id, e.index, i}
		p, ok := r.hotParts[k]
		if !ok {
			p, ok = r.coldParts[k]
		}
		if !ok {
			return
		}
		s.parts = append(s.parts, p)
		s.size += uint64(p.len)
	}
	d.snap = s
}

// prepend inserts older entries before the ones that are already in the index. The given entryRun
// values may be unordered and may overlap. If an entry is already indexed, its existing location is
// kept.
func (g *groupIndex) prepend(runs []entryRun) {
	slices.SortFunc(runs, func(a, b entryRun) int {
		return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(b.end(), a.end()))
	})
	limit := ^uint64(0)
	if len(g.runs) > 0 {
		limit = g.runs[0].first
	}
	next := g.base.Index + 1
	out := make([]entryRun, 0, len(runs)+len(g.runs))
	for _, r := range runs {
		if r.end() <= next || r.first >= limit || next >= limit {
			continue
		}
		if r.end() > limit {
			r.cutTail(limit)
		}
		if r.first < next {
			r.cutHead(next)
		}
		out = append(out, r)
		next = r.end()
	}
	g.runs = append(out, g.runs...)
}

// checkGroups finalizes each group's state and reports gaps in its entries, which indicate a lost
// or truncated segment.
func (r *recovery) checkGroups() error {
	for _, id := range slices.Sorted(maps.Keys(r.groups)) {
		g := r.groups[id]
		d, a := &g.mu.groupIndex, &g.app
		d.partial = snapshotLocation{}
		d.trim()
		next := d.base.Index + 1
		for i := range d.runs {
			if d.runs[i].first != next {
				if err := r.problem(r.gapError(g, next, d.runs[i].first)); err != nil {
					return err
				}
			}
			next = d.runs[i].end()
		}
		d.horizon = a.horizon
		a.exists, a.base, a.last, a.snap = d.exists, d.base, d.last(), d.snap.index
		a.state.Commit = max(a.state.Commit, a.base.Index)
		if a.exists && a.state.Commit > a.last {
			if err := r.problem(r.gapError(g, a.last+1, a.state.Commit+1)); err != nil {
				return err
			}
		}
	}
	return nil
}

// gapError returns an error for the missing entries [from, to). If a cold segment is unsealed, the
// error names the first such segment as the likely location of the entries.
func (r *recovery) gapError(g *groupLog, from, to uint64) error {
	e := &CorruptError{What: fmt.Sprintf("Raft group %d is missing entries %d to %d", g.id, from, to-1)}
	for _, s := range r.cold {
		if end, ok := r.coldEnd[s]; ok && !end.sealed {
			e.File, e.Offset = s.name, end.end
			e.What = string(end.fault) + "; " + e.What
			break
		}
	}
	return e
}
