package wal

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// EntryRange is a part of the log of a group: the entries from First up to, not including, End.
type EntryRange struct{ Group, First, End uint64 }

// Replay hands over the entries of many groups, those of each in the order of their indexes, with
// one pass over the log: reading one group after the other would read all of it for each, since
// they stand among each other. e is good during the call; false from each ends the span of its
// group. All of it must be on disk. Error: CorruptError, ErrCompacted, ErrUnavailable, or that of
// Options.Progress.
func (l *Log) Replay(spans []EntryRange, each func(group uint64, e *Entry) (more bool)) error {
	r := replayState{l: l, open: make(map[uint64]*replayProgress, len(spans)), each: each}
	for _, s := range spans {
		if g := l.lookup(s.Group); g != nil && s.First < s.End {
			r.open[s.Group] = &replayProgress{EntryRange: s, g: g}
		}
	}
	if len(r.open) > 1 {
		if err := r.pass(); err != nil {
			return l.distrust(err)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(r.open)) { // for which no pass pays
		if err := r.readUpTo(r.open[id], r.open[id].End); err != nil {
			return err
		}
	}
	return nil
}

// replayState is a Replay under way.
type replayState struct {
	l      *Log
	view   segmentReadBuffer
	reader Reader
	open   map[uint64]*replayProgress // spans that are not at their end, by group
	each   func(group uint64, e *Entry) (more bool)
	e      Entry // that is being handed over
}

// replayProgress is a range that is being replayed: everything before First was handed over.
type replayProgress struct {
	EntryRange
	g    *groupLog
	runs []entryRun // that the pass has still to come to, in order
}

// segmentRange is the part of a segment in which somebody's entries stand.
type segmentRange struct {
	seg      *segment
	from, to int64 // offsets of records, both included
	wanted   int64 // bytes of it, roughly
}

// sparse tells whether it is cheaper to read each entry by itself than all that stands between.
func (t *segmentRange) sparse() bool { return t.to-t.from > 4*t.wanted }

// pass goes over the log once, but for segments in which the little that is wanted stands far
// apart: a few quiet groups have their entries all over the log, and the busy ones at its end.
func (r *replayState) pass() error {
	todo, err := r.survey()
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
		if sparse[t.seg] = t.sparse(); !t.sparse() {
			total += t.to - t.from
		}
	}
	r.view.read = metered(total, r.l.opt.Progress)
	for _, id := range slices.Sorted(maps.Keys(r.open)) {
		s := r.open[id]
		s.runs = slices.DeleteFunc(s.runs, func(run entryRun) bool { return sparse[run.seg] })
		if err := r.nextRun(s); err != nil {
			return err
		}
	}
	for _, t := range todo {
		if t.sparse() {
			continue
		}
		if err := r.scan(t); err != nil {
			return err
		}
	}
	return nil
}

// survey finds the stretches that the pass goes over, in the order of the log, and pins their
// segments.
func (r *replayState) survey() ([]*segmentRange, error) {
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
		_, err := s.g.mu.term(s.First) // why there is none
		s.g.mu.RUnlock()
		if err != nil {
			return todo, fmt.Errorf("wal: group %d, entry %d: %w", s.Group, s.First, err)
		}
	}
	slices.SortFunc(todo, func(a, b *segmentRange) int { return cmp.Compare(a.seg.epoch, b.seg.epoch) })
	return todo, nil
}

// runsInOrder gives the runs of a span that a pass meets one after the other. It leaves out what
// the reclaimer has copied, or appended again behind what follows it: that stands together, and is
// read when its turn comes. The caller holds the group's mutex.
func (s *replayProgress) runsInOrder() (runs []entryRun) {
	d := &s.g.mu.groupIndex
	epoch, next := uint64(math.MaxUint64), int64(0) // where the run after this one begins
	for _, run := range slices.Backward(d.runs[d.find(s.First):]) {
		if run.first >= s.End || run.seg.copies {
			continue
		}
		if from, to := s.offsets(&run); run.seg.epoch < epoch || run.seg.epoch == epoch && to < next {
			runs, epoch, next = append(runs, run), run.seg.epoch, from
		}
	}
	slices.Reverse(runs)
	return runs
}

// offsets are those of the first and the last record of a run that belong to the span.
func (s *replayProgress) offsets(run *entryRun) (from, to int64) {
	return run.offset(max(run.first, s.First)), run.offset(min(run.end(), s.End) - 1)
}

// scan hands over what stands in a stretch and is next in its group.
func (r *replayState) scan(t *segmentRange) error {
	if err := r.view.show(t.seg); err != nil {
		return err
	}
	epoch := t.seg.epoch32()
	for off := t.from; off <= t.to && len(r.open) > 0; {
		rec, n, f, err := r.view.record(off, r.l.salt, epoch)
		if err != nil {
			return err
		}
		if f != sound {
			return t.seg.corrupt(off, string(f))
		}
		s := r.open[rec.group]
		if s != nil && rec.isEntry() && rec.index == s.First && s.runs[0].seg == t.seg && s.runs[0].offset(s.First) == off {
			r.e = Entry{Index: rec.index, Term: rec.term, Tag: rec.tag, Data: rec.payload}
			if r.hand(s, &r.e) && s.First == s.runs[0].end() {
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

// nextRun hands over what comes before the next run that the pass will meet.
func (r *replayState) nextRun(s *replayProgress) error {
	if len(s.runs) == 0 {
		return r.readUpTo(s, s.End)
	}
	return r.readUpTo(s, s.runs[0].first)
}

// readUpTo hands over the entries of a span before an index, reading them where they stand.
func (r *replayState) readUpTo(s *replayProgress, end uint64) error {
	for s.First < end {
		es, err := r.l.Read(&r.reader, s.Group, s.First, end, readAhead)
		if err != nil {
			return err
		}
		for i := range es {
			if !r.hand(s, &es[i]) {
				return nil
			}
		}
	}
	return nil
}

// hand hands an entry over; false: its span has ended.
func (r *replayState) hand(s *replayProgress, e *Entry) (more bool) {
	s.First++
	if more = r.each(s.Group, e) && s.First < s.End; !more {
		delete(r.open, s.Group)
	}
	return more
}
