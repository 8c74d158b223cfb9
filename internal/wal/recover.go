package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// recovery reads a directory and finds out what the log is. It writes nothing,
// so that Check can use it too.
type recovery struct {
	fs     vfs.FS
	dir    string
	write  bool // open the files for writing
	groups map[uint64]*groupLog
	sc     segmentScanner

	segs    []*segment // all files, by number
	hot     []*segment // the chain, oldest first
	cold    []*segment // by epoch
	free    []*segment
	oldest  uint64
	seed    uint64
	marked  bool   // the log had been made completely
	epoch   uint64 // the highest seen
	tail    scanResult
	coldEnd map[*segment]scanResult

	// Parts of snapshots, and ends of some whose first parts are not in the chain.
	hotParts, coldParts map[snapshotPartKey]recordLocation
	ends                []unverifiedSnapshot

	view  segmentReadBuffer
	index []byte     // of the segment in view
	span  recordSpan // that is being replayed
	last  *groupLog  // of the last record, to save a look-up
	// problem is called with what is wrong. The recovery goes on as well as it
	// can if it gives nil, or ends with the error that it gives.
	problem  func(error) error
	progress func(done, total int64) error // of Options
	bytes    int64
	records  int
	writes   int64 // that those of the hot segments came by
}

// run reads the log and compares it with what is known of it.
func (r *recovery) run(known *ExpectedEnd) (err error) {
	r.hotParts = make(map[snapshotPartKey]recordLocation)
	if r.marked, err = isMarked(r.fs, r.dir); err != nil {
		return err
	}
	if err := r.openAll(); err != nil {
		return err
	}
	r.view.read = r.meter()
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
	return r.compare(known)
}

// meter tells progress of how much is read. The newest segment is read twice, and free ones are
// not: it is a measure, no account.
func (r *recovery) meter() func(int) error {
	total := int64(0)
	for _, s := range r.segs {
		if s.epoch != 0 && s.class != classFree {
			total += s.size
		}
	}
	return metered(total, r.progress)
}

// metered counts what is read for an Options.Progress, which may be nil.
func metered(total int64, progress func(done, total int64) error) func(int) error {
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

// findChain finds the newest segment in use, which says what the oldest one is,
// and follows the chain from the one to the other.
func (r *recovery) findChain() error {
	byEpoch := make(map[uint64]*segment)
	var used []*segment // by epoch; a stamped one may still be part of the chain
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
			err := r.problem(&CorruptError{What: fmt.Sprintf("the segment of epoch %d, before %s, is missing or its header is damaged", s.prev, s.name)})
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

// findNewest finds the hot segment with the highest epoch that was written to,
// and in it where the chain begins.
func (r *recovery) findNewest(used []*segment) (*segment, error) {
	followed := make(map[uint64]bool) // epochs that have an unused successor
	for _, s := range slices.Backward(used) {
		if s.class == classCold && s.prev == 0 {
			// made as a cold one; the first segment of a log is never stamped while it is the
			// newest
			continue
		}
		if err := r.view.show(s); err != nil {
			return nil, err
		}
		oldest := s.oldest
		res, err := r.sc.scan(&r.view, headerPage, func(off int64, rec *record) error {
			if rec.kind != kindOldest {
				return nil
			}
			if rec.index > s.epoch {
				return r.problem(s.corrupt(off, "the log begins after its end"))
			}
			oldest = max(oldest, rec.index)
			return nil
		})
		if err != nil {
			return nil, err
		}
		if !res.sealed {
			if err := r.sc.judgeTail(&r.view, res); err != nil {
				if err = r.problem(err); err != nil {
					return nil, err
				}
			}
		}
		if res.records == 0 && s.prev != 0 {
			followed[s.prev] = true
			continue // prepared, or never synced
		}
		if res.next != 0 && !followed[s.epoch] {
			err := r.problem(&CorruptError{What: fmt.Sprintf("the segment of epoch %d, after %s, is missing or its header is damaged", res.next, s.name)})
			if err != nil {
				return nil, err
			}
		}
		r.oldest, r.tail = oldest, res
		return s, nil
	}
	return nil, nil
}

// replayHot rebuilds the index from the chain, as the writer built it.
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

// replay does what records of the chain say.
func (r *recovery) replay(s *segment, p *recordSpan) error {
	rec, off := &p.record, p.location(s).off
	if rec.kind == kindOldest {
		return nil
	}
	defer r.noteEpochs(r.group(rec.group))
	g := r.group(rec.group)
	d, a := &g.mu.groupIndex, &g.app
	var stale []*segment
	switch rec.kind {
	case kindEntry, kindCarry:
		if rec.index == 0 || p.end() < rec.index {
			return r.problem(s.corrupt(off, fmt.Sprintf("group %d: entry %d", g.id, rec.index)))
		}
		if rec.kind == kindCarry {
			d.carry(s, p)
			return nil
		}
		if last := d.last(); len(d.runs) > 0 && rec.index > last+1 {
			return r.problem(s.corrupt(off, fmt.Sprintf("group %d: entry %d after %d", g.id, rec.index, last)))
		}
		stale = d.add(s, rec.index, rec.term, p.offs, p.bytes)
	case kindState:
		if len(rec.payload) != voteSize {
			return r.problem(s.corrupt(off, "hard state of a wrong length"))
		}
		d.exists, d.commit = true, rec.index
		a.state = HardState{Term: rec.term, Vote: binary.LittleEndian.Uint64(rec.payload), Commit: rec.index}
		a.stateSeg = s
	case kindBase:
		reset := rec.tag == resetTag
		if reset && len(rec.payload) != 24 {
			return r.problem(s.corrupt(off, "reset of a wrong length"))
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
			return r.problem(s.corrupt(off, "horizon of a wrong length"))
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

// carry notes an entry that was appended again. The chain has it already, if the
// segment where it first stood is still part of it.
func (d *groupIndex) carry(s *segment, p *recordSpan) {
	if d.find(p.index) == len(d.runs) {
		d.carried = appendEntries(d.carried, s, p.index, p.term, p.offs, p.bytes)
	}
}

// noteEpochs keeps epochs from being given out again that a horizon hides,
// though the segments that had them may have been removed.
func (r *recovery) noteEpochs(g *groupLog) {
	r.epoch = max(r.epoch, g.app.horizon.cold, g.app.snapHorizon.cold)
}

func (r *recovery) endSnapshot(s *segment, off int64, d *groupIndex, rec *record) error {
	if len(rec.payload) != 8 {
		return r.problem(s.corrupt(off, "end of snapshot of a wrong length"))
	}
	if !d.endSnapshot(s, rec.index, int(rec.term), binary.LittleEndian.Uint64(rec.payload)) {
		// Its beginning is gone from the chain: it is in a cold segment, or
		// the whole is.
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

// replayCold fills in what is older than the chain.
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
				r.collect(unverifiedSnapshot{g: g, seg: s, index: rec.index, parts: rec.term})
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
		r.collect(e)
	}
	for _, g := range r.groups {
		g.mu.prepend(append(older[g], g.mu.carried...))
		g.mu.carried = nil
	}
	return nil
}

// snapshotPartKey names a part of a snapshot.
type snapshotPartKey struct{ group, index, part uint64 }

// unverifiedSnapshot is a snapshot whose last record was found, and whose parts still have to be
// looked for.
type unverifiedSnapshot struct {
	g            *groupLog
	seg          *segment
	index, parts uint64
}

// collect takes a snapshot whose parts stand in cold segments, or in these and
// in the chain, if it is newer than the one known and all of it is there.
func (r *recovery) collect(e unverifiedSnapshot) {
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

// prepend puts runs of entries, in any order and with repetitions, before those
// that are there. Where both have an entry, the latter count.
func (d *groupIndex) prepend(runs []entryRun) {
	slices.SortFunc(runs, func(a, b entryRun) int {
		return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(b.end(), a.end()))
	})
	limit := ^uint64(0)
	if len(d.runs) > 0 {
		limit = d.runs[0].first
	}
	next := d.base.Index + 1
	out := make([]entryRun, 0, len(runs)+len(d.runs))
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
	d.runs = append(out, d.runs...)
}

// checkGroups finds holes, which are what lost segments and lost tails leave.
func (r *recovery) checkGroups() error {
	ids := make([]uint64, 0, len(r.groups))
	for id := range r.groups {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids {
		g := r.groups[id]
		d, a := &g.mu.groupIndex, &g.app
		d.partial = snapshotLocation{}
		d.trim()
		next := d.base.Index + 1
		for i := range d.runs {
			if d.runs[i].first != next {
				if err := r.problem(r.hole(g, next, d.runs[i].first)); err != nil {
					return err
				}
			}
			next = d.runs[i].end()
		}
		d.horizon = a.horizon
		a.exists, a.base, a.last, a.snap = d.exists, d.base, d.last(), d.snap.index
		a.state.Commit = max(a.state.Commit, a.base.Index)
		if a.exists && a.state.Commit > a.last {
			if err := r.problem(r.hole(g, a.last+1, a.state.Commit+1)); err != nil {
				return err
			}
		}
	}
	return nil
}

// hole describes missing entries, and where they may have been.
func (r *recovery) hole(g *groupLog, from, to uint64) error {
	e := &CorruptError{What: fmt.Sprintf("group %d lacks the entries %d to %d", g.id, from, to-1)}
	for _, s := range r.cold {
		if end, ok := r.coldEnd[s]; ok && !end.sealed {
			e.File, e.Offset = s.name, end.end
			e.What = string(end.fault) + "; " + e.What
			break
		}
	}
	return e
}
