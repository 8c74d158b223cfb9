package storage

import (
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"path"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// DataReport is what Check looked at, and what is wrong with it.
type DataReport struct {
	Dir    string `json:"dir"`
	Format int    `json:"format"` // 0: from before folders said so
	Log    struct {
		Segments     int   `json:"segments"`
		FreeSegments int   `json:"free_segments"`
		Records      int   `json:"records"`
		Bytes        int64 `json:"bytes"`
		Groups       int   `json:"groups"`
		// Interrupted says that the last write was cut off, as a crash does. The node drops it:
		// nobody was told of it.
		Interrupted bool `json:"interrupted"`
	} `json:"log"`
	// State is nil if sessions were never kept.
	State    *StateReport  `json:"state,omitempty"`
	Problems []DataProblem `json:"problems"`
}

// StateReport is what the applied state of sessions and retained messages consists of. What the log
// has beyond it is not counted.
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
	File string `json:"file"` // within Dir
	// in bytes; nil: of the file as a whole, or What says it
	Offset *int64 `json:"offset,omitempty"`
	What   string `json:"what"`
}

// Check reads everything in a folder that a node has kept its data in, and verifies what can be
// verified: each checksum of the log and of the applied state, that nothing is missing between
// records, that both fit together, and that every state machine can be restored and knows each
// command since. Nothing is changed. The error says why it could not look: a node has the folder,
// or there is none.
func Check(dir string) (*DataReport, error) {
	folder, format, err := datadir.Look(vfs.OS{}, dir)
	if err != nil {
		return nil, err
	}
	c := &dataChecker{DataReport: DataReport{Dir: dir, Format: format, Problems: []DataProblem{}}}
	applied := c.state()
	known, err := knownOfLog(folder, func(shard int) uint64 { return applied[shard] })
	if err == nil {
		err = c.log(known)
	}
	if err == nil && len(c.Problems) == 0 { // else what there should be is not known for certain
		c.compare(&applied)
	}
	return &c.DataReport, errors.Join(err, folder.Close())
}

type dataChecker struct {
	DataReport
	groups map[uint64]wal.GroupCheckReport
	// by group: the entry up to which its snapshot says that the applied state reaches
	stored map[uint64]uint64
}

func (c *dataChecker) problem(file, format string, args ...any) {
	c.Problems = append(c.Problems, DataProblem{File: file, What: fmt.Sprintf(format, args...)})
}

// log checks the shared log, and the snapshots in it.
func (c *dataChecker) log(known wal.ExpectedEnd) error {
	c.stored = map[uint64]uint64{}
	rep, err := wal.Check(vfs.OS{}, filepath.Join(c.Dir, datadir.Log), known, c.group)
	if err != nil {
		return err
	}
	c.Log.Segments, c.Log.FreeSegments, c.Log.Records, c.Log.Bytes = rep.Segments, rep.Free, rep.Records, rep.Bytes
	c.Log.Groups, c.Log.Interrupted = len(rep.Groups), rep.TornTail
	for _, err := range rep.Problems {
		var at *wal.CorruptError
		if !errors.As(err, &at) || at.File == "" {
			c.problem(datadir.Log, "%v", err)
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

// group restores the state machine of a group and has it take the entries after that, as a start
// does.
func (c *dataChecker) group(id uint64, s wal.Snapshot, after iter.Seq2[wal.Entry, error]) error {
	t, known := verifierOf(id)
	if !known {
		t.Restore = func(index uint64, data []byte) (err error) {
			c.stored[id], err = ownership.StoredUpTo(index, data)
			return err
		}
		t.Apply = func(_ uint64, _ int, data []byte) error { return sessionstore.CheckProposal(data) }
	}
	if err := replog.CheckSnapshot(s.Index, s.Data, t.Restore); err != nil {
		return fmt.Errorf("snapshot of group %d: %w", id, err)
	}
	err := replog.CheckEntries(after, t.Apply)
	if at := new(wal.CorruptError); err == nil || errors.As(err, &at) {
		return err
	}
	return fmt.Errorf("group %d: %w", id, err)
}

// state checks the applied state, and gives for each shard the entry up to which it has the log.
func (c *dataChecker) state() (applied [sessionstore.Machines]uint64) {
	so := sessionstore.StoreOptions{Dir: filepath.Join(c.Dir, datadir.State), Log: slog.New(slog.DiscardHandler)}
	if _, err := (vfs.OS{}).List(so.Dir); errors.Is(err, vfs.ErrNotExist) {
		return applied
	}
	rep := sessionstore.Check(so)
	c.State = &StateReport{rep.Tables, rep.Bytes, rep.Sessions, rep.Subscriptions, rep.Messages, rep.Retained}
	for _, err := range rep.Problems {
		var at *sessionstore.CorruptError
		if errors.As(err, &at) {
			c.Problems = append(c.Problems, DataProblem{File: path.Join(datadir.State, at.File), Offset: at.Offset, What: at.What})
		}
	}
	return rep.Applied
}

// compare tells whether the applied state reaches to where the log begins. That the log reaches to
// where the state ends is checked with the log.
func (c *dataChecker) compare(applied *[sessionstore.Machines]uint64) {
	for i, index := range applied {
		id := catalog.FirstShard + uint64(i)
		g, ok := c.groups[id]
		switch {
		case c.State == nil && ok && g.Snapshot > 0:
			c.problem(datadir.State, "is missing, and the log says that it was there")
			return
		case c.State != nil && ok && index < c.stored[id]:
			c.problem(datadir.State, "shard %d has applied entry %d, and its log begins after %d", i, index, c.stored[id])
		}
	}
}
