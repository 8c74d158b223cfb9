package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/backup"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// StandbyStorage is the persistent state of a standby. Of the fields of Storage, only Dir, WAL and
// Sessions.Tables are set.
type StandbyStorage struct {
	*Storage
	Catalog  replicas.MirroredCatalog
	Follower *standby.Follower
}

// OpenStandby opens the storage of a standby, which then follows its cluster until Close.
func OpenStandby(ctx context.Context, o *Options) (*StandbyStorage, error) {
	files, err := openDirectory(ctx, o, false)
	if err != nil {
		return nil, err
	}
	s := &StandbyStorage{Storage: files, Catalog: replicas.NewMirroredCatalog()}
	if err := s.follow(o); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *StandbyStorage) follow(o *Options) (err error) {
	s.LastRunning = continueTime(o.Clock, s.Dir, o.Log, false)
	fo := standby.FollowerOptions{
		Self:     catalog.Standby{Name: o.Config.Node.Name, Folder: s.identity.Folder, Supports: feature.Supported()},
		Contacts: o.Config.Cluster.Join, Catalog: s.Catalog, WAL: s.WAL, Clock: o.Clock, Log: o.Log, IsDiskLow: s.IsDiskLow, Fail: s.fail,
		Save: func(state standby.SavedState) error { return saveStandbyState(s.Dir, state) },
	}
	if fo.Client, err = membership.NewRPCClient(&o.Config.Cluster, o.Network); err != nil {
		return err
	}
	if err := s.Dir.ReadJSON(datadir.StandbyFile, &fo.Saved); err != nil {
		return err
	}
	o.Step("replaying the write-ahead log")
	if fo.Mirror, err = openMirror(s.WAL, s.Sessions.Tables, s.Catalog); err != nil {
		return err
	}
	if s.Follower, err = standby.NewFollower(fo); err != nil {
		return err
	}
	s.time = startClockWriter(o.Clock, s.Dir, o.Log)
	s.keepBallast(o.Log)
	s.watchFailures()
	s.startReclaimer(o.Log, o.Clock, func() bool {
		if err := fo.Mirror.DiscardDead(); err != nil && s.healer.ctx.Err() == nil {
			s.fail(err)
		}
		return false
	})
	if settings := o.Config.Storage; settings.ScrubInterval > 0 {
		s.healer.running.Go(func() { s.keepScrubbing(o.Log, settings) })
	}
	s.healer.running.Go(func() { s.Follower.Run(s.healer.ctx) })
	return nil
}

func openMirror(log *wal.Log, tables *sessionstore.Store, table replicas.MirroredCatalog) (*replog.Mirror, error) {
	return replog.OpenMirror(log, func(group uint64) replog.MirroredMachine {
		switch {
		case group == catalog.Group:
			return table
		case group >= catalog.FirstGroup:
			return replicas.NewMirroredPartition()
		}
		shard, _ := isShard(group)
		return ownership.NewShardMachine(tables, shard)
	})
}

func saveStandbyState(dir *datadir.Dir, state standby.SavedState) error {
	text, err := json.Marshal(state)
	if err != nil {
		return err
	}
	return dir.Write(datadir.StandbyFile, string(text)+"\n")
}

// readStandbyState returns nil if the directory is not that of a standby.
func readStandbyState(dir *datadir.Dir) (state *standby.SavedState, err error) {
	if err = dir.ReadJSON(datadir.StandbyFile, &state); errors.Is(err, vfs.ErrNotExist) {
		return nil, nil
	}
	return state, err
}

// checkRole returns an error unless the directory fits the setting cluster.standby. It marks a new
// directory as that of a standby.
func (s *Storage) checkRole(isStandby bool) error {
	state, err := readStandbyState(s.Dir)
	switch {
	case err != nil:
		return err
	case state != nil && state.IsPromoting:
		return errors.New("the promotion of this standby was interrupted; run `millrace cluster promote` again")
	case state != nil && !isStandby:
		return errors.New("the directory belongs to a standby; set cluster.standby, or run `millrace cluster promote` to make it the first node of a new cluster")
	case state != nil || !isStandby:
		return nil
	case s.identity.IsMember():
		return errors.New("the directory belongs to a node that serves clients, such as a promoted standby; remove cluster.standby and cluster.join, or give the standby an empty directory")
	}
	return saveStandbyState(s.Dir, standby.SavedState{})
}

// serveStandbys lets standbys follow this node, unless it is standalone.
func (s *Storage) serveStandbys(o *Options) {
	if s.Member.Mesh() == nil {
		return
	}
	s.Standbys = standby.NewSupplier(standby.SupplierOptions{
		Node: s.identity.Node, Host: s.logs, WAL: s.WAL, Replicas: s.Replicas, Clock: o.Clock, Log: o.Log,
		HasRetained: func() bool { return !s.WAL.Full() && o.Routing.HasAllRetained(s.Replicas.IsAlive) },
	})
	s.Member.Mesh().ServeStandbys(s.Standbys.Serve)
}

// Backup is like Storage.Backup. The backup has what the cluster had acknowledged before the call.
// If the standby does not get that far in time, the error is replicas.ErrPartial.
func (s *StandbyStorage) Backup(ctx context.Context, w io.Writer, o BackupOptions) error {
	return s.writeBackup(ctx, w, o, func(m *backup.Manifest) error {
		began, status := time.Now(), s.Follower.Status()
		isBehind := func() bool { return status.Lag == 0 || status.Lag > time.Since(began) }
		for isBehind() && time.Since(began) < catchUpTimeout && clock.Sleep(ctx, 50*time.Millisecond) {
			status = s.Follower.Status()
		}
		m.Cluster, m.Identity, m.IsOfStandby, m.Time = status.Cluster, status.Cluster, true, status.RecoveryPoint
		if status.Lag == 0 {
			return fmt.Errorf("%w: the standby has no complete copy yet", replicas.ErrBehind)
		} else if isBehind() {
			return fmt.Errorf("%w: the standby has everything only up to %s", replicas.ErrPartial, m.Time.Format(time.RFC3339))
		}
		return nil
	})
}
