package cluster

import (
	"bytes"
	"encoding/binary"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// snapshot copies a node's data directory while the node is paused, like a virtual machine
// snapshot.
func (no *nodes) snapshot(node int) (copied string) {
	no.t.Helper()
	copied = filepath.Join(no.t.TempDir(), "copy")
	no.list[node].Pause()
	err := os.CopyFS(copied, os.DirFS(no.list[node].Dir))
	no.list[node].Resume()
	if err != nil {
		no.t.Fatal(err)
	}
	return copied
}

// putBack replaces the data directory of a stopped node with a copy.
func (no *nodes) putBack(node int, copied string) {
	no.t.Helper()
	if err := os.RemoveAll(no.list[node].Dir); err != nil {
		no.t.Fatal(err)
	}
	if err := os.Rename(copied, no.list[node].Dir); err != nil {
		no.t.Fatal(err)
	}
}

// awaitNotReady waits until the /readyz response of a node that is not ready contains text.
func (no *nodes) awaitNotReady(node int, text string) {
	no.t.Helper()
	for ctx := within(no.t); ; time.Sleep(20 * time.Millisecond) {
		no.list[node].Alive()
		status, answer, err := request(ctx, http.MethodGet, "http://"+no.admin[node]+"/readyz", "")
		if status == http.StatusServiceUnavailable && strings.Contains(string(answer), text) {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("node %d does not say %q: %d %s, %v", node+1, text, status, answer, err)
		}
	}
}

// A node that starts from an old copy of its data directory has lost state that its peers rely on.
// The peers refuse it, and it reports the reason and the fix. With an empty directory it rejoins
// the cluster.
func TestStaleDataDirectoryIsRefused(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 3)
	l.more(100)
	copied := c.snapshot(2)
	c.moved(0)
	l.more(100)
	c.kill(2) // the copy is less than a second old
	c.putBack(2, copied)
	c.list[2].Launch()
	c.awaitNotReady(2, "old copy of this node's data")
	c.awaitNotReady(2, "Start the node with an empty data directory")
	l.more(100)
	c.kill(2)
	c.empty(2)
	l.more(100)
	l.end()
	l.consume(within(t), "all")
}

// A bit flip in the last write looks like an interrupted write, until the peers report that the
// node has confirmed it. The node then quarantines its data and is rebuilt.
func TestDamagedLastWriteIsRebuilt(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 3)
	l.more(100)
	l.end()
	// The peers do not know of the last write if the kill came right after it, so try again then.
	for ctx := within(t); ctx.Err() == nil; {
		time.Sleep(time.Second)
		c.kill(2)
		damageLastRecord(t, c.list[2].Dir)
		c.list[2].Start()
		if strings.Contains(c.list[2].Log(), "the last write is invalid") {
			l.consume(within(t), "all")
			if names, _ := filepath.Glob(filepath.Join(c.list[2].Dir, "*.damaged-*")); len(names) != 2 {
				t.Errorf("quarantined directories: %v", names)
			}
			return
		}
	}
	t.Error("the node did not detect the damage")
}

// damageLastRecord flips a bit in the checksum of the log's last record. See
// docs/internals/format-wal.md.
func damageLastRecord(t *testing.T, dir string) {
	t.Helper()
	const firstRecord, headerSize = 4096, 40
	var newest struct {
		name  string
		data  []byte
		epoch uint32
		at    int
	}
	names, _ := filepath.Glob(filepath.Join(dir, datadir.Log, "*.seg"))
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for at := firstRecord; at+headerSize <= len(data); at += (headerSize + int(binary.LittleEndian.Uint32(data[at+4:])) + 7) &^ 7 {
			epoch := binary.LittleEndian.Uint32(data[at+8:])
			if epoch < max(1, newest.epoch) {
				break
			}
			newest.name, newest.data, newest.epoch, newest.at = name, data, epoch, at
		}
	}
	newest.data[newest.at] ^= 4
	if err := os.WriteFile(newest.name, newest.data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// If all three nodes are restored to different points in time, two of them are stale. The fix for a
// single stale node, an empty directory, would lose all data here, so the nodes report how to keep
// the newest copy.
func TestAllNodesRestoredFromSnapshots(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 3)
	l.more(100)
	copies := []string{c.snapshot(0), c.snapshot(1)}
	l.more(100)
	c.awaitProgressRecord(2)
	copies = append(copies, c.snapshot(2))
	l.end()
	c.kill(c.all()...)
	for i, copied := range copies {
		c.putBack(i, copied)
		c.list[i].Launch()
	}
	c.awaitNotReady(0, "millrace cluster recover")
	c.awaitNotReady(1, "millrace cluster recover")
	c.awaitNotReady(2, "waiting for a majority")
	c.kill(c.all()...)
	if err := millrace.Recover(c.list[2].Dir, false); err != nil {
		t.Fatal(err)
	}
	process.New(t, c.list[2].Dir).Start()
}

// awaitProgressRecord waits until a node has recorded the progress of its peers again.
func (no *nodes) awaitProgressRecord(node int) {
	no.t.Helper()
	var before []byte
	for ctx := within(no.t); ; time.Sleep(20 * time.Millisecond) {
		now, err := os.ReadFile(filepath.Join(no.list[node].Dir, datadir.PeersFile))
		if err == nil && before != nil && !bytes.Equal(now, before) {
			return
		}
		if err == nil && before == nil {
			before = now
		}
		if ctx.Err() != nil {
			no.t.Fatal("the node notes nothing", err)
		}
	}
}

// empty starts a node with an empty data directory and waits until it is ready.
func (no *nodes) empty(node int) {
	no.t.Helper()
	if err := os.RemoveAll(no.list[node].Dir); err != nil {
		no.t.Fatal(err)
	}
	no.up(node)
	for ctx := within(no.t); ; time.Sleep(20 * time.Millisecond) {
		status, answer, err := request(ctx, http.MethodGet, "http://"+no.admin[node]+"/readyz", "")
		if status == http.StatusOK {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("node %d is not ready: %s, %v", node+1, answer, err)
		}
	}
}

// In a rolling restart of nodes without persistent volumes, each node rejoins with all of its
// replicas, and no data is lost.
func TestRollingRestartWithEmptyDirectories(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 3)
	for i := range 4 {
		l.more(100)
		c.kill(i % 3)
		c.empty(i % 3)
	}
	l.more(100)
	l.end()
	l.consume(within(t), "all")
}
