package storage_test

import (
	"bytes"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// Only a running node can free space, so the first start after a restore, a recovery or a promotion
// must work on a low disk like any other.
func TestRestoredNodeStartsOnLowDisk(t *testing.T) {
	var saved bytes.Buffer
	if err := nodetest.Start(t, t.TempDir(), nil).Backup(t.Context(), &saved, false); err != nil {
		t.Fatal(err)
	}
	dir, disk := t.TempDir(), &nodetest.LimitedDisk{}
	if _, err := storage.Restore(&saved, dir, true, nil); err != nil {
		t.Fatal(err)
	}
	disk.Free.Store(512 << 20)
	n := nodetest.Start(t, dir, func(c *config.Config) { c.Storage.MinFree, c.Storage.ResumeFree = 1<<30, 2<<30 }, node.OnDisk(storage.Disk{Log: disk}))
	if !n.Internals().Store.Lineage().IsDrill {
		t.Error("the node has not recorded where its data comes from")
	}
}
