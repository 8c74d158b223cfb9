package storage

import (
	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
)

// Disk is where a node keeps what outlives it.
type Disk struct {
	Log vfs.FS
	// State is where the state of sessions is; nil is the operating system.
	State pebblefs.FS
	// Segment is the length of a file of the log in bytes, 0 for that of package wal. No message is
	// longer than a quarter of it.
	Segment int64
	// Ballast is how many bytes of the disk the node takes, to give them up when it is full; 0
	// none.
	Ballast int64
}

// SystemDisk is that of the operating system.
func SystemDisk() *Disk { return &Disk{Log: vfs.OS{}, Ballast: 16 << 20} }

// MemoryDisk is a new one in memory.
func MemoryDisk() *Disk { return &Disk{Log: memdisk.New(), State: pebblefs.NewMem()} }

// Lasting tells whether it is one that others see, too.
func (d *Disk) Lasting() bool {
	_, ok := d.Log.(vfs.OS)
	return ok
}
