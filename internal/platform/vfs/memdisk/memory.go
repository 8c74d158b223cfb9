// Package memdisk provides the in-memory file system of a node that runs without a data directory.
//
// Package test/support/faultydisk runs one conformance suite against this file system and the real
// one.
package memdisk

import (
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// Memory is a vfs.FS whose contents end with the process. Create one with New.
type Memory struct {
	mu sync.Mutex
	// entries is keyed by absolute, clean path. A directory has a nil value. It is guarded by mu.
	entries map[string]*contents
	locks   map[string]*fileLock // guarded by mu; has the same kind of keys
}

// contents holds the bytes of a file.
type contents struct {
	mu   sync.RWMutex
	data []byte // guarded by mu
}

// New returns a file system that contains only the root directory.
func New() *Memory {
	return &Memory{entries: map[string]*contents{"/": nil}, locks: map[string]*fileLock{}}
}

func clean(name string) string { return path.Clean("/" + name) }

func notExist(op, name string) error { return fmt.Errorf("%s %s: %w", op, name, vfs.ErrNotExist) }

// isDir reports whether a clean path is a directory. The caller must hold m.mu.
func (m *Memory) isDir(name string) bool {
	c, exists := m.entries[name]
	return exists && c == nil
}

// Create implements vfs.FS.
func (m *Memory) Create(name string) (vfs.File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := clean(name)
	if !m.isDir(path.Dir(key)) {
		return nil, notExist("create", name)
	}
	if _, exists := m.entries[key]; exists {
		return nil, fmt.Errorf("create %s: %w", name, vfs.ErrExist)
	}
	m.entries[key] = new(contents)
	return &file{m.entries[key], name, true}, nil
}

// Open implements vfs.FS.
func (m *Memory) Open(name string) (vfs.File, error) { return m.open(name, false) }

// OpenWrite implements vfs.FS.
func (m *Memory) OpenWrite(name string) (vfs.File, error) { return m.open(name, true) }

func (m *Memory) open(name string, isWritable bool) (vfs.File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := m.entries[clean(name)]; c != nil {
		return &file{c, name, isWritable}, nil
	}
	return nil, notExist("open", name)
}

// Remove implements vfs.FS.
func (m *Memory) Remove(name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries[clean(name)] == nil {
		return notExist("remove", name)
	}
	delete(m.entries, clean(name))
	return nil
}

// Rename implements vfs.FS for files. It does not rename directories.
func (m *Memory) Rename(oldName, newName string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	from, to := clean(oldName), clean(newName)
	c := m.entries[from]
	if c == nil || !m.isDir(path.Dir(to)) {
		return notExist("rename", oldName)
	}
	delete(m.entries, from)
	m.entries[to] = c
	return nil
}

// List implements vfs.FS.
func (m *Memory) List(dir string) (names []string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := clean(dir)
	if !m.isDir(key) {
		return nil, notExist("list", dir)
	}
	for name := range m.entries {
		if name != key && path.Dir(name) == key {
			names = append(names, path.Base(name))
		}
	}
	slices.Sort(names)
	return names, nil
}

// MkdirAll implements vfs.FS.
func (m *Memory) MkdirAll(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	var missing []string
	for name := clean(dir); !m.isDir(name); name = path.Dir(name) {
		if m.entries[name] != nil {
			return fmt.Errorf("mkdir %s: %w", dir, vfs.ErrExist)
		}
		missing = append(missing, name)
	}
	for _, name := range missing {
		m.entries[name] = nil
	}
	return nil
}

// SyncDir implements vfs.FS. It only checks that the directory exists.
func (m *Memory) SyncDir(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.isDir(clean(dir)) {
		return notExist("sync", dir)
	}
	return nil
}

// Lock implements vfs.FS.
func (m *Memory) Lock(name string) (io.Closer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := clean(name)
	if !m.isDir(path.Dir(key)) {
		return nil, notExist("lock", name)
	}
	if m.locks[key] != nil {
		return nil, fmt.Errorf("%w: %s", vfs.ErrLocked, name)
	}
	m.locks[key] = &fileLock{m, key}
	return m.locks[key], nil
}

// Space implements vfs.FS. It always reports unlimited free space.
func (m *Memory) Space(string) (vfs.Space, error) {
	return vfs.Space{Free: math.MaxInt64 / 2, Total: math.MaxInt64}, nil
}

type fileLock struct {
	m   *Memory
	key string
}

// Close releases the lock. Further calls have no effect.
func (l *fileLock) Close() error {
	l.m.mu.Lock()
	defer l.m.mu.Unlock()
	if l.m.locks[l.key] == l {
		delete(l.m.locks, l.key)
	}
	return nil
}

// file is an open file. It implements vfs.File.
type file struct {
	*contents
	name       string
	isWritable bool
}

func (f *file) ReadAt(b []byte, off int64) (n int, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if off < int64(len(f.data)) {
		n = copy(b, f.data[off:])
	}
	if n < len(b) {
		err = io.EOF
	}
	return n, err
}

func (f *file) WriteAt(b []byte, off int64) (int, error) {
	if !f.isWritable {
		return 0, fmt.Errorf("write %s: the file is open for reading only", f.name)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if end := int(off) + len(b); end > len(f.data) {
		f.data = append(f.data, make([]byte, end-len(f.data))...)
	}
	return copy(f.data[off:], b), nil
}

func (f *file) Allocate(size int64) error {
	_, err := f.WriteAt(nil, size)
	return err
}

func (f *file) Size() (int64, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return int64(len(f.data)), nil
}

func (*file) Sync() error  { return nil }
func (*file) Close() error { return nil }
