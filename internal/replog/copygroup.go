package replog

import "github.com/millrace-mq/millrace/internal/wal"

// Copy copies what a log has of a group into another one, in place of what that may have. Nobody
// else may use either. ok is false, and nothing is done, if there is none, or a replica that had
// just begun and lacks something.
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
