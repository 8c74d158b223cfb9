package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Options configure Open.
type Options struct {
	membership.Options
	Disk *Disk
	// Runner schedules the tasks that deliver messages from queue partitions to consumers.
	Runner queues.PumpScheduler
	// Pacer adapts the commit interval of the write-ahead log. It may be nil.
	Pacer *wal.CommitPacer
	// Drops records the messages that queues discard.
	Drops *drop.Reporter
	// Routing exchanges non-queue messages with peers. It is nil if cluster.address is not set.
	Routing *routing.PeerNodes
	// MemoryLimit is that of the process in bytes, or 0 for none.
	MemoryLimit int64
	// RetainedBudget is replicas.Options.RetainedBudget. It counts only with a MemoryLimit.
	RetainedBudget func() int64
	// Lag is replicas.Options.Lag.
	Lag func() time.Duration
	// SpreadFrom is queues.Options.SpreadFrom.
	SpreadFrom int64
	// Reading is called with the progress of reading the log, in bytes. If it returns an error,
	// Open fails.
	Reading func(done, total int64) error
	// MustRebuild is set if the node has just failed to start with ErrRebuildRequested. Open then
	// waits until the peers allow the rebuild, instead of trying the damaged data again.
	MustRebuild bool
}

// Storage is the persistent state of a node. Its exported fields do not change after Open, and its
// methods are safe for concurrent use.
type Storage struct {
	// LastRunning is when the previous process last saved its clock, which it does every ten
	// minutes. It is the zero time in a new data directory.
	LastRunning time.Time

	Dir      *datadir.Dir
	WAL      *wal.Log
	Member   *membership.LocalMember
	Replicas *replicas.Controller
	Queues   *queues.Set
	Sessions *Sessions         // nil if sessions are not durable
	Standbys *standby.Supplier // nil on a standalone node

	identity datadir.Identity // does not change after Open
	ballast  *datadir.Ballast
	time     *clockFileWriter
	fs       vfs.FS
	root     string // path of the data directory
	minFree  int64
	diskSize int64 // in bytes
	logs     *replog.Host
	backup   sync.Mutex // held during a backup
	// failed is closed on a fatal storage error. stopped is closed by Close.
	failed, stopped chan struct{}
	// fatal is a context that the function fail cancels to stop the node. It covers the failures
	// that neither the log nor the session store reports: data that this version cannot apply,
	// damage found by a scrub, and a failed startup. The context's cause is the failure.
	fatal context.Context
	fail  context.CancelCauseFunc

	clustered bool // cluster.address is set, and the node is no standby
	healer    healer
	room      roomMeter
}

// Open opens the node's storage and blocks until all state is recovered or ctx is done. If it
// returns an error, nothing is left open.
func Open(ctx context.Context, o *Options) (*Storage, error) {
	s, err := open(ctx, o, false)
	if errors.Is(err, membership.ErrForeignContact) {
		return open(ctx, o, true)
	}
	return s, err
}

// open implements Open. hasForeignContact is for resetIfUnused.
func open(ctx context.Context, o *Options, hasForeignContact bool) (*Storage, error) {
	cfg, log := o.Config, o.Log
	s, err := openDirectory(ctx, o, hasForeignContact)
	if err != nil {
		return nil, err
	}
	o.OnDamage = s.fail
	if s.Member, err = membership.Open(ctx, &o.Options, s.Dir, s.identity, s.WAL); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.identity = s.Member.ID()
	if mesh := s.Member.Mesh(); mesh != nil && s.Sessions != nil && !s.Sessions.StatusesOnly {
		s.Sessions.Owners = ownership.New(log, s.Sessions.Tables, s.Member.ID().Node, mesh.Connect)
	}
	s.LastRunning = continueTime(o.Clock, s.Dir, log, s.Member.Rejoins())
	if err := s.openLogs(ctx, o); err != nil {
		s.fail(err)
		return nil, errors.Join(err, s.Close())
	}
	s.keepBallast(log)
	s.watchFailures()
	s.startReclaimer(log, o.Clock, s.logs.DiscardDead)
	s.keepSavingCapacity(log, o.Clock)
	if settings := cfg.Storage; settings.ScrubInterval > 0 {
		s.healer.running.Go(func() { s.keepScrubbing(log, settings) })
	}
	return s, nil
}

// openDirectory returns a Storage whose files are open.
func openDirectory(ctx context.Context, o *Options, hasForeignContact bool) (*Storage, error) {
	cluster := &o.Config.Cluster
	s := &Storage{fs: o.Disk.Log, root: o.Config.Node.DataDir, clustered: cluster.Address != "" && !cluster.Standby}
	s.healer.ctx, s.healer.stop = context.WithCancel(context.Background())
	s.fatal, s.fail = context.WithCancelCause(context.Background())
	if err := s.openFiles(ctx, o, hasForeignContact); err != nil {
		s.fail(err)
		return nil, errors.Join(fmt.Errorf("node.data_dir: %w", WithRecoveryHint(err)), s.Close())
	}
	return s, nil
}

// keepBallast reserves the ballast whenever the disk has room for it.
func (s *Storage) keepBallast(log *slog.Logger) {
	s.WAL.OnSpaceAvailable(func() {
		go s.reserveBallast(log) // exits after one attempt
	})
	if !s.WAL.Full() {
		s.reserveBallast(log)
	}
}

// openFiles opens the data directory, the session store and the write-ahead log. The log is opened
// last, to verify that it contains all entries that the session store has applied.
func (s *Storage) openFiles(ctx context.Context, o *Options, hasForeignContact bool) (err error) {
	cfg, d := o.Config, o.Disk
	o.Step("opening the data directory")
	if s.Dir, err = datadir.Open(s.fs, s.root); err != nil {
		return err
	}
	// Read the node's identity before creating the write-ahead log. Otherwise a new directory would
	// have a log but no identity, and would be mistaken for existing data.
	if s.identity, err = s.Dir.Identity(); err != nil {
		return err
	}
	space, err := s.fs.Space(s.root)
	if err != nil {
		return err
	}
	s.diskSize = int64(space.Total)
	sizes := chooseDiskSizes(space.Total)
	s.minFree, s.ballast = cmp.Or(int64(cfg.Storage.MinFree), sizes.minFree), s.Dir.Ballast(min(d.Ballast, sizes.ballast))
	so := sessionstore.StoreOptions{FS: d.State, Dir: filepath.Join(s.root, datadir.State), Log: o.Log, OnFull: s.ballast.Release, FlushThreshold: sizes.flush}
	if !s.clustered {
		so.SyncLog = func() error { return s.WAL.Sync() }
	}
	// Record the rebuild request as soon as corruption is found, in case the process crashes before
	// Close. Errors can be ignored here, because Close repeats the request and reports them.
	so.OnCorruption = func(err *sessionstore.CorruptError) { _ = s.requestRebuild(err) }
	if err := sessionstore.RemoveCheckpoint(so, filepath.Join(s.root, datadir.Checkpoint)); err != nil {
		return err
	}
	if err := s.quarantineIfRequested(ctx, o, so); err != nil {
		return err
	}
	if err := s.resetIfUnused(o, so, hasForeignContact); err != nil {
		return err
	}
	if err := s.checkRole(cfg.Cluster.Standby); err != nil {
		return err
	}
	applied := func(int) uint64 { return 0 }
	if cfg.Sessions.Durable || cfg.Presence.Enabled {
		if int64(space.Free) < s.minFree {
			if err := sessionstore.RemoveUnusedTables(so); err != nil {
				return err
			}
		}
		tables, err := sessionstore.OpenStore(so)
		if err != nil {
			return err
		}
		s.Sessions = &Sessions{Tables: tables, StatusesOnly: !cfg.Sessions.Durable}
		if !cfg.Cluster.Standby { // a standby's tables are ahead of its log after each snapshot
			applied = func(shard int) uint64 { return tables.Machine(shard).Index() }
		}
	}
	known, err := expectedLogEnd(s.Dir, applied)
	if err != nil {
		return err
	}
	o.Step("reading the write-ahead log")
	logFS, syncDelay := s.chooseSyncPolicy(&cfg.Storage)
	s.WAL, err = wal.Open(wal.Options{
		FS: logFS, SyncDelay: syncDelay, SkipZeroing: cfg.Storage.SyncInterval >= journalInterval,
		Dir: filepath.Join(s.root, datadir.Log), SegmentSize: d.Segment, Logger: o.Log, MaxPending: 4 * int(cfg.Queues.MaxUnsynced),
		Reserve: s.minFree, Resume: cmp.Or(int64(cfg.Storage.ResumeFree), s.minFree+s.minFree/4), ExpectedEnd: known, Progress: o.Reading, OnFull: s.ballast.Release,
		Repairable: s.clustered, BusySegment: sizes.segment, Clock: o.Clock, CommitInterval: cfg.Storage.CommitInterval, Pacer: o.Pacer,
	})
	if err != nil {
		return err
	}
	return saveLogEnd(s.Dir, s.WAL.End())
}

// openLogs opens the replicated logs of sessions and queues, and blocks until they are usable.
func (s *Storage) openLogs(ctx context.Context, o *Options) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // exits when openLogs returns
		select {
		case <-s.WAL.Failed():
			cancel(s.WAL.Err()) // the waits below can no longer succeed
		case <-s.fatal.Done():
			cancel(context.Cause(s.fatal))
		case <-ctx.Done():
		}
	}()
	node, deferSyncs := s.Member.ID().Node, o.Config.Storage.SyncInterval > 0
	s.logs = replog.New(replog.Options{
		Log: s.WAL, Node: node, Transport: s.Member.Transport(), MaxUncommitted: 2 * int(o.Config.Queues.MaxUnsynced), Logger: o.Log,
		RoundTrip:      s.Member.RoundTrip,
		HasJustResumed: s.Member.HasJustResumed,
		DeferSyncs:     func(group uint64) bool { return deferSyncs && group != catalog.Group },
		// A failed replica aborts startup. After startup, a failure stops the node only if this
		// version is too old for the data. For any other failure, the node's remaining replicas
		// keep running.
		Broken: func(err error) {
			cancel(err)
			if errors.Is(err, feature.ErrUnsupported) {
				s.fail(err)
			}
		},
	})
	o.Step("replaying the write-ahead log")
	// Open the session shards first, so that all Raft groups start together.
	if err := s.Sessions.open(s.logs, node); err != nil {
		return err
	}
	s.startRoomMeter(o.Clock.Now())
	ro := replicas.Options{Log: o.Log, Clock: o.Clock, Disk: s.WAL, Lag: o.Lag, Room: func() replicas.Room { return s.measureRoom(o.Clock) }}
	if o.MemoryLimit > 0 {
		ro.RetainedBudget = o.RetainedBudget
	}
	var visit func(uint64, net.Conn)
	if owners := s.Owners(); owners != nil {
		ro.Sessions, visit = owners.Machines(), owners.Visit
	}
	majority := "waiting for a majority of the nodes" + s.explainLowDisk()
	s.Member.Connect(s.logs, o.Routing, visit, &ro)
	if ro.Peers != nil {
		o.Step(majority)
	}
	// Start repairing the log before startup completes. Reaching a quorum may require sending an
	// entry to a follower, and that entry may be damaged.
	s.healer.running.Go(func() { s.keepRepairingLog(o.Log, ro.Peers) })
	var err error
	if s.Replicas, err = replicas.Open(ctx, ro); err != nil {
		return err
	}
	qo := queues.Options{
		Replicas: s.Replicas, Log: o.Log, Clock: o.Clock, Runner: o.Runner, Memory: int64(o.Config.Queues.ReadCache), SetQuota: s.WAL.SetQuota, Drops: o.Drops,
		WAL: s.WAL, IndexMemory: o.MemoryLimit / 4, SpreadFrom: o.SpreadFrom,
	}
	o.Step("replaying the write-ahead log")
	if s.Queues, err = queues.Open(ctx, qo); err != nil {
		return err
	}
	if ro.Peers != nil {
		o.Step(majority + ", and for the wills of this node's earlier clients")
	}
	if err := s.Replicas.StartEpoch(ctx); err != nil {
		return err
	}
	if !s.clustered { // a cluster node is never idle, because it exchanges heartbeats
		o.Clock.AllowIdle()
	}
	s.time = startClockWriter(o.Clock, s.Dir, o.Log)
	s.Member.Serve(s.Replicas)
	if err := s.Sessions.awaitLeaders(ctx, o.Log, s.WAL); err != nil {
		return err
	}
	s.serveStandbys(o)
	return s.recordPredecessor(ctx, o.Clock)
}

// Owners returns the component that tracks which node owns each session shard. It returns nil if
// sessions are not durable or cluster.address is not set.
func (s *Storage) Owners() *ownership.Owners {
	if s.Sessions == nil {
		return nil
	}
	return s.Sessions.Owners
}

// MinFree returns storage.min_free or its default for this disk, in bytes.
func (s *Storage) MinFree() int64 { return s.minFree }

// RaftLag returns replog.Host.Lag.
func (s *Storage) RaftLag() time.Duration { return s.logs.Lag() }

// IsDiskLow reports whether free disk space is less than twice MinFree.
func (s *Storage) IsDiskLow() bool { return s.WAL.FreeBytes() < 2*s.minFree }

func (s *Storage) reserveBallast(log *slog.Logger) {
	if err := s.ballast.Reserve(); err != nil {
		log.Warn("failed to reserve emergency disk space", "err", err)
	}
}

// watchFailures starts a goroutine that closes the failed channel on a fatal storage error.
func (s *Storage) watchFailures() {
	var tablesFailed <-chan struct{}
	if s.Sessions != nil {
		tablesFailed = s.Sessions.Tables.Failed()
	}
	s.failed = make(chan struct{})
	s.stopped = make(chan struct{})
	go func() { // exits on the first failure or on Close
		select {
		case <-s.WAL.Failed():
		case <-tablesFailed:
		case <-s.fatal.Done():
		case <-s.stopped:
			return
		}
		close(s.failed)
	}()
}

// Failed returns a channel that is closed when the node must stop: its disk failed, its data is
// damaged (IsDamage), or a log has data that this version cannot apply (feature.ErrUnsupported).
func (s *Storage) Failed() <-chan struct{} { return s.failed }

// Err returns the reason why the node must stop, or nil.
func (s *Storage) Err() error {
	err := context.Cause(s.fatal)
	if s.WAL != nil {
		err = errors.Join(s.WAL.Err(), err)
	}
	if s.Sessions == nil {
		return err
	}
	return errors.Join(err, s.Sessions.Tables.Err())
}

// Degraded returns the error that temporarily prevents the session store from working, or nil. An
// error makes the node report that it is not ready. A full disk is therefore not reported, because
// consumers must still reach the node to free up space.
func (s *Storage) Degraded() error {
	if s.Sessions == nil {
		return nil
	}
	if err := s.Sessions.Tables.WriteError(); err != nil && !sessionstore.DiskFull(err) {
		return err
	}
	return nil
}

// Close stops and closes everything that Open started. It may be called on a nil Storage.
func (s *Storage) Close() error {
	if s == nil {
		return nil
	}
	s.healer.stop()
	_ = s.storeHeld(context.Background()) // fails only if the context is canceled
	if s.Queues != nil {
		s.Queues.Stop()
	}
	if s.Replicas != nil {
		s.Replicas.Stop()
	}
	err := s.Member.Close()
	if s.stopped != nil {
		close(s.stopped)
	}
	if s.Sessions != nil {
		s.Sessions.Tables.Quit() // unblock goroutines that are applying log entries
	}
	if s.WAL != nil {
		s.WAL.CancelSpaceWaits() // unblock appends that are waiting for disk space
	}
	s.healer.running.Wait()
	if s.logs != nil {
		s.logs.Close()
	}
	err = errors.Join(err, s.Sessions.close())
	if s.WAL != nil {
		closed := s.WAL.Close()
		if closed == nil {
			closed = saveLogEnd(s.Dir, s.WAL.End())
		}
		err = errors.Join(err, closed)
	}
	if s.time != nil {
		s.time.stop()
	}
	if s.Dir != nil {
		err = errors.Join(err, s.requestRebuild(s.Err()), s.Dir.Close())
	}
	return err
}

// If history.max_bytes is not set, the size of the message history is at most one of these values:
// the first on a real disk, the second on an in-memory Disk.
const (
	maxHistory         = config.GiB
	maxHistoryInMemory = 16 * config.MiB
)

// HistorySize returns the size of the message history on this disk if history.max_bytes is not set.
func (s *Storage) HistorySize() config.Size {
	if _, inMemory := s.fs.(*memdisk.Memory); inMemory {
		return maxHistoryInMemory
	}
	return max(1, min(maxHistory, config.Size(s.diskSize/100)))
}
