package datadir

import (
	"errors"
	"path"
	"sync"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// BallastFile has nothing in it but room.
const BallastFile = "BALLAST"

// Ballast is disk space that a node reserves while there is some, and frees when the disk is full,
// because even deleting needs to write something first. Its methods may be called by any goroutine.
type Ballast struct {
	dir  *Dir
	size int64
	mu   sync.Mutex // one change at a time
}

// Ballast gives that of the folder, of size bytes when it is taken; 0: there is none.
func (d *Dir) Ballast(size int64) *Ballast { return &Ballast{dir: d, size: size} }

// Take takes the room, unless it has it. On a disk that has too little it takes nothing.
func (b *Ballast) Take() error {
	b.mu.Lock()
	defer b.mu.Unlock()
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

// Drop gives the room back to the disk.
func (b *Ballast) Drop() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := b.dir.fs.Remove(path.Join(b.dir.path, BallastFile))
	if errors.Is(err, vfs.ErrNotExist) {
		return nil
	}
	return err
}
