package sim

import (
	"path"
	"sync"
	"sync/atomic"
	"syscall"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// sharedDisk is the file system of the session store. Its files use the space of the log's disk.
type sharedDisk struct {
	*pebblefs.MemFS
	logs *faultydisk.Disk
	*sharedDiskState
}

// sharedDiskState is the part of a sharedDisk that lasts as long as a node's process.
type sharedDiskState struct {
	// hasExited is set when the process has ended. Its goroutines then write to files that no
	// longer exist, until they exit too.
	hasExited atomic.Bool
	// otherNames maps each name of a file that has two names to the other one.
	otherNames sync.Map
}

// charge is like faultydisk.Disk.Charge.
func (d sharedDisk) charge(bytes int64) error {
	if !d.hasExited.Load() && d.logs.Charge(bytes) != nil {
		return syscall.ENOSPC
	}
	return nil
}

// sizeOf returns the size of a file, or of all files below a directory.
func (d sharedDisk) sizeOf(name string) (bytes int64) {
	info, err := d.Stat(name)
	if err != nil {
		return 0
	}
	if !info.IsDir() {
		return info.Size()
	}
	names, _ := d.List(name) // it exists
	for _, child := range names {
		bytes += d.sizeOf(path.Join(name, child))
	}
	return bytes
}

// chargeExisting charges the files that have survived a power loss, even if the disk is full.
// foreign is the size of other programs' files, in bytes.
func (d sharedDisk) chargeExisting(foreign int64) {
	space, _ := d.logs.Space("") // the disk has power
	d.logs.SetCapacity(unlimitedCapacity)
	_ = d.logs.Charge(d.sizeOf("/") + foreign)
	d.logs.SetCapacity(space.Total)
}

// replacing runs an operation that removes or overwrites a file, and frees that file's space.
func (d sharedDisk) replacing(name string, operation func() error) error {
	size, err := d.sizeOf(name), operation()
	if err != nil {
		return err
	}
	if other, isLinked := d.otherNames.LoadAndDelete(name); isLinked {
		d.otherNames.Delete(other)
		return nil
	}
	return d.charge(-size)
}

func (d sharedDisk) Create(name string, c pebblefs.DiskWriteCategory) (f pebblefs.File, err error) {
	err = d.replacing(name, func() error {
		f, err = d.MemFS.Create(name, c)
		return err
	})
	if err != nil {
		return nil, err
	}
	return chargedFile{f, d}, nil
}

func (d sharedDisk) Remove(name string) error {
	return d.replacing(name, func() error { return d.MemFS.Remove(name) })
}

func (d sharedDisk) RemoveAll(name string) error {
	return d.replacing(name, func() error { return d.MemFS.RemoveAll(name) })
}

func (d sharedDisk) Rename(from, to string) error {
	return d.replacing(to, func() error { return d.MemFS.Rename(from, to) })
}

// Link takes no space, like a hard link. The file's space is freed with its last name.
func (d sharedDisk) Link(from, to string) error {
	if err := d.MemFS.Link(from, to); err != nil {
		return err
	}
	d.otherNames.Store(from, to)
	d.otherNames.Store(to, from)
	return nil
}

// chargedFile is a file of a sharedDisk. Pebble only appends to its files.
type chargedFile struct {
	pebblefs.File
	disk sharedDisk
}

func (f chargedFile) Write(b []byte) (int, error) {
	if err := f.disk.charge(int64(len(b))); err != nil {
		return 0, err
	}
	return f.File.Write(b)
}
