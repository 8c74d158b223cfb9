package sessionstore

import (
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// syncOrderingFS makes the files that Pebble's recovery begins with reach the disk in the order in
// which they were made.
//
// Which manifest counts is said by the name of a marker, a file without content. Pebble makes the
// manifest, makes the marker, removes the one of before, and syncs the folder once. A file system
// owes no order to what happens between two syncs: after a power loss the marker may name a
// manifest that is not there, and no start survives that, or both markers are gone, which is an
// empty store. The first is known as cockroachdb/pebble#5825, and is mended after version 2.1.7.
// Here the folder is synced before a marker is made, and before one is removed. That happens when a
// store is opened, and seldom afterwards.
type syncOrderingFS struct{ vfs.FS }

// Create implements vfs.FS.
func (o syncOrderingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := o.before(name); err != nil {
		return nil, err
	}
	return o.FS.Create(name, c)
}

// Remove implements vfs.FS.
func (o syncOrderingFS) Remove(name string) error {
	if err := o.before(name); err != nil {
		return err
	}
	return o.FS.Remove(name)
}

// before makes what was done in the folder of a marker durable.
func (o syncOrderingFS) before(name string) error {
	if !strings.HasPrefix(o.PathBase(name), "marker.") {
		return nil
	}
	d, err := o.OpenDir(o.PathDir(name))
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Unwrap is for Pebble, which looks for the file system of the system.
func (o syncOrderingFS) Unwrap() vfs.FS { return o.FS }
