package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"

	"github.com/millrace-mq/millrace/internal/broker/ownership"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/membership"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/wal"
	"github.com/millrace-mq/millrace/topic"
)

// Options are the settings of Open.
type Options struct {
	membership.Options
	Disk *Disk
	// Runner has partitions pumped.
	Runner queues.PumpScheduler
	// Routing exchanges ordinary messages with other nodes; nil: the node has no cluster.address.
	Routing *routing.PeerNodes
	// Reading hears how many bytes of the log are read. Its error ends the start.
	Reading func(done, total int64) error
}

// Storage is what a node keeps on disk. Its exported fields are constant, and its methods may be
// called by any goroutine.
type Storage struct {
	Dir      *datadir.Dir
	WAL      *wal.Log
	Member   *membership.LocalMember
	Replicas *replicas.Controller
	Queues   *queues.Set
	Sessions *Sessions // nil: sessions end with the process

	identity datadir.Identity // at the start
	ballast  *datadir.Ballast
	time     *clockFileWriter
	fs       vfs.FS
	root     string // of everything
	minFree  int64
	logs     *replog.Host
	backup   sync.Mutex // held while one is made
	// failed and stopped are closed when the disk failed, and by Close.
	failed, stopped chan struct{}
}

// Open opens what the node keeps, and returns when all of it goes on where it had ended. ctx bounds
// the wait. After an error nothing is left open.
func Open(ctx context.Context, o *Options) (*Storage, error) {
	cfg, log := o.Config, o.Log
	s := &Storage{fs: o.Disk.Log, root: cfg.Node.DataDir, minFree: int64(cfg.Storage.MinFree)}
	if err := s.openFiles(o); err != nil {
		return nil, errors.Join(fmt.Errorf("node.data_dir: %w", Explained(err)), s.Close())
	}
	var err error
	if s.Member, err = membership.Enter(ctx, &o.Options, s.Dir, s.identity, s.WAL); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if mesh := s.Member.Mesh(); mesh != nil && s.Sessions != nil {
		s.Sessions.Owners = ownership.New(log, s.Sessions.Tables, s.Member.ID().Node, mesh.Connect)
	}
	continueTime(o.Clock, s.Dir, log, s.Member.Rejoins())
	if err := s.openLogs(ctx, o); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.WAL.OnRoom(func() {
		go s.takeBallast(log) // ends by itself
	})
	if !s.WAL.Full() {
		s.takeBallast(log)
	}
	s.watch()
	return s, nil
}

// openFiles opens the folder, the applied state of sessions and then the log, which must not end
// before that state.
func (s *Storage) openFiles(o *Options) (err error) {
	cfg, d := o.Config, o.Disk
	o.Step("opening the data folder")
	if s.Dir, err = datadir.Open(s.fs, s.root); err != nil {
		return err
	}
	// before there is a log, which says that the folder is not new
	if s.identity, err = s.Dir.Identity(); err != nil {
		return err
	}
	s.ballast = s.Dir.Ballast(d.Ballast)
	so := sessionstore.StoreOptions{FS: d.State, Dir: filepath.Join(s.root, datadir.State), Log: o.Log, OnFull: s.ballast.Drop}
	if err := sessionstore.RemoveCheckpoint(so, filepath.Join(s.root, datadir.Checkpoint)); err != nil {
		return err
	}
	applied := func(int) uint64 { return 0 }
	if cfg.Sessions.Durable {
		tables, err := sessionstore.OpenStore(so)
		if err != nil {
			return err
		}
		s.Sessions = &Sessions{Tables: tables}
		applied = func(shard int) uint64 { return tables.Machine(shard).Index() }
	}
	known, err := knownOfLog(s.Dir, applied)
	if err != nil {
		return err
	}
	o.Step("reading the log")
	s.WAL, err = wal.Open(wal.Options{
		FS: s.fs, Dir: filepath.Join(s.root, datadir.Log), SegmentSize: d.Segment, Logger: o.Log, MaxPending: 4 * int(cfg.Queues.MaxUnsynced),
		Reserve: s.minFree, Resume: resumeAt(&cfg.Storage), Known: known, Progress: o.Reading, OnFull: s.ballast.Drop,
	})
	if err != nil {
		return err
	}
	return noteLogEnd(s.Dir, s.WAL.End())
}

// openLogs opens the replicated logs, of sessions and of queues, and returns when they can be used.
func (s *Storage) openLogs(ctx context.Context, o *Options) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // ends with openLogs
		select {
		case <-s.WAL.Failed():
			cancel(s.WAL.Err()) // what the rest waits for does not come any more
		case <-ctx.Done():
		}
	}()
	node := s.Member.ID().Node
	s.logs = replog.New(replog.Options{
		Log: s.WAL, Node: node, Transport: s.Member.Transport(), MaxUncommitted: 2 * int(o.Config.Queues.MaxUnsynced), Logger: o.Log,
		Broken: cancel, // likewise; later it is logged, and the rest of the node goes on
	})
	o.Step("applying the log")
	// all logs that are open by then begin together
	if err := s.Sessions.open(s.logs, node); err != nil {
		return err
	}
	qo, err := s.queuesOptions(o)
	if err != nil {
		return err
	}
	ro := replicas.Options{Log: o.Log, Clock: o.Clock}
	var visit func(uint64, net.Conn)
	if owners := s.Owners(); owners != nil {
		ro.Sessions, visit = owners.Machines(), owners.Visit
	}
	const majority = "waiting for a majority of the nodes"
	if s.Member.Connect(s.logs, o.Routing, visit, &ro); ro.Peers != nil {
		o.Step(majority)
	}
	if s.Replicas, err = replicas.Open(ctx, ro); err != nil {
		return err
	}
	qo.Replicas = s.Replicas
	o.Step("applying the log")
	if s.Queues, err = queues.Open(ctx, qo); err != nil {
		return err
	}
	if ro.Peers != nil {
		o.Step(majority)
	}
	if err := s.Replicas.Live(ctx); err != nil {
		return err
	}
	s.time = keepTime(o.Clock, s.Dir, o.Log)
	s.Member.Serve(s.Replicas)
	return s.Sessions.lead(ctx, o.Log, s.WAL)
}

// Owners gives those of the sessions; nil: the node keeps none, or has no cluster.address.
func (s *Storage) Owners() *ownership.Owners {
	if s.Sessions == nil {
		return nil
	}
	return s.Sessions.Owners
}

// MinFree is storage.min_free, in bytes.
func (s *Storage) MinFree() int64 { return s.minFree }

func (s *Storage) takeBallast(log *slog.Logger) {
	if err := s.ballast.Take(); err != nil {
		log.Warn("no room is put by for a full disk", "err", err)
	}
}

// resumeAt is the room from which messages are accepted again.
func resumeAt(s *config.Storage) int64 {
	if s.ResumeFree > 0 {
		return int64(s.ResumeFree)
	}
	return int64(s.MinFree + s.MinFree/4)
}

// watch has failed closed when the node cannot store anything any more.
func (s *Storage) watch() {
	if s.Sessions == nil {
		return
	}
	s.failed = make(chan struct{})
	s.stopped = make(chan struct{})
	go func() { // ends with Close
		select {
		case <-s.WAL.Failed():
		case <-s.Sessions.Tables.Failed():
		case <-s.stopped:
			return
		}
		close(s.failed)
	}()
}

// Failed is closed when the node cannot store anything any more.
func (s *Storage) Failed() <-chan struct{} {
	if s.Sessions == nil {
		return s.WAL.Failed()
	}
	return s.failed
}

// Err is why Failed was closed, nil before.
func (s *Storage) Err() error {
	if s.Sessions == nil {
		return s.WAL.Err()
	}
	return errors.Join(s.WAL.Err(), s.Sessions.Tables.Err())
}

// Trouble is why a part of the store does not work at the moment, nil if all of it does. A full
// disk is none: consumers make room, and must find the node.
func (s *Storage) Trouble() error {
	if s.Sessions == nil {
		return nil
	}
	if err := s.Sessions.Tables.Trouble(); err != nil && !sessionstore.DiskFull(err) {
		return err
	}
	return nil
}

// Close ends everything that Open began. s may be nil.
func (s *Storage) Close() error {
	if s == nil {
		return nil
	}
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
		s.Sessions.Tables.Quit() // who applies the log may wait for it
	}
	if s.WAL != nil {
		s.WAL.Leave() // who appends to it may wait for room
	}
	if s.logs != nil {
		s.logs.Close()
	}
	err = errors.Join(err, s.Sessions.close())
	if s.WAL != nil {
		closed := s.WAL.Close()
		if closed == nil {
			closed = noteLogEnd(s.Dir, s.WAL.End())
		}
		err = errors.Join(err, closed)
	}
	if s.time != nil {
		s.time.stop()
	}
	if s.Dir != nil {
		err = errors.Join(err, s.Dir.Close())
	}
	return err
}

func (s *Storage) queuesOptions(from *Options) (queues.Options, error) {
	cfg := from.Config
	q := &cfg.Queues
	o := queues.Options{
		Log: from.Log, Clock: from.Clock, Runner: from.Runner, AutoCreate: q.AutoCreate != "false", Defaults: catalog.QueueSettings{Queue: q.Defaults},
		Declared: map[string]catalog.QueueSettings{}, MaxQueues: q.MaxQueues, MaxPartitions: q.MaxPartitions, Memory: int64(q.ReadCache),
		SetQuota: s.WAL.SetQuota,
	}
	for name, d := range q.Declared {
		o.Declared[name] = catalog.QueueSettings{Queue: d}
	}
	for name, k := range cfg.Connectors {
		o.Declared[connect.QueueOf(name)] = catalog.QueueSettings{Queue: connect.Queue(&k, q.Defaults)}
	}
	var err error
	if cfg.History.Enabled {
		o.Declared[catalog.History], err = s.historyQueue(&cfg.History)
	}
	return o, err
}

// The most that is remembered where nobody said how much, in bytes: on a disk, and in its place in
// memory.
const (
	maxHistory         = config.GiB
	maxHistoryInMemory = 16 * config.MiB
)

// historyQueue gives the settings of the queue with what was published.
func (s *Storage) historyQueue(h *config.PublishHistory) (catalog.QueueSettings, error) {
	filters := map[string][]string{"exclude": h.Exclude}
	for name, t := range h.Topics {
		filters["topics."+name+".filters"] = t.Filters
	}
	for key, list := range filters {
		for _, f := range list {
			if err := topic.ValidateFilter([]byte(f), 0); err != nil {
				return catalog.QueueSettings{}, fmt.Errorf("history.%s: %q: %w", key, f, err)
			}
		}
	}
	q := catalog.DefaultSettings()
	q.Retention, q.MaxAge, q.MaxBytes, q.MaxMessageSize, q.DedupWindow = "log", h.MaxAge, h.MaxBytes, 0, 0
	if q.MaxBytes > 0 {
		return q, nil
	}
	if _, inMemory := s.fs.(*memdisk.Memory); inMemory {
		q.MaxBytes = maxHistoryInMemory
		return q, nil
	}
	disk, err := s.fs.Space(s.root)
	q.MaxBytes = max(1, min(maxHistory, config.Size(disk.Total/100)))
	return q, err
}
