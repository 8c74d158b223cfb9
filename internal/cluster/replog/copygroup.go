package replog

import "github.com/millrace-mq/millrace/internal/store/wal"

// Copy copies a group's replica from one WAL to another, replacing any existing replica in the
// destination. The caller must have exclusive use of both logs. Copy returns false and changes
// nothing if the source has no replica of the group, or has one that recently joined and is
// incomplete.
func Copy(from, to *wal.Log, group uint64) (ok bool, err error) {
	info, err := from.Info(group)
	if err != nil {
		return false, nil
	}
	snap, err := from.Snapshot(group)
	if err != nil {
		return false, err
	}
	env, err := decodeEnvelope(snap.Data)
	if err != nil || len(env.conf.nodes) == 0 || info.Last < env.applied {
		return false, err
	}
	if _, err := to.Info(group); err == nil {
		if err := to.Remove(group, nil); err != nil {
			return false, err
		}
	}
	base := wal.CompactionPoint{Index: info.Base.Index, Term: info.Base.Term, Reset: true}
	if err := to.Append(&wal.GroupUpdate{Group: group, Snapshot: &snap, Base: &base, State: &info.State}, nil); err != nil {
		return false, err
	}
	var r wal.Reader
	for next := base.Index + 1; next <= info.Last; {
		entries, err := from.Read(&r, group, next, info.Last+1, 1<<20)
		if err == nil {
			err = to.Append(&wal.GroupUpdate{Group: group, Entries: entries}, nil)
		}
		if err != nil {
			return false, err
		}
		next += uint64(len(entries))
	}
	return true, to.Sync()
}
