package wal

import (
	"errors"
	"iter"
	"maps"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// CheckReport is what Check found.
type CheckReport struct {
	Segments int
	Free     int   // segments without content
	Records  int   // sound ones
	Bytes    int64 // of sound records and headers
	Groups   []GroupCheckReport
	// TornTail tells that the last write was interrupted. Open would cut it.
	TornTail bool
	// Problems are damages, each a CorruptError. A log with any is not opened.
	Problems []error
}

// GroupCheckReport is what a log holds of a group.
type GroupCheckReport struct {
	ID          uint64
	First, Last uint64 // indexes of entries; First > Last if there are none
	State       HardState
	Snapshot    uint64 // index of the newest snapshot; 0 none
}

// Check reads a log without changing anything and verifies what Open verifies,
// but goes on after a problem. It takes the lock, so it fails with vfs.ErrLocked
// while a process has the log open. The error is for what kept it from looking;
// damage is in the report.
//
// known is what Open would compare it with.
//
// each, if not nil, is called with the newest snapshot of every group, by id, and
// the entries after it, whose Data is good until the next one; an error that it
// gives is one more problem. While there are others there are no entries: what
// should be there is not known for certain.
func Check(fs vfs.FS, dir string, known ExpectedEnd, each func(group uint64, s Snapshot, after iter.Seq2[Entry, error]) error) (rep CheckReport, err error) {
	r := &recovery{fs: fs, dir: dir, groups: make(map[uint64]*groupLog)}
	r.problem = func(err error) error {
		rep.Problems = append(rep.Problems, err)
		return nil
	}
	lock, err := fs.Lock(path.Join(dir, lockName))
	if errors.Is(err, vfs.ErrNotExist) { // there is no folder
		return rep, r.compareEmpty(&known)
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

// entries gives those of a group from an index on. After an error there are no more.
func (r *recovery) entries(g *groupLog, from uint64) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		// a record does not reach beyond its segment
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
