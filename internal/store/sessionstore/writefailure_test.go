package sessionstore

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// refusing is a file system that fails to create tables while an error is set, and fails all writes
// while it is full.
type refusing struct {
	vfs.FS
	tables atomic.Pointer[error]
	full   atomic.Bool
	met    atomic.Int64 // number of writes that failed because the disk was full
}

func (r *refusing) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := r.tables.Load(); err != nil && strings.HasSuffix(name, ".sst") {
		return nil, *err
	}
	f, err := r.FS.Create(name, c)
	return refusingFile{f, r}, err
}

type refusingFile struct {
	vfs.File
	r *refusing
}

func (f refusingFile) Write(b []byte) (int, error) {
	if f.r.full.Load() {
		f.r.met.Add(1)
		return 0, syscall.EDQUOT
	}
	return f.File.Write(b)
}

func openRefusing(t *testing.T, gather int64, log *slog.Logger) (*refusing, *Store) {
	t.Helper()
	fs := &refusing{FS: vfs.NewMem()}
	s, err := OpenStore(StoreOptions{FS: fs, Dir: "db", Log: log, FlushThreshold: gather})
	if err != nil {
		t.Fatal(err)
	}
	return fs, s
}

func await(t *testing.T, what string, is func() bool) {
	t.Helper()
	for range 6000 {
		if is() {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
	t.Fatal("never: ", what)
}

// lines counts log records.
type lines struct {
	sync.Mutex
	text strings.Builder
}

func (l *lines) Write(b []byte) (int, error) {
	l.Lock()
	defer l.Unlock()
	return l.text.Write(b)
}

// Failed table writes are logged and retried with backoff, and succeed once the error clears.
func TestFailedTableWritesAreRetried(t *testing.T) {
	var log lines
	fs, s := openRefusing(t, 4<<10, slog.New(slog.NewTextHandler(&log, nil)))
	for _, why := range []error{syscall.EACCES, syscall.EROFS, syscall.EMFILE, syscall.ENOSPC} {
		fs.tables.Store(&why)
		began, before := time.Now(), s.Failures()
		m := s.Machine(1)
		apply := func(n int) {
			for range n {
				m.Add(m.Index()+1, retainProposal(fmt.Sprint("t/", m.Index()), strings.Repeat("x", 100)))
				if err := m.Commit(m.Index() + 1); err != nil {
					t.Fatal(err)
				}
			}
		}
		apply(30)
		await(t, "several attempts", func() bool { return s.Failures() >= before+3 })
		apply(60)
		if n, limit := s.Failures()-before, 2+time.Since(began)/firstPause; n > int64(limit) {
			t.Errorf("%v: %d attempts without a pause", why, n)
		}
		if err := s.WriteError(); !errors.Is(err, why) || !s.isCongested() || s.Err() != nil {
			t.Errorf("%v: trouble: %v, behind: %t, failed: %v", why, err, s.isCongested(), s.Err())
		}
		fs.tables.Store(nil)
		await(t, "all on disk", func() bool { return s.Durable(1) == m.Index() || s.Sync() == nil })
		if err := s.WriteError(); err != nil || s.isCongested() {
			t.Errorf("%v is over: trouble: %v", why, err)
		}
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	log.Lock()
	defer log.Unlock()
	if text := log.text.String(); len(text) > 10_000 || !strings.Contains(text, "can write to disk again") {
		t.Errorf("%d bytes of log: %.2000s", len(text), text)
	}
}

// A disk without free bytes does not make Close fail, and the store opens again.
func TestCloseOnFullDisk(t *testing.T) {
	fs, s := openRefusing(t, 0, slog.New(slog.DiscardHandler))
	fs.full.Store(true)
	if err := s.Close(); err != nil || fs.met.Load() == 0 {
		t.Fatalf("after %d failed writes: %v", fs.met.Load(), err)
	}
	fs.full.Store(false)
	s, err := OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler)})
	if err == nil {
		err = s.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Close returns, and blocked goroutines resume, even if tables cannot be written.
func TestCloseReturnsWhileTableWritesFail(t *testing.T) {
	fs, s := openRefusing(t, 100, slog.New(slog.DiscardHandler))
	why := error(syscall.ENOENT)
	fs.tables.Store(&why)
	applied := make(chan error)
	go func() { // exits once Commit no longer blocks
		m := s.Machine(1)
		for range 100 {
			m.Add(m.Index()+1, retainProposal("t", strings.Repeat("x", 100)))
			_ = m.Commit(m.Index() + 1)
		}
		close(applied)
	}()
	await(t, "trouble", func() bool { return s.WriteError() != nil })
	s.Quit()
	<-applied
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

// A full disk does not make Pebble exit the process: manifest writes are retried until space is
// available.
func TestManifestWriteIsRetriedOnFullDisk(t *testing.T) {
	fs, s := openRefusing(t, 0, slog.New(slog.DiscardHandler))
	f, err := (&retryFS{FS: fs, onFull: func() error { return nil }}).Create("MANIFEST-000099", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	fs.full.Store(true)
	written := make(chan error)
	go func() { // exits once disk space is available
		_, err := f.Write([]byte("x"))
		written <- err
	}()
	await(t, "a second attempt", func() bool { return fs.met.Load() > 1 })
	fs.full.Store(false)
	if err := <-written; err != nil {
		t.Error(err)
	}
	if err := errors.Join(f.Close(), s.Close()); err != nil {
		t.Error(err)
	}
}
