package wal

import (
	"fmt"
	"maps"
	"slices"
)

// Position identifies the end of the data that a log has on disk.
type Position struct {
	Log    uint64 // random log ID stored in every segment header; 0 means no log
	Epoch  uint64 // epoch of the last segment; 0 if the log is empty
	Offset int64  // byte offset in that segment
}

// ExpectedEnd describes how far the log must reach, according to data stored outside of it. Without
// this information, a log that was truncated, deleted or replaced by an older copy cannot be
// distinguished from a valid shorter log.
type ExpectedEnd struct {
	// End is a position that Log.End returned earlier, or the zero Position if none is known.
	End Position
	// Applied maps each Raft group ID to the index of the last entry whose effects the group's
	// state machine has stored outside of the log.
	Applied map[uint64]uint64
}

// checkExpectedEnd reports a problem if the log ends before the expected end k.
func (r *recovery) checkExpectedEnd(k *ExpectedEnd) error {
	if len(r.hot) == 0 {
		return r.checkExpectedEmpty(k)
	}
	s := r.hot[len(r.hot)-1]
	end := Position{Log: r.seed, Epoch: s.epoch, Offset: r.tail.end}
	switch {
	case k.End.Log != 0 && k.End.Log != end.Log:
		return r.problem(s.corrupt(0, "this segment file does not belong to the write-ahead log that was previously stored in this directory"))
	case end.Epoch < k.End.Epoch:
		return r.problem(s.corrupt(end.Offset, "the log ends at this offset, but previously continued in a later segment file: files are missing or were replaced by older copies"))
	case end.Epoch == k.End.Epoch && end.Offset < k.End.Offset:
		return r.problem(s.corrupt(end.Offset, fmt.Sprintf("the log ends at this offset, but previously extended to offset %d: the file was truncated or replaced by an older copy", k.End.Offset)))
	}
	ahead, example := 0, ""
	for _, id := range slices.Sorted(maps.Keys(k.Applied)) {
		last := uint64(0)
		if g := r.groups[id]; g != nil {
			last = g.app.last
		}
		if applied := k.Applied[id]; applied > last {
			ahead++
			if ahead == 1 {
				example = fmt.Sprintf("the log of Raft group %d ends at entry %d, but entry %d was already applied", id, last, applied)
			}
		}
	}
	if ahead == 0 {
		return nil
	}
	return r.problem(s.corrupt(end.Offset, fmt.Sprintf("the log ends at this offset, but %d Raft groups have already applied later entries (%s): the log was truncated or replaced by an older copy", ahead, example)))
}

// checkExpectedEmpty reports a problem if the log is empty but is expected to contain data.
func (r *recovery) checkExpectedEmpty(k *ExpectedEnd) error {
	applied := false
	for _, index := range k.Applied {
		applied = applied || index > 0
	}
	switch {
	case len(r.segs) > 0 && (r.formatFileFound || len(r.cold) > 0 || k.End.Log != 0 || applied):
		return r.problem(r.segs[0].corrupt(0, "no log segment has a valid header: the start of the log is lost"))
	case r.formatFileFound || k.End.Log != 0 || applied:
		return r.problem(&CorruptError{What: fmt.Sprintf("the write-ahead log files are missing: %s previously held a log, but now contains no segment files", r.dir)})
	}
	return nil
}

// checkLengths reports a problem for each segment file that is shorter than the size in its header.
func (r *recovery) checkLengths() error {
	for _, s := range slices.Concat(r.hot, r.cold) {
		if s.missing > 0 {
			if err := r.problem(s.corrupt(s.size, fmt.Sprintf("the file is truncated: its last %d bytes are missing", s.missing))); err != nil {
				return err
			}
		}
	}
	return nil
}
