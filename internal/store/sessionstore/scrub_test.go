package sessionstore

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

var errNotRemoved = errors.New("not removed")

type unremovableFS struct{ vfs.FS }

func (unremovableFS) RemoveAll(string) error { return errNotRemoved }

func TestDeleteStoreStopsAtAFailedRemoval(t *testing.T) {
	disk := vfs.NewMem()
	if err := disk.MkdirAll("/state", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := DeleteStore(StoreOptions{FS: unremovableFS{disk}, Dir: "/state"}); !errors.Is(err, errNotRemoved) {
		t.Errorf("got %v, want the error of the removal", err)
	}
	if _, err := disk.Stat("/state"); err != nil {
		t.Errorf("the store was moved although the deletion failed: %v", err)
	}
}
