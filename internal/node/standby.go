package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// RunningStandby is a node that copies a cluster's data and serves no clients. Its methods are safe
// for concurrent use.
type RunningStandby struct {
	name     string
	isOnOS   bool // see checkOwn
	log      *slog.Logger
	starting *startProgress
	store    atomic.Pointer[storage.StandbyStorage] // nil until it is open
	eraser   *historyservice.Eraser
	admin    *admin.Server // nil if the admin listener is disabled
	stop     context.CancelFunc
	watchers sync.WaitGroup

	mu  sync.Mutex
	own *config.Config // guarded by mu
}

// StartStandby starts the standby that cfg describes. It returns without waiting for the cluster.
// ctx limits only the startup.
func StartStandby(ctx context.Context, cfg *config.Config, log *slog.Logger, opts ...Option) (*RunningStandby, error) {
	o := collectOptions(opts)
	cfg, err := checkStandbyConfig(cfg, o.disk.IsOnOS())
	if err != nil {
		return nil, err
	}
	s := &RunningStandby{name: cfg.Node.Name, isOnOS: o.disk.IsOnOS(), own: cfg, log: log, starting: newStartProgress(ctx, log)}
	go s.starting.logProgress() // exits when StartStandby returns
	defer s.starting.end()
	ao := adminOptions(cfg, s.describe, log)
	if ao.Listen, ao.SignOn = o.listen(), nil; cfg.Admin.Address != "" {
		if s.admin, err = admin.Start(ao); err != nil {
			return nil, err
		}
	}
	store, err := storage.OpenStandby(ctx, &storage.Options{
		Options: membership.Options{Config: cfg, Log: log, Clock: clock.New(o.time), Network: o.network, Step: s.starting.setStep},
		Disk:    o.disk, Reading: s.starting.progress,
	})
	if err != nil {
		return nil, errors.Join(err, stopAdmin(s.admin))
	}
	s.store.Store(store)
	s.eraser = historyservice.StartStandbyEraser(store.Catalog, store.WAL, store.Dir, log)
	if s.admin != nil {
		ao.IsStandby, ao.Backup = true, s.Backup
		ao.Metrics = metrics.NewStandbyHandler(Version, cfg.Node.Name, s.MeasureLag, store.WAL.FreeBytes, log)
		s.admin.Serve(ao)
	}
	ctx, s.stop = context.WithCancel(context.Background())
	s.watchers.Go(func() { s.followSettings(ctx) })
	return s, nil
}

// checkStandbyConfig returns the part of a standby's own configuration that is usable.
func checkStandbyConfig(cfg *config.Config, isOnOS bool) (*config.Config, error) {
	own, err := checkOwn(cfg, isOnOS)
	if err != nil {
		return nil, err
	}
	if cfg = own.Config; own.Problem() != nil {
		cfg = cfg.NodeSettings()
	}
	cfg.RegisterSecrets()
	return cfg, nil
}

// Reload applies the admin tokens of cfg, and reloads the certificate of the admin listener. Other
// settings need a restart.
func (s *RunningStandby) Reload(cfg *config.Config) error {
	cfg, err := checkStandbyConfig(cfg, s.isOnOS)
	if err != nil || s.admin == nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if cfg.Admin.Token == "" && s.own.Admin.Token != "" {
		return errors.New("the configuration has no admin.token; restart the standby to remove it")
	}
	s.own = cfg
	s.admin.SetTokens(string(cfg.Admin.Token), string(cfg.Admin.OperatorToken), string(cfg.Admin.ViewerToken))
	_, err = s.admin.ReloadCertificate()
	return err
}

// followSettings warns of cluster settings that would keep this node from starting after its
// promotion, until ctx is done.
func (s *RunningStandby) followSettings(ctx context.Context) {
	copied := s.store.Load().Catalog
	for changed, version := copied.Changed(), uint64(0); ; {
		if current := copied.Table().Configuration.Current(); current.Number != version {
			version = current.Number
			s.mu.Lock()
			_, err := s.own.With(current.Settings)
			s.mu.Unlock()
			if err != nil {
				s.log.Warn("this standby could not use the cluster settings after its promotion", "version", version, "error", err)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// MeasureLag returns the age of the recovery point. ok is false if there is none.
func (s *RunningStandby) MeasureLag() (lag time.Duration, ok bool) {
	lag = s.store.Load().Follower.Status().Lag
	return lag, lag > 0
}

// describe returns the reason why the node serves no clients, with its state.
func (s *RunningStandby) describe() error {
	store := s.store.Load()
	if store == nil {
		return errors.New("the standby is starting: " + s.starting.String())
	}
	status := store.Follower.Status()
	state := "it has no complete copy yet"
	if status.Lag > 0 {
		state = fmt.Sprintf("it has everything up to %s (%.1f s ago)", status.RecoveryPoint.Format(time.RFC3339), status.Lag.Seconds())
	}
	if status.Problem != nil {
		state += ", and cannot follow the cluster: " + status.Problem.Error()
	} else if store.WAL.Full() {
		state += ", and its disk is full"
	}
	return errors.New("this node is a standby, and serves only backups and metrics; " + state)
}

// Backup is like Node.Backup. With partial, it also writes a backup if the standby lags.
func (s *RunningStandby) Backup(ctx context.Context, w io.Writer, partial bool) error {
	o := storage.BackupOptions{Node: s.name, Version: Version, Partial: partial, Access: s.listAccessFiles, Redact: s.eraser.RedactBackup}
	return s.store.Load().Backup(ctx, w, o)
}

// listAccessFiles is like Node.accessFilesForBackup. A standby runs no login methods, so it keeps a
// restored node closed unless the cluster has no access settings at all.
func (s *RunningStandby) listAccessFiles() (all []storage.BackupTextFile, err error) {
	content := configuration.ReadCurrent(s.store.Load().Catalog.Table())
	users := content.Files[configuration.UsersKey]
	if a := content.Settings.Unresolved().Access; users.Name == "" && !reflect.DeepEqual(a, config.Document{}.Unresolved().Access) && a.Anonymous != "true" {
		users = configuration.AccessFile{Name: datadir.Users, Text: configuration.EmptyUsersFile}
	}
	return appendAccessFile(appendAccessFile(nil, datadir.Users, users), datadir.Rules, content.Files[configuration.RulesKey]), nil
}

// AdminAddr is like Node.AdminAddr.
func (s *RunningStandby) AdminAddr() net.Addr {
	if s.admin == nil {
		return nil
	}
	return s.admin.Addr()
}

// Failed is like Node.Failed.
func (s *RunningStandby) Failed() <-chan struct{} { return s.store.Load().Failed() }

// Stop stops the standby, and returns the failure that has stopped it earlier, if any. Call it
// once.
func (s *RunningStandby) Stop() error {
	s.stop()
	s.watchers.Wait()
	s.eraser.Stop()
	store := s.store.Load()
	return errors.Join(store.Err(), stopAdmin(s.admin), store.Close())
}
