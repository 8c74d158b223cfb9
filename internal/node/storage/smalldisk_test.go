package storage_test

import (
	"math/rand/v2"
	"testing"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// replaceRetained publishes incompressible retained messages of 200 KB to ten topics in turn.
func replaceRetained(c *wire.Conn, messages int) {
	payload, rng := make([]byte, 200_000), rand.NewChaCha8([32]byte{})
	for i := range messages {
		_, _ = rng.Read(payload)
		c.Publish(wire.Publish{Topic: string(rune('a' + i%10)), Payload: string(payload), QoS: 1, Retain: true})
	}
}

// With default settings, a small disk accepts more writes than it could hold at once.
func TestDefaultsFitSmallDisk(t *testing.T) {
	disk := faultydisk.New(1)
	disk.SetCapacity(128 << 20)
	n := nodetest.Start(t, "/data", nil, node.OnDisk(storage.Disk{Log: disk, State: pebblefs.NewMem(), Ballast: 16 << 20}))
	if got := n.Internals().Store.MinFree(); got != 16<<20 {
		t.Errorf("storage.min_free is %d bytes, want an eighth of the disk", got)
	}
	replaceRetained(nodetest.Join(t, n, "p", false), 800)
}

// Replaced retained messages leave the log and the tables soon after a burst.
func TestReplacedRetainedMessagesAreReclaimed(t *testing.T) {
	disk, state := faultydisk.New(1), pebblefs.NewMem()
	disk.SetCapacity(256 << 20) // makes flushes frequent
	n := nodetest.Start(t, "/data", func(c *config.Config) { c.History.Enabled = false }, node.OnDisk(storage.Disk{Log: disk, State: state}))
	replaceRetained(nodetest.Join(t, n, "p", false), 200)
	(&nodetest.DiskRig{T: t}).WaitUntil("the log and the tables hold little more than the 2 MB of live data", func() bool {
		var logs, tables int64
		for i := range uint64(sessionstore.Shards) {
			info, _ := n.Internals().Store.WAL.Info(catalog.FirstShard + i)
			logs += n.Internals().Store.WAL.Size(catalog.FirstShard+i, info.Base.Index+1)
		}
		names, _ := state.List("/data/state")
		for _, name := range names {
			if info, err := state.Stat("/data/state/" + name); err == nil {
				tables += info.Size()
			}
		}
		return logs < 1<<20 && tables < 5<<20
	})
}
