// Package vfs defines the file system interface, and implements it for the operating system as OS.
// OS uses fdatasync where available, and creates files with mode 0600 and directories with mode
// 0700.
//
// All durable data in Millrace is written through FS and File, so tests can substitute a disk that
// fails like a real one. See package test/support/faultydisk.
//
// After a power loss, callers may rely only on the following:
//
//   - Data covered by a successful Sync of its file is intact.
//   - A file creation, rename or removal is durable after a successful SyncDir of its directory.
//   - A rename is atomic.
//   - Any other change may be lost or partially applied, in any order.
package vfs

import (
	"errors"
	"io"
	"io/fs"
)

var (
	// ErrLocked means that the lock file is already held, by this or another process.
	ErrLocked = errors.New("locked by another process")
	// ErrNoSpace means that the disk is full or the disk quota is exceeded. Implementations wrap
	// it, so compare with errors.Is.
	ErrNoSpace = errors.New("vfs: no space left on device")
	// ErrExhausted means that file descriptors or memory were exhausted for at least a second. The
	// operation had no effect and may be retried.
	ErrExhausted = errors.New("vfs: out of file descriptors or memory")
	// ErrNotExist and ErrExist are the io/fs errors, for use with errors.Is.
	ErrNotExist = fs.ErrNotExist
	ErrExist    = fs.ErrExist
)

// File is an open file. ReadAt and WriteAt are safe for concurrent use. If concurrent writes
// overlap, each byte may come from either write.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer

	// Sync makes all data written so far, and the file size, durable. After an error, the state of
	// all writes since the last successful Sync is unknown, even if a later Sync succeeds. The
	// caller must then stop using the file for durable data.
	Sync() error
	// Size returns the file's length in bytes.
	Size() (int64, error)
	// Allocate extends the file to at least size bytes and reserves its blocks, so that writes
	// below size cannot fail on a full disk. The added range reads as zeros. If the disk is full,
	// it returns ErrNoSpace and leaves the length unchanged.
	Allocate(size int64) error
}

// FS is a file system. Names are slash-separated paths. Implementations are safe for concurrent
// use.
type FS interface {
	// Create creates a new file with mode 0600. It returns ErrExist if the file already exists.
	Create(name string) (File, error)
	// Open opens a file for reading, and OpenWrite for reading and writing. Both return ErrNotExist
	// if the file does not exist.
	Open(name string) (File, error)
	OpenWrite(name string) (File, error)
	// Remove removes a file. It returns ErrNotExist if the file does not exist.
	Remove(name string) error
	// Rename atomically renames oldName to newName, replacing any existing file.
	Rename(oldName, newName string) error
	// List returns the sorted base names of a directory's entries.
	List(dir string) ([]string, error)
	// MkdirAll creates a directory and its parents with mode 0700. A new directory is durable only
	// after a SyncDir of its parent.
	MkdirAll(dir string) error
	// SyncDir makes the creations, renames and removals in a directory durable.
	SyncDir(dir string) error
	// Lock acquires an exclusive lock on a file, which it creates if necessary. The lock is
	// released by Close or when the process exits. Lock does not block: it returns ErrLocked if the
	// lock is held.
	Lock(name string) (io.Closer, error)
	// Space returns the free and total space of the file system that contains dir.
	Space(dir string) (Space, error)
}

// Space is the capacity of a file system, in bytes. Free is the space available to this process.
type Space struct {
	Free, Total int64
}
