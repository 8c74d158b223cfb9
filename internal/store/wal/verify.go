package wal

import (
	"errors"
	"iter"
	"maps"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// CheckReport is the result of Check.
type CheckReport struct {
	Segments int
	Free     int   // number of unused segments
	Records  int   // number of valid records
	Bytes    int64 // total size of valid records and headers
	Groups   []GroupCheckReport
	// TornTail is true if the last write was interrupted. Open would truncate it.
	TornTail bool
	// Problems lists the damage found, as CorruptError values. Open refuses a log that has any.
	Problems []error
}

// GroupCheckReport describes the stored state of one Raft group.
type GroupCheckReport struct {
	ID          uint64
	First, Last uint64 // indexes of entries; First > Last if there are none
	State       HardState
	Snapshot    uint64 // index of the newest snapshot; 0 if there is no snapshot
}

// Check verifies a log without modifying it. It performs the same checks as Open, but continues
// after a problem. It acquires the directory lock, so it fails with vfs.ErrLocked while the log is
// open. An error means that the check could not run; damage is listed in the report.
//
// The argument known is the expected end of the log, as in Options.ExpectedEnd.
//
// If the callback is not nil, it is called for every Raft group that has a snapshot, in the order
// of group IDs. It receives the newest snapshot and an iterator over the entries after it.
// Entry.Data is valid until the next iteration. An error from the callback is added to the
// problems. Once a problem has been found, the iterators are empty, because the entries may be
// incomplete.
func Check(fs vfs.FS, dir string, known ExpectedEnd, each func(group uint64, s Snapshot, after iter.Seq2[Entry, error]) error) (rep CheckReport, err error) {
	r := &recovery{fs: fs, dir: dir, groups: make(map[uint64]*groupLog)}
	r.problem = func(err error) error {
		rep.Problems = append(rep.Problems, err)
		return nil
	}
	lock, err := fs.Lock(path.Join(dir, lockName))
	if errors.Is(err, vfs.ErrNotExist) { // the directory does not exist
		return rep, r.checkExpectedEmpty(&known)
	}
	if err != nil {
		return rep, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	defer func() { err = errors.Join(err, r.closeAll()) }()
	if err := r.run(&known); err != nil {
		return rep, err
	}
	rep.Segments, rep.Free = len(r.segs), len(r.free)
	rep.Records, rep.Bytes = r.records, r.bytes
	rep.TornTail = len(r.hot) > 0 && !r.tail.sealed
	for _, id := range slices.Sorted(maps.Keys(r.groups)) {
		d := &r.groups[id].mu.groupIndex
		if !d.exists {
			continue
		}
		rep.Groups = append(rep.Groups, GroupCheckReport{
			ID: id, First: d.base.Index + 1, Last: d.last(), State: r.groups[id].app.state, Snapshot: d.snap.index,
		})
		if each == nil || len(d.snap.parts) == 0 {
			continue
		}
		data, err := new(Reader).readSnapshot(r.sc.salt, id, d.snap)
		if err == nil {
			after := func(func(Entry, error) bool) {}
			if len(rep.Problems) == 0 {
				after = r.entries(r.groups[id], d.snap.index+1)
			}
			err = each(id, Snapshot{Index: d.snap.index, Data: data}, after)
		}
		if err != nil {
			rep.Problems = append(rep.Problems, err)
		}
	}
	return rep, nil
}

// entries returns an iterator over a group's entries, starting at the given index. Iteration stops
// after the first error.
func (r *recovery) entries(g *groupLog, from uint64) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		// The MaxEntry that the log was written with is not known here. A generous limit is safe,
		// because reads never extend past the end of a segment.
		l := &Log{salt: r.sc.salt, opt: Options{MaxEntry: 1 << 30}}
		d := &g.mu.groupIndex
		reader := &Reader{}
		for lo := max(from, d.base.Index+1); lo <= d.last(); lo += uint64(len(reader.entries)) {
			reader.entries = reader.entries[:0]
			err := g.locate(reader, lo, d.last()+1, readAhead)
			if err == nil {
				err = l.fetch(reader, g.id, readAhead)
				reader.release()
			}
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, e := range reader.entries {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}
