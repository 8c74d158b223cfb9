package wal

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// meteredFS counts file operations. Use it only with Options.Manual.
type meteredFS struct {
	vfs.FS
	reads              int
	read, longestWrite int // in bytes
	written            int // bytes written to existing files
}

func (m *meteredFS) Create(name string) (vfs.File, error) {
	f, err := m.FS.Create(name)
	return &meteredFile{f, m, true}, err
}

func (m *meteredFS) OpenWrite(name string) (vfs.File, error) {
	f, err := m.FS.OpenWrite(name)
	return &meteredFile{f, m, false}, err
}

type meteredFile struct {
	vfs.File
	m       *meteredFS
	created bool
}

func (f *meteredFile) ReadAt(b []byte, off int64) (int, error) {
	f.m.reads++
	f.m.read += len(b)
	return f.File.ReadAt(b, off)
}

func (f *meteredFile) WriteAt(b []byte, off int64) (int, error) {
	if !f.created {
		f.m.written += len(b)
	}
	f.m.longestWrite = max(f.m.longestWrite, len(b))
	return f.File.WriteAt(b, off)
}

// Open rewrites only the last write, because no earlier write can have had a failed sync.
func TestStartRewritesOnlyTheLastWrite(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	l := mustOpen(t, opt)
	for i := uint64(1); i <= 20; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000)})
	}
	m := &meteredFS{FS: fs.Crash()}
	opt.FS = m
	l = mustOpen(t, opt)
	defer l.Close()
	if m.written < 1000 || m.written >= 2000 {
		t.Errorf("a start has written %d bytes, want one entry of 1,000 and some headers", m.written)
	}
	wantEntries(t, l, 1, 1, 20, 1, 1000)
}
