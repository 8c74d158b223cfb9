package datadir

import (
	"errors"
	"path"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// BallastFile is the name of the file that holds the reserved disk space. It contains no data.
const BallastFile = "BALLAST"

// Ballast is disk space that a node reserves in advance and releases when the disk is full. Without
// it, the node could not free any space, because even deleting data requires a write. A Ballast is
// safe for concurrent use.
type Ballast struct {
	dir  *Dir
	size int64
	// busy is a semaphore that serializes Reserve and Release. They wait for the disk, and a wait
	// for a mutex would stop the clock of a simulation.
	busy chan struct{}
}

// Ballast returns the directory's ballast of size bytes, without allocating it. A size of 0
// disables the ballast.
func (d *Dir) Ballast(size int64) *Ballast {
	return &Ballast{dir: d, size: size, busy: make(chan struct{}, 1)}
}

// Reserve allocates the ballast file if it is not allocated yet. Too little free disk space is not
// an error.
func (b *Ballast) Reserve() error {
	b.busy <- struct{}{}
	defer func() { <-b.busy }()
	if b.size == 0 {
		return nil
	}
	name := path.Join(b.dir.path, BallastFile)
	f, err := b.dir.fs.OpenWrite(name)
	if errors.Is(err, vfs.ErrNotExist) {
		f, err = b.dir.fs.Create(name)
	}
	if err == nil {
		err = errors.Join(f.Allocate(b.size), f.Close())
	}
	if errors.Is(err, vfs.ErrNoSpace) || errors.Is(err, vfs.ErrExhausted) {
		return nil
	}
	return err
}

// Release deletes the ballast file to free its disk space.
func (b *Ballast) Release() error {
	b.busy <- struct{}{}
	defer func() { <-b.busy }()
	err := b.dir.fs.Remove(path.Join(b.dir.path, BallastFile))
	if errors.Is(err, vfs.ErrNotExist) {
		return nil
	}
	return err
}
