package sessionstore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/wire"
)

// Store is the applied state of all shards: one Pebble instance without a log of its own. Its
// methods may be called by any goroutine.
type Store struct {
	db       *pebble.DB
	fs       vfs.FS
	dir      string
	log      *slog.Logger
	machines [Machines]*Machine
	blobs    messageBlobRefCounts
	flushed  [Machines]atomic.Uint64 // index up to which the state is on disk
	imported atomic.Uint64           // tables that imports have begun, for their names
	// bytes of commands that are gathered before tables are written
	most    int64
	trouble *tableWriteFailure

	flush     sync.Mutex     // writing tables: one at a time
	writers   sync.WaitGroup // goroutines that do
	gathering struct {
		sync.Mutex
		less    sync.Cond // broadcast when size goes down, or the store fails
		size    int64     // of the commands that no table has
		writing bool      // a goroutine is about to write tables
	}
	fails struct {
		once sync.Once
		err  error
		c    chan struct{}
	}
}

// StoreOptions are the settings of a Store.
type StoreOptions struct {
	// FS is where Dir is; nil is the operating system. vfs.NewMem() of Pebble keeps all in memory.
	FS  vfs.FS
	Dir string
	Log *slog.Logger
	// Gather is the number of bytes of applied commands that are gathered in memory before they are
	// written to tables; 0: 16 MiB. There can be up to four times as many while the disk is slow.
	Gather int64
	// Cache is the number of bytes of tables that are kept in memory for compactions and the
	// restart; 0: 8 MiB.
	Cache int64
	// OnFull is called when the disk is full, to make some room; nil: nobody can. By any goroutine,
	// again and again while it lasts.
	OnFull func() error
}

// OpenStore opens the applied state, or makes an empty one.
func OpenStore(o StoreOptions) (*Store, error) {
	po := o.pebble()
	s := newStore(&o)
	po.EventListener = s.trouble.listen()
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		return nil, fmt.Errorf("state: %w", err)
	}
	s.db, s.fs, s.dir = db, po.FS, o.Dir
	if err := removeImports(s.fs, s.dir); err != nil {
		return nil, errors.Join(fmt.Errorf("state: %w", err), db.Close())
	}
	if err := s.begin(); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

func newStore(o *StoreOptions) *Store {
	s := &Store{log: o.Log, most: o.Gather, trouble: newTableWriteFailure(o)}
	s.fails.c = make(chan struct{})
	s.gathering.less.L = &s.gathering
	return s
}

// pebble says the same in Pebble's words, and fills in what is not set.
func (o *StoreOptions) pebble() *pebble.Options {
	if o.Gather == 0 {
		o.Gather = 16 << 20
	}
	if o.Cache == 0 {
		o.Cache = 8 << 20
	}
	if o.OnFull == nil {
		o.OnFull = func() error { return nil }
	}
	if o.FS == nil {
		o.FS = ownerOnlyFS{vfs.Default}
	}
	return &pebble.Options{
		FS: &retryFS{syncOrderingFS{o.FS}, o.OnFull}, DisableWAL: true, MemTableSize: memTable, CacheSize: o.Cache, MaxOpenFiles: 500,
		FormatMajorVersion: pebble.FormatNewest, Logger: quietLogger{o.Log},
		// Nobody reads but the restart, so that tables may pile up before they are merged: up to
		// eight times what is gathered.
		L0CompactionThreshold: 16, L0StopWritesThreshold: 48,
	}
}

// begin checks the version and makes the machines.
func (s *Store) begin() error {
	err := s.checkFormat()
	if errors.Is(err, pebble.ErrNotFound) {
		err = s.db.Set(formatKey, []byte{formatVersion}, pebble.NoSync)
	}
	if err != nil {
		return fmt.Errorf("state: %w", err)
	}
	for i := range s.machines {
		if err := s.machine(i); err != nil {
			return fmt.Errorf("state: shard %d: %w", i, err)
		}
	}
	return nil
}

// checkFormat refuses another version than this program's. An empty store has none:
// pebble.ErrNotFound.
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
		return fmt.Errorf("the format of the data is version %d, this program knows %d", version, formatVersion)
	}
	return nil
}

// machine makes the machine of a shard, as it left off.
func (s *Store) machine(i int) error {
	m := &Machine{store: s, shard: i, refs: map[uint64]uint32{}, blobs: map[uint64]uint64{}}
	err := m.load()
	s.machines[i] = m
	m.index, m.applied.index = m.written, m.written
	s.flushed[i].Store(m.written)
	return err
}

// Clear forgets all that there is of a shard, with how far its log was. Nothing may have been
// applied yet.
func (s *Store) Clear(shard int) error {
	s.flush.Lock()
	defer s.flush.Unlock()
	err := s.db.DeleteRange([]byte{byte(shard)}, []byte{byte(shard + 1)}, pebble.NoSync)
	if err == nil {
		err = s.db.Flush()
	}
	if err == nil {
		err = s.machine(shard)
	}
	if err != nil {
		return fmt.Errorf("state: shard %d: %w", shard, err)
	}
	return nil
}

// load finds where the machine left off.
func (m *Machine) load() error {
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
	clear(m.refs)
	clear(m.blobs)
	return m.countReferences()
}

// countReferences finds how many sessions refer to each message that has a record of its own.
func (m *Machine) countReferences() error {
	err := m.store.scan(m.shard, kindMessage, func(key, value []byte) error {
		r := recordDecoder{wire.Decoder{Rest: key}}
		number := r.uint64()
		if m.shard == blobs {
			m.refs[number]++
			r.uint16()
			return r.end()
		}
		m.refs[number] = 0
		if blob, ok := blobOf(value); ok {
			m.blobs[number] = blob
		}
		return r.end()
	})
	if err != nil || len(m.refs) == 0 || m.shard == blobs {
		return err
	}
	err = m.store.scan(m.shard, kindSession, func(key, value []byte) error {
		if len(key) != 17 || key[8] != partItem || len(value) == 0 || value[0]&itemShared == 0 {
			return nil
		}
		number := binary.BigEndian.Uint64(key[9:])
		if _, ok := m.refs[number]; !ok {
			return fmt.Errorf("message %d is missing", number)
		}
		m.refs[number]++
		return nil
	})
	return err
}

// scan visits the keys of a kind in a shard, without their first two bytes.
func (s *Store) scan(shard int, kind byte, visit func(key, value []byte) error) error {
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: keyOf(shard, kind), UpperBound: keyOf(shard, kind+1)})
	if err != nil {
		return err
	}
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err == nil {
			err = visit(it.Key()[2:], v)
		}
		if err != nil {
			return errors.Join(err, it.Close())
		}
	}
	return errors.Join(it.Error(), it.Close())
}

// Machine is the machine of a shard.
func (s *Store) Machine(shard int) *Machine { return s.machines[shard] }

// Failed is closed when the state cannot go on; Err says why.
func (s *Store) Failed() <-chan struct{} { return s.fails.c }

// Err is why Failed was closed, nil before.
func (s *Store) Err() error {
	select {
	case <-s.fails.c:
		return s.fails.err
	default:
		return nil
	}
}

// Trouble is why tables cannot be written at the moment, nil when they can. It is tried again until
// it succeeds; the log has what no table has.
func (s *Store) Trouble() error { return s.trouble.err() }

// Failures is how often writing tables has failed.
func (s *Store) Failures() int64 { return s.trouble.errors.Load() }

func (s *Store) fail(err error) {
	s.fails.once.Do(func() {
		s.fails.err = err
		s.log.Error("state: cannot go on", "error", err)
		close(s.fails.c)
	})
	s.gathering.Lock()
	s.gathering.less.Broadcast()
	s.gathering.Unlock()
}

// Quit has nobody wait any more until there are fewer commands that no table has. To be called
// before those who apply commands are stopped.
func (s *Store) Quit() {
	s.trouble.end()
	s.gathering.Lock()
	s.gathering.less.Broadcast()
	s.gathering.Unlock()
}

// closePatience is how long a store that is in trouble is given to write what it has.
const closePatience = 3 * time.Second

// Close writes everything to tables and closes them. Nobody may use the store any more. If tables
// cannot be written it gives up after a few seconds, and leaves them to the end of the process: the
// next start finds the rest in the log.
func (s *Store) Close() error {
	s.Quit()
	closed := make(chan error, 1)
	go func() { // ends when tables can be written, or with the process
		s.writers.Wait()
		closed <- errors.Join(s.Sync(), s.db.Close())
	}()
	for {
		select {
		case err := <-closed:
			return err
		case <-time.After(closePatience):
			if err := s.Trouble(); err != nil {
				s.log.Warn("state: stopped without writing the last tables: the next start takes their content from the log", "error", err.Error())
				return nil
			}
		}
	}
}

// quietLogger has Pebble's records of daily work at the lowest level.
type quietLogger struct{ log *slog.Logger }

func (q quietLogger) Infof(format string, args ...any) {}

func (q quietLogger) Errorf(format string, args ...any) {
	q.log.Error("state: the tables report an error", "error", fmt.Sprintf(format, args...))
}

// Fatalf is called by Pebble where it cannot go on, for instance when a file cannot be fsynced, and
// must not return.
func (q quietLogger) Fatalf(format string, args ...any) {
	// logging.Fatal: returns when it is written
	q.log.Log(context.Background(), slog.LevelError+4, "state: cannot go on", "error", fmt.Sprintf(format, args...))
	os.Exit(1)
}

// ownerOnlyFS makes files and directories for the owner alone.
type ownerOnlyFS struct{ vfs.FS }

func (p ownerOnlyFS) MkdirAll(dir string, _ os.FileMode) error { return p.FS.MkdirAll(dir, 0o700) }

func (p ownerOnlyFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.Create(name, c)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return f, err
}

func (p ownerOnlyFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	f, err := p.FS.OpenReadWrite(name, c, o...)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return f, err
}

func (p ownerOnlyFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.ReuseForWrite(from, to, c)
	if err == nil {
		err = os.Chmod(to, 0o600)
	}
	return f, err
}

// Lock makes its file through the file system beneath.
func (p ownerOnlyFS) Lock(name string) (io.Closer, error) {
	c, err := p.FS.Lock(name)
	if err == nil {
		err = os.Chmod(name, 0o600)
	}
	return c, err
}

func (p ownerOnlyFS) Unwrap() vfs.FS { return p.FS }
