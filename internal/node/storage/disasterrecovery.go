package storage

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ErrIncomplete means that some queues or sessions had replicas only on other nodes.
var ErrIncomplete = errors.New("the data is incomplete")

// Recover converts the data directory of a stopped node into the first node of a new cluster. Use
// it when the node's peers are permanently lost. Writes that the peers acknowledged but this node
// had not received are lost.
//
// If the node lacks any queues or sessions, Recover returns ErrIncomplete and changes nothing. Set
// allowIncomplete to recover the node anyway and accept the loss of those queues and sessions.
func Recover(dir string, allowIncomplete bool) error {
	d := SystemDisk()
	folder, err := datadir.OpenReadOnly(d.Log, dir)
	if err != nil {
		return err
	}
	id, err := folder.Identity()
	if state, _ := readStandbyState(folder); state != nil {
		err = errors.New("the directory belongs to a standby; use `millrace cluster promote`")
	}
	if err == nil {
		err = recoverDirectory(d, folder, dir, id.Cluster, allowIncomplete)
	}
	return errors.Join(err, folder.Close())
}

// recoverDirectory implements Recover for a directory with the data of the given cluster.
func recoverDirectory(d *Disk, folder *datadir.Dir, dir, cluster string, allowIncomplete bool) error {
	// Pass 0 as every shard's applied index, so that the log is not compared with the session
	// store. The store may legitimately be ahead of the local log if its state was copied from a
	// peer.
	known, err := expectedLogEnd(folder, func(int) uint64 { return 0 })
	if err != nil {
		return err
	}
	// The node's copy of a large password file may be minutes behind the catalog.
	o := conversionOptions{logEnd: known, allowIncomplete: allowIncomplete, keepAccess: true}
	err = convertToSingleNode(d, dir, o, func() error {
		if err := errors.Join(folder.Upgrade(), savePredecessor(folder, predecessor{Cluster: cluster})); err != nil {
			return err
		}
		// Change the identity first. The old peers may still be running, and must no longer
		// recognize this node.
		var id datadir.Identity
		id.Reset()
		return folder.SetIdentity(id)
	})
	if err != nil {
		return err
	}
	// The new cluster reuses the node numbers, so forget how far the old peers' logs reached.
	return errors.Join(folder.Remove(datadir.PeersFile), folder.Remove(datadir.NodesFile))
}

// conversionOptions configure convertToSingleNode.
type conversionOptions struct {
	others          []string // data directories from which missing Raft logs are copied
	logEnd          wal.ExpectedEnd
	allowIncomplete bool
	keepAccess      bool // see catalog.Table.Standalone
}

// convertToSingleNode rewrites the data of a cluster member for a single-node cluster. The begin
// callback runs before the logs are converted. An interrupted conversion can be repeated.
func convertToSingleNode(d *Disk, dir string, o conversionOptions, begin func() error) error {
	e, err := openForRecovery(d, dir, o.logEnd)
	if err != nil {
		return err
	}
	all, err := e.survey(o.keepAccess)
	for i := 0; i < len(o.others) && err == nil && len(e.missing) > 0; i++ {
		err = e.copyMissing(d, o.others[i])
		if err == nil {
			all, err = e.survey(o.keepAccess)
		}
	}
	if err == nil && len(e.missing) > 0 && (!o.allowIncomplete || e.missing[0].Group == catalog.Group) {
		err = fmt.Errorf("%w: %d Raft groups had replicas only on other nodes (for example, %s)", ErrIncomplete, len(e.missing), e.missing[0].Name)
	}
	if err == nil {
		err = begin()
	}
	if err == nil {
		err = e.bootstrap(all)
	}
	return errors.Join(err, e.close())
}

// disasterRecovery holds the open log and session store of a node whose peers are lost.
type disasterRecovery struct {
	wal     *wal.Log
	state   *sessionstore.Store
	missing []replicas.MissingLog
}

func openForRecovery(d *Disk, dir string, known wal.ExpectedEnd) (*disasterRecovery, error) {
	log := slog.New(slog.DiscardHandler)
	state, err := sessionstore.OpenStore(sessionstore.StoreOptions{FS: d.State, Dir: filepath.Join(dir, datadir.State), Log: log})
	if err != nil {
		return nil, err
	}
	w, err := wal.Open(wal.Options{FS: d.Log, SegmentSize: d.Segment, Dir: filepath.Join(dir, datadir.Log), Logger: log, ExpectedEnd: known})
	if err != nil {
		return nil, errors.Join(err, state.Close())
	}
	return &disasterRecovery{wal: w, state: state}, nil
}

func (d *disasterRecovery) close() error { return errors.Join(d.state.Close(), d.wal.Close()) }

// survey inspects the local Raft logs, and sets d.missing to the cluster's logs that this node
// lacks.
func (d *disasterRecovery) survey(keepAccess bool) (*replog.DisasterRecovery, error) {
	q := replicas.NewDisasterRecovery(keepAccess)
	all, err := replog.PrepareRecovery(d.wal, catalog.Group, func(group uint64) replog.StateMachine {
		if m := q.Machine(group); m != nil {
			return m
		}
		shard, _ := isShard(group)
		return ownership.NewShardMachine(d.state, shard)
	})
	if err == nil {
		d.missing = q.Missing(slices.DeleteFunc(d.wal.Groups(), func(g uint64) bool { return slices.Contains(all.Partial, g) }))
	}
	return all, err
}

// isShard reports whether a Raft group belongs to a session shard, and returns the shard number.
func isShard(group uint64) (shard int, ok bool) {
	return int(group - catalog.FirstShard), group >= catalog.FirstShard && group < catalog.FirstShard+catalog.SessionShards
}

// copyMissing copies the missing logs that are present in another node's data directory.
func (d *disasterRecovery) copyMissing(disk *Disk, dir string) error {
	from, err := openForRecovery(disk, dir, wal.ExpectedEnd{})
	if err != nil {
		return err
	}
	for _, m := range d.missing {
		var ok bool
		ok, err = replog.Copy(from.wal, d.wal, m.Group)
		if ok {
			if shard, is := isShard(m.Group); is {
				err = d.copyShardState(from, shard)
			}
		}
		if err != nil {
			break
		}
	}
	return errors.Join(err, from.close())
}

func (d *disasterRecovery) copyShardState(from *disasterRecovery, shard int) error {
	if err := d.state.Clear(shard); err != nil { // remove the state of any former replica
		return err
	}
	r, err := from.state.Export(shard)
	if err != nil {
		return err
	}
	return errors.Join(d.state.Import(shard, r), r.Close())
}

// bootstrap discards the state of missing shards, applies all logs, and makes this node the only
// member of every Raft group.
func (d *disasterRecovery) bootstrap(all *replog.DisasterRecovery) error {
	for _, m := range d.missing {
		if shard, is := isShard(m.Group); is {
			if err := d.state.Clear(shard); err != nil {
				return err
			}
		}
	}
	if err := all.Replay(); err != nil {
		return err
	}
	if err := d.state.Sync(); err != nil {
		return err
	}
	return all.Commit()
}
