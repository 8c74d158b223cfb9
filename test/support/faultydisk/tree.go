// Package faultydisk provides an in-memory file system that fails like a real disk.
//
// A Disk can simulate a power loss. Unsynced data is then lost entirely, lost by sector or torn
// within a sector, and changes to unsynced directories may be lost. A Disk can also fail syncs, run
// out of space and flip bits. Finally, it can ignore syncs, to verify that a test would detect a
// missing sync. All faults are determined by one seed.
//
// One conformance suite (vfs_test.go) runs against a Disk, package memdisk and the real file
// system.
package faultydisk

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// fileTree is the directory tree of a Disk.
type fileTree struct {
	mu struct {
		sync.Mutex
		root  *dir
		locks map[string]*fileLock
	}
	rules *faultRules
}

// dir is a directory.
type dir struct {
	entries map[string]any // *dir or *inode
	synced  map[string]any // entries as of the last SyncDir
	journal []dirOp        // changes since the last SyncDir
}

// dirOp is an atomic change to a directory. A rename within a directory is a single dirOp. Renames
// across directories are not supported.
type dirOp struct {
	remove string // name to remove, or ""
	add    string // name to bind to node, or ""
	node   any
}

// inode holds a file's contents.
type inode struct {
	mu struct {
		sync.RWMutex
		data    []byte
		synced  []byte
		pending []unsyncedWrite // written since the last successful Sync
	}
}

// unsyncedWrite is one write that no Sync has covered. Its size field is the length of the file
// after the write. Its data field is nil for a Truncate.
type unsyncedWrite struct {
	off  int64
	data []byte
	size int64
}

type memFile struct {
	d        *fileTree
	name     string
	node     *inode
	readOnly bool
}

type fileLock struct {
	d    *fileTree
	name string
}

func (t *fileTree) init(r *faultRules) {
	t.rules = r
	t.mu.root = newDir()
	t.mu.locks = make(map[string]*fileLock)
}

func newDir() *dir {
	return &dir{entries: make(map[string]any), synced: make(map[string]any)}
}

func notExist(op, name string) error { return fmt.Errorf("%s %s: %w", op, name, vfs.ErrNotExist) }

// splitPath cleans a path and splits it into its elements, relative to the root.
func splitPath(name string) []string {
	name = strings.Trim(path.Clean("/"+name), "/")
	if name == "" {
		return nil
	}
	return strings.Split(name, "/")
}

// walk returns the directory at the given path, or nil. The tree's lock must be held.
func (t *fileTree) walk(elems []string) *dir {
	at := t.mu.root
	for _, e := range elems {
		next, ok := at.entries[e].(*dir)
		if !ok {
			return nil
		}
		at = next
	}
	return at
}

// split returns the parent directory and base name of a path. The tree's lock must be held.
func (t *fileTree) split(name string) (*dir, string) {
	elems := splitPath(name)
	if len(elems) == 0 {
		return nil, ""
	}
	return t.walk(elems[:len(elems)-1]), elems[len(elems)-1]
}

// change applies a directory operation and journals it until the next SyncDir.
func (t *fileTree) change(in *dir, op dirOp) {
	op.apply(in.entries)
	in.journal = append(in.journal, op)
}

func (op dirOp) apply(to map[string]any) {
	if op.remove != "" {
		delete(to, op.remove)
	}
	if op.add != "" {
		to[op.add] = op.node
	}
}

func (t *fileTree) create(name string) (vfs.File, error) {
	if err := t.rules.step(opDir); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	in, base := t.split(name)
	if in == nil {
		return nil, notExist("create", name)
	}
	if in.entries[base] != nil {
		return nil, fmt.Errorf("create %s: %w", name, vfs.ErrExist)
	}
	node := &inode{}
	t.change(in, dirOp{add: base, node: node})
	return &memFile{d: t, name: name, node: node}, nil
}

func (t *fileTree) open(name string, readOnly bool) (vfs.File, error) {
	if err := t.rules.checkPower(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	in, base := t.split(name)
	if in == nil {
		return nil, notExist("open", name)
	}
	node, ok := in.entries[base].(*inode)
	if !ok {
		return nil, notExist("open", name)
	}
	return &memFile{d: t, name: name, node: node, readOnly: readOnly}, nil
}

func (t *fileTree) remove(name string) error {
	if err := t.rules.step(opDir); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	in, base := t.split(name)
	if in == nil {
		return notExist("remove", name)
	}
	node, ok := in.entries[base].(*inode)
	if !ok {
		return notExist("remove", name)
	}
	t.rules.release(node.size())
	t.change(in, dirOp{remove: base})
	return nil
}

func (t *fileTree) rename(oldName, newName string) error {
	if err := t.rules.step(opDir); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	from, oldBase := t.split(oldName)
	to, newBase := t.split(newName)
	if from == nil || to == nil || from.entries[oldBase] == nil {
		return notExist("rename", oldName)
	}
	if from != to {
		return fmt.Errorf("rename %s: moving a file to another directory is not supported", oldName)
	}
	if oldBase != newBase {
		t.change(from, dirOp{remove: oldBase, add: newBase, node: from.entries[oldBase]})
	}
	return nil
}

func (t *fileTree) list(name string) ([]string, error) {
	if err := t.rules.checkPower(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.walk(splitPath(name))
	if at == nil {
		return nil, notExist("list", name)
	}
	return slices.Sorted(maps.Keys(at.entries)), nil
}

func (t *fileTree) mkdirAll(name string) error {
	if err := t.rules.step(opDir); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.mu.root
	for _, e := range splitPath(name) {
		if at.entries[e] == nil {
			t.change(at, dirOp{add: e, node: newDir()})
		}
		next, ok := at.entries[e].(*dir)
		if !ok {
			return fmt.Errorf("mkdir %s: %w", name, vfs.ErrExist)
		}
		at = next
	}
	return nil
}

func (t *fileTree) syncDir(name string) error {
	if err := t.rules.step(opSyncDir); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.walk(splitPath(name))
	if at == nil {
		return notExist("sync", name)
	}
	if !t.rules.lieDir {
		for _, op := range at.journal {
			op.apply(at.synced)
		}
		at.journal = nil
	}
	return nil
}

func (t *fileTree) lock(name string) (io.Closer, error) {
	if err := t.rules.checkPower(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if in, _ := t.split(name); in == nil {
		return nil, notExist("lock", name)
	}
	name = strings.Join(splitPath(name), "/")
	if t.mu.locks[name] != nil {
		return nil, fmt.Errorf("%w: %s", vfs.ErrLocked, name)
	}
	l := &fileLock{d: t, name: name}
	t.mu.locks[name] = l
	return l, nil
}

// Close releases the lock. Further calls have no effect.
func (l *fileLock) Close() error {
	l.d.mu.Lock()
	defer l.d.mu.Unlock()
	if l.d.mu.locks[l.name] == l {
		delete(l.d.mu.locks, l.name)
	}
	return nil
}

func (i *inode) size() int64 {
	i.mu.RLock()
	defer i.mu.RUnlock()
	return int64(len(i.mu.data))
}
