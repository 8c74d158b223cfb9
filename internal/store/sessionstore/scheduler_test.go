package sessionstore

import (
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// unopenableFS fails one of the last writes of pebble.Open.
type unopenableFS struct{ vfs.FS }

func (fs unopenableFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".log") {
		return nil, syscall.EIO
	}
	return fs.FS.Create(name, c)
}

func TestOverdueCompactionWaitsUntilTheStoreIsOpen(t *testing.T) {
	o := StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: slog.New(slog.DiscardHandler)}
	po := o.pebbleOptions()
	po.DisableAutomaticCompactions = true
	db, err := pebble.Open(o.Dir, po)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 * po.L0CompactionThreshold {
		err = errors.Join(err, db.Set(formatKey, []byte{formatVersion}, pebble.NoSync), db.Flush())
	}
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}

	failing := o
	failing.FS = unopenableFS{o.FS}
	if _, err := OpenStore(failing); !errors.Is(err, syscall.EIO) {
		t.Fatalf("OpenStore returns %v", err)
	}
	s, err := OpenStore(o)
	if err != nil {
		t.Fatal(err)
	}
	await(t, "level 0 is compacted", func() bool { return s.db.Metrics().Levels[0].TablesCount == 0 })
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
