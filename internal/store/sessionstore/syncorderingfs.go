package sessionstore

import (
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// syncOrderingFS ensures that Pebble's manifest and marker files reach the disk in the order in
// which they are created.
//
// The name of an empty marker file identifies the current manifest. Pebble creates the manifest,
// creates the new marker, removes the old marker, and then syncs the directory once. A file system
// may reorder operations between two syncs. After a power loss, the marker may therefore name a
// missing manifest, which prevents startup, or both markers may be missing, which looks like an
// empty store. The first case is cockroachdb/pebble#5825, which is fixed after version 2.1.7.
//
// syncOrderingFS syncs the directory before a marker is created or removed. That happens when the
// store is opened, and rarely afterward.
type syncOrderingFS struct{ vfs.FS }

// Create implements vfs.FS.
func (o syncOrderingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := o.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	return o.FS.Create(name, c)
}

// Remove implements vfs.FS.
func (o syncOrderingFS) Remove(name string) error {
	if err := o.syncBeforeMarker(name); err != nil {
		return err
	}
	return o.FS.Remove(name)
}

// syncBeforeMarker syncs the parent directory if name is a marker file.
func (o syncOrderingFS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(o.PathBase(name), "marker.") {
		return nil
	}
	d, err := o.OpenDir(o.PathDir(name))
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Unwrap implements vfs.FS. Pebble uses it to find the underlying file system.
func (o syncOrderingFS) Unwrap() vfs.FS { return o.FS }
