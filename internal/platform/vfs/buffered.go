package vfs

import "sync"

// BufferWrites returns a file system whose files keep small consecutive writes in memory until Sync
// or Close. Reads see the buffered data, but it is lost if the process crashes.
//
// The purpose is to reduce disk writes. Every unbuffered write changes the file's modification
// time. A journaling file system commits that change every few seconds, which can write more to the
// disk than the data itself.
func BufferWrites(fs FS) FS { return bufferedFS{fs} }

// maxBuffered is the number of bytes that one file buffers.
const maxBuffered = 256 << 10

type bufferedFS struct{ FS }

func (b bufferedFS) Create(name string) (File, error)    { return bufferFile(b.FS.Create(name)) }
func (b bufferedFS) OpenWrite(name string) (File, error) { return bufferFile(b.FS.OpenWrite(name)) }

func bufferFile(f File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return &bufferedFile{File: f}, nil
}

// bufferedFile is the File implementation of the file system that BufferWrites returns.
type bufferedFile struct {
	File
	mu  sync.RWMutex
	buf []byte // guarded by mu; data that is not written yet
	off int64  // guarded by mu; offset of buf in the file
}

// WriteAt implements File.
func (f *bufferedFile) WriteAt(b []byte, off int64) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if off != f.off+int64(len(f.buf)) || len(f.buf)+len(b) > maxBuffered {
		if err := f.flushLocked(); err != nil {
			return 0, err
		}
		f.off = off
		if len(b) > maxBuffered {
			return f.File.WriteAt(b, off)
		}
	}
	f.buf = append(f.buf, b...)
	return len(b), nil
}

// ReadAt implements File.
func (f *bufferedFile) ReadAt(b []byte, off int64) (int, error) {
	f.mu.RLock()
	n, err := f.File.ReadAt(b, off)
	from, to := max(off, f.off), min(off+int64(n), f.off+int64(len(f.buf)))
	if from < to {
		copy(b[from-off:to-off], f.buf[from-f.off:])
	}
	mayExtend := n < len(b) && len(f.buf) > 0 // the buffer may lie beyond the end of the file
	f.mu.RUnlock()
	if !mayExtend {
		return n, err
	}
	if err := f.flush(); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, off)
}

// Size implements File.
func (f *bufferedFile) Size() (int64, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	size, err := f.File.Size()
	if len(f.buf) > 0 {
		size = max(size, f.off+int64(len(f.buf)))
	}
	return size, err
}

// Sync implements File.
func (f *bufferedFile) Sync() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

// Close implements File.
func (f *bufferedFile) Close() error {
	err := f.flush()
	if closed := f.File.Close(); err == nil {
		err = closed
	}
	return err
}

func (f *bufferedFile) flush() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.flushLocked()
}

// flushLocked writes the buffered data. After an error, the data stays in the buffer, so that a
// later Sync cannot succeed without writing it. The caller must hold mu.
func (f *bufferedFile) flushLocked() error {
	if len(f.buf) == 0 {
		return nil
	}
	if _, err := f.File.WriteAt(f.buf, f.off); err != nil {
		return err
	}
	f.buf = nil
	return nil
}
