package faultydisk

import (
	"errors"
	"fmt"
	"io"
	"slices"
)

var errReadOnly = errors.New("vfs: file is open for reading only")

// ReadAt implements io.ReaderAt. The data includes any bits inverted by Disk.Flip.
func (f *memFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.d.rules.checkPower(); err != nil {
		return 0, err
	}
	f.node.mu.RLock()
	defer f.node.mu.RUnlock()
	if off >= int64(len(f.node.mu.data)) {
		return 0, io.EOF
	}
	n := copy(b, f.node.mu.data[off:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements io.WriterAt.
func (f *memFile) WriteAt(b []byte, off int64) (int, error) {
	if f.readOnly {
		return 0, fmt.Errorf("write %s: %w", f.name, errReadOnly)
	}
	if len(b) == 0 {
		return 0, nil
	}
	if err := f.d.rules.step(opWrite); err != nil {
		f.recordTornWrite(b, off, err)
		return 0, fmt.Errorf("write %s: %w", f.name, err)
	}
	n := &f.node.mu
	n.Lock()
	defer n.Unlock()
	end := off + int64(len(b))
	if grow := end - int64(len(n.data)); grow > 0 {
		if err := f.d.rules.reserveSpace(grow); err != nil {
			return 0, fmt.Errorf("write %s: %w", f.name, err)
		}
		f.node.resize(end)
	}
	copy(n.data[off:], b)
	f.d.rules.recordUnsynced(f.node, unsyncedWrite{off: off, data: b, size: int64(len(n.data))})
	return len(b), nil
}

// recordTornWrite adds a write that was interrupted by a power loss to the unsynced writes, so that
// Crash may preserve any part of it.
func (f *memFile) recordTornWrite(b []byte, off int64, err error) {
	if !errors.Is(err, errCut) {
		return
	}
	n := &f.node.mu
	n.Lock()
	defer n.Unlock()
	size := max(int64(len(n.data)), off+int64(len(b)))
	f.d.rules.recordUnsynced(f.node, unsyncedWrite{off: off, data: b, size: size})
}

// Sync implements File.
func (f *memFile) Sync() error {
	err := f.d.rules.step(opSync)
	n := &f.node.mu
	n.Lock()
	defer n.Unlock()
	switch {
	case errors.Is(err, ErrSyncFailed):
		// Discard the pending writes, as real kernels do after a failed sync: they mark the pages
		// clean, so no later Sync will write them.
		n.pending = nil
		return fmt.Errorf("sync %s: %w", f.name, err)
	case err != nil:
		return fmt.Errorf("sync %s: %w", f.name, err)
	}
	if !f.d.rules.lieSync {
		for _, e := range n.pending {
			n.synced = e.apply(n.synced)
		}
		n.pending = nil
	}
	return nil
}

// Size implements File.
func (f *memFile) Size() (int64, error) {
	if err := f.d.rules.checkPower(); err != nil {
		return 0, err
	}
	return f.node.size(), nil
}

// Truncate sets the length of the file. Any added range reads as zeros. Tests use it to damage
// files.
func (f *memFile) Truncate(size int64) error {
	if f.readOnly {
		return fmt.Errorf("truncate %s: %w", f.name, errReadOnly)
	}
	if err := f.d.rules.step(opWrite); err != nil {
		return fmt.Errorf("truncate %s: %w", f.name, err)
	}
	n := &f.node.mu
	n.Lock()
	defer n.Unlock()
	if err := f.d.rules.reserveSpace(size - int64(len(n.data))); err != nil {
		return fmt.Errorf("truncate %s: %w", f.name, err)
	}
	f.node.resize(size)
	f.d.rules.recordUnsynced(f.node, unsyncedWrite{size: size})
	return nil
}

// Allocate implements File.
func (f *memFile) Allocate(size int64) error {
	if have, err := f.Size(); err != nil || have >= size {
		return err
	}
	return f.Truncate(size)
}

// Close implements File.
func (f *memFile) Close() error { return nil }

// resize sets the file's length. The inode's lock must be held.
func (i *inode) resize(size int64) { i.mu.data = resize(i.mu.data, size) }

func resize(b []byte, size int64) []byte {
	if size <= int64(len(b)) {
		clear(b[size:])
		return b[:size]
	}
	return slices.Grow(b, int(size)-len(b))[:size]
}

// apply applies the write to b and returns the result.
func (w unsyncedWrite) apply(b []byte) []byte {
	if w.data == nil {
		return resize(b, w.size)
	}
	if end := w.off + int64(len(w.data)); end > int64(len(b)) {
		b = resize(b, end)
	}
	copy(b[w.off:], w.data)
	return b
}
