package wal

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// EntryRange identifies the entries [First, End) of a Raft group.
type EntryRange struct{ Group, First, End uint64 }

// Replay calls the function each for the entries in the given ranges. The entries of each Raft
// group are passed in index order. Replay reads the log in a single pass. The groups' entries are
// interleaved, so reading one group at a time would read the log once per group.
//
// All entries in the ranges must be on disk. An entry is valid only until the callback returns. If
// the callback returns false, the rest of that group's range is skipped. The possible errors are
// CorruptError, ErrCompacted, ErrUnavailable and any error from Options.Progress.
func (l *Log) Replay(spans []EntryRange, each func(group uint64, e *Entry) (more bool)) error {
	r := replayState{l: l, open: make(map[uint64]*replayProgress, len(spans)), each: each}
	for _, s := range spans {
		if g := l.lookup(s.Group); g != nil && s.First < s.End {
			r.open[s.Group] = &replayProgress{EntryRange: s, g: g}
		}
	}
	if len(r.open) > 1 {
		if err := r.scanLog(); err != nil {
			return l.handleReadError(err)
		}
	}
	// Read the ranges that the scan did not cover.
	for _, id := range slices.Sorted(maps.Keys(r.open)) {
		if err := r.readUpTo(r.open[id], r.open[id].End); err != nil {
			return err
		}
	}
	return nil
}

// replayState holds the state of one Replay call.
type replayState struct {
	l      *Log
	view   segmentReadBuffer
	reader Reader
	open   map[uint64]*replayProgress // unfinished ranges, by group ID
	each   func(group uint64, e *Entry) (more bool)
	e      Entry // the entry being delivered
}

// replayProgress is a range being replayed. All entries before First have been delivered.
type replayProgress struct {
	EntryRange
	g    *groupLog
	runs []entryRun // entries that the scan has yet to reach, in order
}

// segmentRange is the part of a segment that contains requested entries.
type segmentRange struct {
	seg      *segment
	from, to int64 // offsets of the first and last requested record
	wanted   int64 // approximate size of the requested entries, in bytes
}

// isSparse reports whether reading the requested entries individually is cheaper than scanning the
// whole range.
func (r *segmentRange) isSparse() bool { return r.to-r.from > 4*r.wanted }

// scanLog scans the log once, and skips segments in which the requested entries are sparse. Such
// segments are common: typically a few quiet groups have requested entries spread across the whole
// log, while the requested entries of the busy groups are all near its end.
func (r *replayState) scanLog() error {
	todo, err := r.planScan()
	defer func() {
		for _, t := range todo {
			t.seg.refs.Add(-1)
		}
	}()
	if err != nil {
		return err
	}
	total, sparse := int64(0), make(map[*segment]bool)
	for _, t := range todo {
		sparse[t.seg] = t.isSparse()
		if !t.isSparse() {
			total += t.to - t.from
		}
	}
	r.view.read = newProgressCounter(total, r.l.opt.Progress)
	for _, id := range slices.Sorted(maps.Keys(r.open)) {
		s := r.open[id]
		s.runs = slices.DeleteFunc(s.runs, func(run entryRun) bool { return sparse[run.seg] })
		if err := r.nextRun(s); err != nil {
			return err
		}
	}
	for _, t := range todo {
		if t.isSparse() {
			continue
		}
		if err := r.scan(t); err != nil {
			return err
		}
	}
	return nil
}

// planScan returns the segment ranges to scan, in log order, and pins their segments.
func (r *replayState) planScan() ([]*segmentRange, error) {
	found := make(map[*segment]*segmentRange)
	var todo []*segmentRange
	for _, s := range r.open {
		s.g.mu.RLock()
		s.runs = s.runsInOrder()
		for i := range s.runs {
			run := &s.runs[i]
			t := found[run.seg]
			if t == nil {
				t = &segmentRange{seg: run.seg, from: run.seg.size}
				found[run.seg] = t
				todo = append(todo, t)
				run.seg.refs.Add(1)
			}
			from, to := s.offsets(run)
			t.from, t.to = min(t.from, from), max(t.to, to)
			t.wanted += run.bytes * int64(min(run.end(), s.End)-max(run.first, s.First)) / int64(len(run.offs))
		}
		_, err := s.g.mu.term(s.First) // fails if the first entry is not in the log
		s.g.mu.RUnlock()
		if err != nil {
			return todo, fmt.Errorf("wal: Raft group %d, entry %d: %w", s.Group, s.First, err)
		}
	}
	slices.SortFunc(todo, func(a, b *segmentRange) int { return cmp.Compare(a.seg.epoch, b.seg.epoch) })
	return todo, nil
}

// runsInOrder returns the runs of p's range that a sequential scan of the log can deliver in index
// order. It omits entries that the reclaimer has moved out of order, either by copying them to a
// cold segment or by appending them again behind entries with higher indexes. The omitted entries
// are contiguous on disk, and are read directly when they are needed. The caller must hold the
// group's mutex.
func (p *replayProgress) runsInOrder() (runs []entryRun) {
	d := &p.g.mu.groupIndex
	epoch, next := uint64(math.MaxUint64), int64(0) // log position of the following entryRun
	for _, run := range slices.Backward(d.runs[d.find(p.First):]) {
		if run.first >= p.End || run.seg.copies {
			continue
		}
		if from, to := p.offsets(&run); run.seg.epoch < epoch || run.seg.epoch == epoch && to < next {
			runs, epoch, next = append(runs, run), run.seg.epoch, from
		}
	}
	slices.Reverse(runs)
	return runs
}

// offsets returns the offsets of the run's first and last record within the requested range.
func (p *replayProgress) offsets(run *entryRun) (from, to int64) {
	return run.offset(max(run.first, p.First)), run.offset(min(run.end(), p.End) - 1)
}

// scan reads a segment range and delivers each entry that is the next one expected by its group.
func (r *replayState) scan(t *segmentRange) error {
	if err := r.view.setSegment(t.seg); err != nil {
		return err
	}
	epoch := t.seg.epoch32()
	for off := t.from; off <= t.to && len(r.open) > 0; {
		rec, n, f, err := r.view.record(off, r.l.salt, epoch)
		if err != nil {
			return err
		}
		if f != decodeOK {
			return t.seg.corrupt(off, string(f))
		}
		s := r.open[rec.group]
		if s != nil && rec.isEntry() && rec.index == s.First && s.runs[0].seg == t.seg && s.runs[0].offset(s.First) == off {
			r.e = Entry{Index: rec.index, Term: rec.term, Tag: rec.tag, Data: rec.payload}
			if r.deliver(s, &r.e) && s.First == s.runs[0].end() {
				s.runs = s.runs[1:]
				if err := r.nextRun(s); err != nil {
					return err
				}
			}
		}
		off += int64(n)
	}
	return nil
}

// nextRun delivers the entries that precede the next entryRun in s.runs. The scan will not find
// these entries, so nextRun reads them directly. If s.runs is empty, it delivers the rest of the
// range.
func (r *replayState) nextRun(s *replayProgress) error {
	if len(s.runs) == 0 {
		return r.readUpTo(s, s.End)
	}
	return r.readUpTo(s, s.runs[0].first)
}

// readUpTo delivers the range's remaining entries before index end, using Log.Read.
func (r *replayState) readUpTo(s *replayProgress, end uint64) error {
	for s.First < end {
		es, err := r.l.Read(&r.reader, s.Group, s.First, end, readAhead)
		if err != nil {
			return err
		}
		for i := range es {
			if !r.deliver(s, &es[i]) {
				return nil
			}
		}
	}
	return nil
}

// deliver passes an entry to the callback, and reports whether the replay of its range continues.
func (r *replayState) deliver(s *replayProgress, e *Entry) (more bool) {
	s.First++
	more = r.each(s.Group, e) && s.First < s.End
	if !more {
		delete(r.open, s.Group)
	}
	return more
}
