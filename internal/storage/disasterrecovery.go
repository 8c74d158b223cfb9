package storage

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// ErrIncomplete: some of the queues, or of the sessions, were on other nodes alone.
var ErrIncomplete = errors.New("it does not have everything")

// Recover makes the folder of a node that does not run, and whose others are lost for good, that of
// the first node of a new cluster. What others had acknowledged and this one had not got yet is
// lost. Where it does not have all queues and sessions Recover gives ErrIncomplete and changes
// nothing, unless incomplete says that the rest may be lost.
func Recover(dir string, incomplete bool) error {
	folder, _, err := datadir.Look(vfs.OS{}, dir)
	if err != nil {
		return err
	}
	id, err := folder.Identity()
	var known wal.ExpectedEnd
	if err == nil {
		// the state of sessions may come from other nodes, before the log of it
		known, err = knownOfLog(folder, func(int) uint64 { return 0 })
	}
	if err == nil {
		err = standAlone(vfs.OS{}, dir, nil, known, incomplete, func() error {
			// Before anything else: the others may live after all, and must not know this node any
			// more.
			id.Begin()
			return folder.SetIdentity(id)
		})
	}
	if err == nil {
		err = folder.Remove(datadir.NodesFile)
	}
	return errors.Join(err, folder.Close())
}

// standAlone makes what a node had together with others that of a node alone. What it lacks is
// taken from the folders of others. begin is called before the first change. What was interrupted
// can be done again.
func standAlone(fs vfs.FS, dir string, others []string, known wal.ExpectedEnd, incomplete bool, begin func() error) error {
	e, err := openSurvivor(fs, dir, known)
	if err != nil {
		return err
	}
	all, err := e.survey()
	for i := 0; i < len(others) && err == nil && len(e.missing) > 0; i++ {
		if err = e.take(fs, others[i]); err == nil {
			all, err = e.survey()
		}
	}
	if err == nil && len(e.missing) > 0 && (!incomplete || e.missing[0].Group == catalog.Group) {
		err = fmt.Errorf("%w: %d logs were on other nodes alone, such as that of %s", ErrIncomplete, len(e.missing), e.missing[0].Name)
	}
	if err == nil {
		err = begin()
	}
	if err == nil {
		err = e.found(all)
	}
	return errors.Join(err, e.close())
}

// disasterRecovery holds the opened log and state of a node whose peers are lost.
type disasterRecovery struct {
	wal     *wal.Log
	state   *sessionstore.Store
	missing []replicas.MissingLog
}

func openSurvivor(fs vfs.FS, dir string, known wal.ExpectedEnd) (*disasterRecovery, error) {
	log := slog.New(slog.DiscardHandler)
	state, err := sessionstore.OpenStore(sessionstore.StoreOptions{Dir: filepath.Join(dir, datadir.State), Log: log})
	if err != nil {
		return nil, err
	}
	w, err := wal.Open(wal.Options{FS: fs, Dir: filepath.Join(dir, datadir.Log), Logger: log, Known: known})
	if err != nil {
		return nil, errors.Join(err, state.Close())
	}
	return &disasterRecovery{wal: w, state: state}, nil
}

func (e *disasterRecovery) close() error { return errors.Join(e.state.Close(), e.wal.Close()) }

// survey finds out what there is, and what is missing.
func (e *disasterRecovery) survey() (*replog.DisasterRecovery, error) {
	q := replicas.NewDisasterRecovery()
	all, err := replog.Survey(e.wal, catalog.Group, func(group uint64) replog.StateMachine {
		if m := q.Machine(group); m != nil {
			return m
		}
		shard, _ := isShard(group)
		return ownership.NewShardMachine(e.state, shard)
	})
	if err == nil {
		e.missing = q.Missing(slices.DeleteFunc(e.wal.Groups(), func(g uint64) bool { return slices.Contains(all.Partial, g) }))
	}
	return all, err
}

// isShard tells whether a group is the log of a shard of sessions, and which.
func isShard(group uint64) (shard int, ok bool) {
	return int(group - catalog.FirstShard), group >= catalog.FirstShard && group < catalog.FirstShard+catalog.SessionShards
}

// take copies what is missing from the folder of another node, as far as that has it.
func (e *disasterRecovery) take(fs vfs.FS, dir string) error {
	from, err := openSurvivor(fs, dir, wal.ExpectedEnd{})
	if err != nil {
		return err
	}
	for _, m := range e.missing {
		var ok bool
		if ok, err = replog.Copy(from.wal, e.wal, m.Group); ok {
			if shard, is := isShard(m.Group); is {
				err = e.takeState(from, shard)
			}
		}
		if err != nil {
			break
		}
	}
	return errors.Join(err, from.close())
}

func (e *disasterRecovery) takeState(from *disasterRecovery, shard int) error {
	if err := e.state.Clear(shard); err != nil { // it may have had a replica long ago
		return err
	}
	r, err := from.state.Export(shard)
	if err != nil {
		return err
	}
	return errors.Join(e.state.Import(shard, r), r.Close())
}

// found makes all logs those of a node alone.
func (e *disasterRecovery) found(all *replog.DisasterRecovery) error {
	for _, m := range e.missing {
		if shard, is := isShard(m.Group); is {
			if err := e.state.Clear(shard); err != nil {
				return err
			}
		}
	}
	if err := all.Replay(); err != nil {
		return err
	}
	if err := e.state.Sync(); err != nil {
		return err
	}
	return all.Found()
}
