package storage

import (
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"path"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// DataReport is the result of Check: statistics about a data directory and the problems found in
// it.
type DataReport struct {
	Dir    string `json:"dir"`
	Format int    `json:"format"`
	Log    struct {
		Segments     int   `json:"segments"`
		FreeSegments int   `json:"free_segments"`
		Records      int   `json:"records"`
		Bytes        int64 `json:"bytes"`
		Groups       int   `json:"groups"`
		// Interrupted is set if the last write is incomplete, as after a crash. The node discards
		// that write, which was never acknowledged.
		Interrupted bool `json:"interrupted"`
	} `json:"log"`
	// State is nil if the directory has no session store.
	State    *StateReport  `json:"state,omitempty"`
	Problems []DataProblem `json:"problems"`
}

// StateReport counts the contents of the session store. Changes that are only in the log are not
// included.
type StateReport struct {
	Tables        int64 `json:"tables"`
	Bytes         int64 `json:"bytes"`
	Sessions      int   `json:"sessions"`
	Subscriptions int   `json:"subscriptions"`
	Messages      int   `json:"messages"`
	Retained      int   `json:"retained"`
}

// DataProblem is one piece of damage that Check found.
type DataProblem struct {
	File string `json:"file"` // path relative to DataReport.Dir
	// Offset is the byte offset of the damage. It is nil if the whole file is affected or the
	// description includes the position.
	Offset *int64 `json:"offset,omitempty"`
	What   string `json:"what"`
}

// Check verifies a data directory without modifying it. It checks that:
//   - all checksums in the write-ahead log and the session store are valid
//   - no records are missing
//   - the log and the session store are consistent
//   - every state machine can be restored and can apply all later commands
//
// Damage is listed in the report. An error means that the check could not run, for example because
// the directory is missing or a node is using it.
func Check(dir string) (*DataReport, error) {
	folder, err := datadir.OpenReadOnly(vfs.OS{}, dir)
	if err != nil {
		return nil, err
	}
	c := &dataChecker{DataReport: DataReport{Dir: dir, Format: folder.StoredFormat(), Problems: []DataProblem{}}}
	applied := c.checkState()
	known, err := expectedLogEnd(folder, func(shard int) uint64 { return applied[shard] })
	if err == nil {
		err = c.checkLog(known)
	}
	// Compare the session store with the log only if both are undamaged.
	if err == nil && len(c.Problems) == 0 {
		c.checkStateReachesLog(&applied)
	}
	return &c.DataReport, errors.Join(err, folder.Close())
}

type dataChecker struct {
	DataReport
	groups map[uint64]wal.GroupCheckReport
	// For each Raft group, the log index that the session store must have reached according to the
	// group's snapshot.
	stored map[uint64]uint64
}

func (c *dataChecker) addProblem(file, format string, args ...any) {
	c.Problems = append(c.Problems, DataProblem{File: file, What: fmt.Sprintf(format, args...)})
}

// checkLog verifies the write-ahead log and the snapshots in it.
func (c *dataChecker) checkLog(known wal.ExpectedEnd) error {
	c.stored = map[uint64]uint64{}
	rep, err := wal.Check(vfs.OS{}, filepath.Join(c.Dir, datadir.Log), known, c.checkGroup)
	if err != nil {
		return err
	}
	c.Log.Segments = rep.Segments
	c.Log.FreeSegments = rep.Free
	c.Log.Records = rep.Records
	c.Log.Bytes = rep.Bytes
	c.Log.Groups, c.Log.Interrupted = len(rep.Groups), rep.TornTail
	for _, err := range rep.Problems {
		at, ok := errors.AsType[*wal.CorruptError](err)
		if !ok || at.File == "" {
			c.addProblem(datadir.Log, "%v", err)
			continue
		}
		c.Problems = append(c.Problems, DataProblem{File: datadir.Log + "/" + at.File, Offset: &at.Offset, What: at.What})
	}
	c.groups = make(map[uint64]wal.GroupCheckReport, len(rep.Groups))
	for _, g := range rep.Groups {
		c.groups[g.ID] = g
	}
	return nil
}

// checkGroup restores the state machine of a Raft group from its snapshot and applies the later
// entries, as a starting node does.
func (c *dataChecker) checkGroup(id uint64, s wal.Snapshot, after iter.Seq2[wal.Entry, error]) error {
	t, known := newCheckingMachine(id)
	if !known {
		t.Restore = func(index uint64, data []byte) (err error) {
			c.stored[id], err = ownership.StoredUpTo(index, data)
			return err
		}
		t.Apply = func(_ uint64, _ int, data []byte) error { return sessionstore.CheckProposal(data) }
	}
	if err := replog.CheckSnapshot(s.Index, s.Data, t.Restore); err != nil {
		return fmt.Errorf("snapshot of Raft group %d: %w", id, err)
	}
	err := replog.CheckEntries(after, t.Apply)
	if _, isCorrupt := errors.AsType[*wal.CorruptError](err); err == nil || isCorrupt {
		return err
	}
	return fmt.Errorf("log of Raft group %d: %w", id, err)
}

// checkState verifies the session store and returns the last applied log index of each shard.
func (c *dataChecker) checkState() (applied [sessionstore.Machines]uint64) {
	so := sessionstore.StoreOptions{Dir: filepath.Join(c.Dir, datadir.State), Log: slog.New(slog.DiscardHandler)}
	if _, err := (vfs.OS{}).List(so.Dir); errors.Is(err, vfs.ErrNotExist) {
		return applied
	}
	rep := sessionstore.Check(so)
	c.State = &StateReport{rep.Tables, rep.Bytes, rep.Sessions, rep.Subscriptions, rep.Messages, rep.Retained}
	for _, err := range rep.Problems {
		if at, ok := errors.AsType[*sessionstore.CorruptError](err); ok {
			c.Problems = append(c.Problems, DataProblem{File: path.Join(datadir.State, at.File), Offset: at.Offset, What: at.What})
		}
	}
	return rep.Applied
}

// checkStateReachesLog reports a problem if the log starts too late, so that entries are missing
// between the session store's last applied entry and the log's first entry. The opposite problem, a
// log that ends before the session store's last applied entry, is detected by checkLog.
func (c *dataChecker) checkStateReachesLog(applied *[sessionstore.Machines]uint64) {
	for i, index := range applied {
		id := catalog.FirstShard + uint64(i)
		g, ok := c.groups[id]
		switch {
		case c.State == nil && ok && g.Snapshot > 0:
			c.addProblem(datadir.State, "the directory is missing, although the write-ahead log shows that the node stored data there")
			return
		case c.State != nil && ok && index < c.stored[id]:
			c.addProblem(datadir.State, "log entries are missing: shard %d of the session store has data only up to entry %d, but the write-ahead log for that shard begins after entry %d", i, index, c.stored[id])
		}
	}
}
