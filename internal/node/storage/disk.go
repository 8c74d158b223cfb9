package storage

import (
	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// Disk specifies the file systems on which a node stores its data.
type Disk struct {
	Log vfs.FS
	// State is the file system of the session store. If it is nil, the operating system's file
	// system is used.
	State pebblefs.FS
	// Segment is the size of a log segment in bytes, or 0 for the default of package wal. A message
	// can be at most a quarter of this size.
	Segment int64
	// Ballast is the size in bytes of the emergency reserve, a file that the node deletes to regain
	// space when the disk is full. 0 disables the reserve.
	Ballast int64
}

// SystemDisk returns a Disk on the operating system's file system, with a 16 MiB emergency reserve.
func SystemDisk() *Disk { return &Disk{Log: vfs.OS{}, Ballast: 16 << 20} }

// MemoryDisk returns a new, empty in-memory Disk.
func MemoryDisk() *Disk { return &Disk{Log: memdisk.New(), State: pebblefs.NewMem()} }

// IsOnOS reports whether the data is on the operating system's file system, where it outlives the
// process and other programs can see it.
func (d *Disk) IsOnOS() bool {
	_, ok := d.Log.(vfs.OS)
	return ok
}
