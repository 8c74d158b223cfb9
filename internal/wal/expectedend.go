package wal

import (
	"fmt"
	"maps"
	"slices"
)

// Position is how far a log has reached on disk.
type Position struct {
	Log    uint64 // which log it is: the random number that all its segments carry; 0: no log
	Epoch  uint64 // of the segment where it ends; 0: nothing was written yet
	Offset int64  // where in it, in bytes
}

// ExpectedEnd is how far the log must reach, according to records outside of it. A log that lost
// its end, was replaced by an older copy, or is gone looks like one that was written less: only
// with this it does not pass for whole.
type ExpectedEnd struct {
	// End is what Log.End gave at any time before; the zero Position if nobody knows.
	End Position
	// Applied says by group up to which entry a state machine has stored, outside of the log, what
	// its entries did.
	Applied map[uint64]uint64
}

// compare reports a log that ends before what is known of it.
func (r *recovery) compare(k *ExpectedEnd) error {
	if len(r.hot) == 0 {
		return r.compareEmpty(k)
	}
	s := r.hot[len(r.hot)-1]
	end := Position{Log: r.seed, Epoch: s.epoch, Offset: r.tail.end}
	switch {
	case k.End.Log != 0 && k.End.Log != end.Log:
		return r.problem(s.corrupt(0, "the segment is of another log than the one that was here before"))
	case end.Epoch < k.End.Epoch:
		return r.problem(s.corrupt(end.Offset, "the log ends here, and had gone on in another segment: files are missing, or older copies of them were put here"))
	case end.Epoch == k.End.Epoch && end.Offset < k.End.Offset:
		return r.problem(s.corrupt(end.Offset, fmt.Sprintf("the log ends here, and had reached offset %d: its end is lost, or the file is an older copy", k.End.Offset)))
	}
	ahead, example := 0, ""
	for _, id := range slices.Sorted(maps.Keys(k.Applied)) {
		last := uint64(0)
		if g := r.groups[id]; g != nil {
			last = g.app.last
		}
		if applied := k.Applied[id]; applied > last {
			if ahead++; ahead == 1 {
				example = fmt.Sprintf("group %d ends at entry %d and has applied %d", id, last, applied)
			}
		}
	}
	if ahead == 0 {
		return nil
	}
	return r.problem(s.corrupt(end.Offset, fmt.Sprintf("the log ends here, and the state that was applied from it is ahead in %d groups (%s): its end is lost, or files are older copies", ahead, example)))
}

// compareEmpty reports a log that has nothing and should have something.
func (r *recovery) compareEmpty(k *ExpectedEnd) error {
	applied := false
	for _, index := range k.Applied {
		applied = applied || index > 0
	}
	switch {
	case len(r.segs) > 0 && (r.marked || len(r.cold) > 0 || k.End.Log != 0 || applied):
		return r.problem(r.segs[0].corrupt(0, "there is no sound header, here or in any other segment: the log has lost its beginning"))
	case r.marked || k.End.Log != 0 || applied:
		return r.problem(&CorruptError{What: fmt.Sprintf("%s has no segment, and a log was there before: its files are missing", r.dir)})
	}
	return nil
}

// checkLengths reports segments that are shorter than they were made.
func (r *recovery) checkLengths() error {
	for _, s := range slices.Concat(r.hot, r.cold) {
		if s.missing > 0 {
			if err := r.problem(s.corrupt(s.size, fmt.Sprintf("the file ends here: its last %d bytes are missing", s.missing))); err != nil {
				return err
			}
		}
	}
	return nil
}
