package sessionstore

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// RemoveUnusedTables deletes the tables that a crash has left of an unfinished flush, compaction or
// import. The store must not be open.
//
// Call it before OpenStore if disk space is low. Pebble deletes such tables only after it has
// written a new manifest, and would wait forever if they have filled the disk.
func RemoveUnusedTables(o StoreOptions) error {
	po := o.pebbleOptions()
	po.ReadOnly = true
	po.EventListener = &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		return nil // OpenStore creates a missing store, and reports a damaged one
	}
	if err := errors.Join(removeUnlisted(db, o.FS, o.Dir), db.Close()); err != nil {
		return fmt.Errorf("session store: failed to remove unused tables: %w", err)
	}
	return nil
}

// removeUnlisted deletes the tables in dir that the manifest of db does not list.
func removeUnlisted(db *pebble.DB, fs vfs.FS, dir string) error {
	levels, err := db.SSTables()
	if err != nil {
		return err
	}
	isListed := map[string]bool{}
	for _, level := range levels {
		for _, table := range level {
			isListed[table.BackingSSTNum.String()+".sst"] = true
		}
	}
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	// A power loss must not bring back an earlier manifest, which lists other tables.
	for _, name := range names {
		if strings.HasPrefix(name, "MANIFEST-") {
			f, err := fs.OpenReadWrite(fs.PathJoin(dir, name), vfs.WriteCategoryUnspecified)
			if err == nil {
				err = errors.Join(f.Sync(), f.Close())
			}
			if err != nil {
				return err
			}
		}
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") && !isListed[name] {
			if err := fs.Remove(fs.PathJoin(dir, name)); err != nil {
				return err
			}
		}
	}
	return removeImports(fs, dir)
}
