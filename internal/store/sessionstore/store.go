package sessionstore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Store holds the applied state of all shards in one Pebble instance, with Pebble's write-ahead log
// disabled. It is safe for concurrent use.
type Store struct {
	reading  sync.RWMutex // is held for reading by Shard.ReadMessages, and guards isClosed
	isClosed bool

	db       *pebble.DB
	fs       vfs.FS
	dir      string
	log      *slog.Logger
	machines [Machines]*Machine
	blobs    messageBlobRefCounts
	// For each state machine, the last log index that is in tables on disk.
	flushed  [Machines]atomic.Uint64
	imported atomic.Uint64 // counter for the names of temporary import tables
	// flushThreshold is the size in bytes of buffered commands at which tables are written.
	flushThreshold int64
	writeFailure   *tableWriteFailure
	syncLog        func() error // see StoreOptions.SyncLog
	buffered       atomic.Int64 // a copy of buffer.size

	// These fields are for freeing space; see compact.go.
	openedAt     time.Time
	unflushed    atomic.Int64 // bytes of applied commands that are only in the log and in memory
	flushes      atomic.Int64
	fileBytes    atomic.Int64
	hadBurst     atomic.Bool // a large flush has happened since the node was last quiet
	isDiskFull   atomic.Bool // as of the last Reclaim
	hasNewTables atomic.Bool // since measureTables
	reclaiming   reclaimState

	flush   flushLock // serializes writing tables
	write   flushLock // serializes batches; acquired after flush
	views   openViews
	writers sync.WaitGroup // tracks the writeTables goroutines
	buffer  struct {
		sync.Mutex
		less    sync.Cond // broadcast when size decreases or the store fails
		size    int64     // bytes of applied commands that are not in tables yet
		writing bool      // a writeTables goroutine is running
	}
	failure struct {
		once sync.Once
		err  error
		c    chan struct{}
	}
}

// flushLock is a mutex that may be held while a flush waits for disk space. It is a channel of
// capacity 1, because waiting for a sync.Mutex would stop simulated time.
type flushLock chan struct{}

func (l flushLock) lock()   { l <- struct{}{} }
func (l flushLock) unlock() { <-l }

// StoreOptions configures a Store.
type StoreOptions struct {
	// FS is the file system that contains Dir; nil means the operating system's. Use Pebble's
	// vfs.NewMem for an in-memory store.
	FS  vfs.FS
	Dir string
	Log *slog.Logger
	// FlushThreshold is the size in bytes of applied commands that are buffered in memory before
	// they are written to tables; 0 means 16 MiB. The buffer can grow to six times this size while
	// the disk is slow.
	FlushThreshold int64
	// SyncLog, if not nil, is called before applied commands are written to tables, and must sync
	// the log to disk. SyncLog is required if the log defers syncs, so that the tables never
	// contain a command that the log could lose.
	SyncLog func() error
	// OnFull, if not nil, is called to free disk space when the disk is full. It may be called from
	// any goroutine, and is called repeatedly while the disk stays full.
	OnFull func() error
	// OnCorruption, if not nil, is called once, when a read first finds a corrupt table. That read
	// does not return until the callback does. The callback may block, but must not use the store.
	OnCorruption func(*CorruptError)
}

// OpenStore opens the store in o.Dir, creating an empty one if none exists.
func OpenStore(o StoreOptions) (*Store, error) {
	po := o.pebbleOptions()
	s := newStore(&o)
	po.Cache = s.views.cache
	defer po.Cache.Unref()
	po.EventListener = s.writeFailure.eventListener(func() { s.hasNewTables.Store(true) })
	po.FS.(*retryFS).beforeTable = s.writeFailure.awaitTurn
	po.EventListener.DataCorruption = s.newCorruptionHandler(o.OnCorruption)
	scheduler := newCompactionScheduler()
	po.Experimental.CompactionScheduler = scheduler
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		return nil, fmt.Errorf("session store: failed to open the database: %w", classifyOpenError(err))
	}
	scheduler.start()
	s.db = db
	s.fs = po.FS
	s.dir = o.Dir
	if err := removeImports(s.fs, s.dir); err != nil {
		return nil, errors.Join(fmt.Errorf("session store: failed to remove temporary import files: %w", err), db.Close())
	}
	if err := s.initialize(); err != nil {
		return nil, errors.Join(cmp.Or(s.Err(), err), db.Close())
	}
	return s, nil
}

func newStore(o *StoreOptions) *Store {
	s := &Store{log: o.Log, flushThreshold: o.FlushThreshold, writeFailure: newTableWriteFailure(o), syncLog: o.SyncLog}
	s.failure.c, s.openedAt = make(chan struct{}), time.Now()
	s.writeFailure.onFailure = s.wakeBlocked
	s.hasNewTables.Store(true)
	s.flush, s.write = make(flushLock, 1), make(flushLock, 1)
	s.buffer.less.L = &s.buffer
	s.views.init()
	return s
}

// pebbleFormat is part of the data format. With pebble.FormatNewest, an update of the library would
// convert the tables, and the previous release could no longer open them.
const pebbleFormat = pebble.FormatValueSeparation

// pebbleOptions fills in the defaults for unset options and returns the corresponding Pebble
// options.
func (o *StoreOptions) pebbleOptions() *pebble.Options {
	if o.FlushThreshold == 0 {
		o.FlushThreshold = 16 << 20
	}
	if o.OnFull == nil {
		o.OnFull = func() error { return nil }
	}
	if o.FS == nil {
		o.FS = ownerOnlyFS{vfs.Default}
	}
	unit := max(o.FlushThreshold/8, 64<<10)
	return &pebble.Options{
		// These sizes follow the flush threshold, so that a compaction fits in the disk's reserve.
		LBaseMaxBytes: 32 * unit, MaxManifestFileSize: 2 * unit,
		TargetFileSizes: [7]int64{unit, 2 * unit, 4 * unit, 4 * unit, 4 * unit, 4 * unit, 4 * unit},
		FS:              &retryFS{FS: syncOrderingFS{o.FS}, onFull: o.OnFull}, DisableWAL: true, MemTableSize: memTable, MaxOpenFiles: 500,
		FormatMajorVersion: pebbleFormat, Logger: quietLogger{o.Log},
		// Tables are rarely read except at startup, so level 0 may grow to eight times the flush
		// threshold before it is compacted. Store.awaitCompaction replaces the write stall.
		L0CompactionThreshold: 16, L0StopWritesThreshold: math.MaxInt32,
		// Also limit the number of level 0 tables. Even tables that do not overlap end up in one
		// compaction, which must fit in the disk's reserve.
		L0CompactionFileThreshold: int(max(16, o.FlushThreshold/(64<<10))),
		// Set the limit high enough to avoid Pebble's write stall, which would also block the reads
		// of other shards. Store.Sync slows writers down instead, by waiting for its own flush.
		MemTableStopWritesThreshold: int(4 + 2*maxBufferFactor*o.FlushThreshold/memTable),
	}
}

// initialize checks the format version, or writes it to a new store, and loads the machines.
func (s *Store) initialize() error {
	err := s.checkFormat()
	if errors.Is(err, pebble.ErrNotFound) {
		err = s.db.Set(formatKey, []byte{formatVersion}, pebble.NoSync)
	}
	if err != nil {
		return fmt.Errorf("session store: %w", err)
	}
	for i := range s.machines {
		if err := s.loadMachine(i); err != nil {
			return fmt.Errorf("session store: shard %d: %w", i, err)
		}
	}
	return nil
}

// checkFormat returns an error if the stored format version is not formatVersion. For an empty
// store, it returns pebble.ErrNotFound.
func (s *Store) checkFormat() error {
	v, closer, err := s.db.Get(formatKey)
	if err != nil {
		return err
	}
	version := byte(0)
	if len(v) == 1 {
		version = v[0]
	}
	if err := closer.Close(); err != nil {
		return err
	}
	if version != formatVersion {
		return fmt.Errorf("unsupported data format version %d; this version of Millrace supports format version %d", version, formatVersion)
	}
	return nil
}

// loadMachine creates machine number i and restores its state from the tables.
func (s *Store) loadMachine(i int) error {
	m := &Machine{store: s, shard: i, refs: map[uint64]uint32{}, blobs: map[uint64]uint64{}, copies: newStoredCopies()}
	err := m.load()
	s.machines[i] = m
	m.index, m.applied.index = m.written, m.written
	s.flushed[i].Store(m.written)
	return err
}

// Clear deletes all data of a shard, including its applied index. It must be called before any log
// entry is applied.
func (s *Store) Clear(shard int) error {
	s.flush.lock()
	defer s.flush.unlock()
	err := s.db.DeleteRange([]byte{byte(shard)}, []byte{byte(shard + 1)}, pebble.NoSync)
	if err == nil {
		err = s.db.Flush()
	}
	if err == nil {
		err = s.loadMachine(shard)
	}
	if err != nil {
		return fmt.Errorf("session store: failed to clear shard %d: %w", shard, err)
	}
	return nil
}

// Discard deletes the data of a shard whose replica has been deleted. Unlike Clear, it works on a
// running store and does not wait for the disk, so a crash can bring the data back.
func (s *Store) Discard(shard int) error {
	s.write.lock()
	defer s.write.unlock()
	m := s.machines[shard]
	_, size, _ := m.drainApplied()
	s.releaseBuffered(size)
	if err := s.db.DeleteRange([]byte{byte(shard)}, []byte{byte(shard + 1)}, pebble.NoSync); err != nil {
		return fmt.Errorf("session store: failed to delete shard %d: %w", shard, err)
	}
	for _, blob := range m.blobs {
		s.blobs.release(blob)
	}
	clear(m.refs)
	clear(m.blobs)
	m.copies, m.index, m.written = newStoredCopies(), 0, 0
	m.applied.Lock()
	m.applied.index = 0
	m.applied.Unlock()
	s.flushed[shard].Store(0)
	m.usage.update(func() {
		m.usage.last, m.usage.since = measurement{at: time.Now()}, recordChanges{}
		m.usage.written = max(m.usage.written, m.usage.tableBytes)
	})
	return nil
}

// load reads the applied log index and the highest session or message number from the tables, and
// rebuilds the reference counts.
func (m *Machine) load() error {
	m.usage.update(func() { m.usage.last = measurement{} })
	m.store.hasNewTables.Store(true)
	v, closer, err := m.store.db.Get(keyOf(m.shard, kindApplied))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer closer.Close()
	r := recordDecoder{wire.Decoder{Rest: v}}
	m.written, m.highest = r.uint64(), r.uint64()
	if err := r.end(); err != nil {
		return err
	}
	m.highestStored.Store(m.highest)
	clear(m.refs)
	clear(m.blobs)
	m.copies = newStoredCopies()
	if err := m.store.scan(m.shard, kindHold, m.loadHold); err != nil {
		return err
	}
	return m.countReferences()
}

// countReferences scans the tables to count the sessions that refer to each shared message. For the
// blob machine, it counts the chunks of each blob.
func (m *Machine) countReferences() error {
	err := m.store.scan(m.shard, kindMessage, func(key, value []byte) error {
		r := recordDecoder{wire.Decoder{Rest: key}}
		number := r.uint64()
		if m.shard == blobShard {
			m.refs[number]++
			r.uint16()
			return r.end()
		}
		m.refs[number] = 0
		m.copies.addMessage(number, value)
		if blob, ok := blobOf(value); ok {
			m.blobs[number] = blob
		}
		return r.end()
	})
	if err != nil || len(m.refs) == 0 || m.shard == blobShard {
		return err
	}
	err = m.store.scan(m.shard, kindSession, func(key, value []byte) error {
		if len(key) != 17 || key[8] != partItem || len(value) == 0 || value[0]&itemShared == 0 {
			return nil
		}
		number := binary.BigEndian.Uint64(key[9:])
		if _, ok := m.refs[number]; !ok {
			return fmt.Errorf("message %d is referenced by a session but is missing", number)
		}
		m.refs[number]++
		return nil
	})
	return err
}

// scan calls visit for every key of the given kind in a shard. The keys are passed without the
// shard and kind bytes.
func (s *Store) scan(shard int, kind byte, visit func(key, value []byte) error) error {
	it, err := s.db.NewIter(nil)
	if err != nil {
		return err
	}
	err = scanRange(it, keyOf(shard, kind), keyOf(shard, kind+1), func(key, value []byte) error { return visit(key[2:], value) })
	return errors.Join(err, it.Close())
}

// Machine returns the state machine of a shard.
func (s *Store) Machine(shard int) *Machine { return s.machines[shard] }

// Failed returns a channel that is closed when the store fails permanently. Err returns the cause.
func (s *Store) Failed() <-chan struct{} { return s.failure.c }

// Err returns the error that made the store fail, or nil if it has not failed.
func (s *Store) Err() error {
	select {
	case <-s.failure.c:
		return s.failure.err
	default:
		return nil
	}
}

// WriteError returns the error that currently prevents tables from being written, or nil. Writes
// are retried until they succeed, and no data is lost, because the log still has the unwritten
// commands.
func (s *Store) WriteError() error { return s.writeFailure.err() }

// Failures returns the number of failed attempts to write tables.
func (s *Store) Failures() int64 { return s.writeFailure.errors.Load() }

func (s *Store) fail(err error) {
	s.failure.once.Do(func() {
		s.failure.err = err
		s.log.Error("session store failed permanently", "error", err)
		close(s.failure.c)
	})
	s.wakeBlocked()
}

// Quit unblocks the Machine.Commit calls that wait for buffer space, and keeps later calls from
// blocking. Call it before stopping the goroutines that apply log entries.
func (s *Store) Quit() {
	s.writeFailure.stop()
	s.wakeBlocked()
}

// closeTimeout is how long Close waits for the final flush if table writes are failing.
const closeTimeout = 3 * time.Second

// Close writes all buffered commands to tables and closes the store, which must not be used
// afterward. If tables cannot be written, Close gives up after a few seconds and leaves Pebble open
// until the process exits. Neither that nor a full disk is an error, because the next start
// recovers the unwritten commands from the log.
func (s *Store) Close() error {
	s.Quit()
	closed := make(chan error, 1)
	go func() { // exits when the final flush completes, or with the process
		s.writers.Wait()
		s.reading.Lock()
		s.isClosed = true
		s.reading.Unlock()
		for _, view := range s.views.list() {
			view.Close()
		}
		errs := []error{s.Sync(), s.db.Close()}
		if i := slices.IndexFunc(errs, DiskFull); i >= 0 {
			s.warnUnflushed(errs[i])
		}
		closed <- errors.Join(slices.DeleteFunc(errs, DiskFull)...)
	}()
	for {
		select {
		case err := <-closed:
			return err
		case <-time.After(closeTimeout):
			if err := s.WriteError(); err != nil {
				s.warnUnflushed(err)
				return nil
			}
		}
	}
}

func (s *Store) warnUnflushed(err error) {
	s.log.Warn("session store closed before all data was flushed to disk; the node will recover the data from the write-ahead log when it next starts", "error", err.Error())
}

// quietLogger adapts slog to Pebble's logger interface. It discards informational messages.
type quietLogger struct{ log *slog.Logger }

func (q quietLogger) Infof(format string, args ...any) {}

func (q quietLogger) Errorf(format string, args ...any) {
	q.log.Error("session store database reported an error", "error", fmt.Sprintf(format, args...))
}

// Fatalf logs the error and exits the process. Pebble calls it on an unrecoverable error, such as a
// failed fsync, and requires that it does not return.
func (q quietLogger) Fatalf(format string, args ...any) {
	// The level used here is logging.Fatal. At that level, Log returns only after the record has
	// been written, so the record is not lost when the process exits.
	q.log.Log(context.Background(), slog.LevelError+4, "session store failed permanently", "error", fmt.Sprintf(format, args...))
	os.Exit(1)
}

// ownerOnlyFS creates files and directories that only their owner can access.
type ownerOnlyFS struct{ vfs.FS }

func (oof ownerOnlyFS) MkdirAll(dir string, _ os.FileMode) error { return oof.FS.MkdirAll(dir, 0o700) }

func (oof ownerOnlyFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := oof.FS.Create(name, c)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return f, err
}

func (oof ownerOnlyFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	f, err := oof.FS.OpenReadWrite(name, c, o...)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return f, err
}

func (oof ownerOnlyFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := oof.FS.ReuseForWrite(from, to, c)
	if err == nil {
		err = os.Chmod(to, 0o600)
	}
	return f, err
}

// Lock restricts the permissions of the lock file, which the underlying file system creates without
// calling Create.
func (oof ownerOnlyFS) Lock(name string) (io.Closer, error) {
	c, err := oof.FS.Lock(name)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return c, err
}

func (oof ownerOnlyFS) Unwrap() vfs.FS { return oof.FS }
