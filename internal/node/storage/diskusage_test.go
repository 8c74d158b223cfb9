package storage_test

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Each kind of data is attributed its size. The alarm names the largest, and a purge removes it.
func TestDiskUsageIsAttributed(t *testing.T) {
	const size = 100 << 10
	n := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
	n.Disk.Free.Store(4 << 30)
	n.Node = nodetest.Start(t, n.Dir, func(c *config.Config) {
		c.Storage.MinFree, c.History.Enabled, c.Admin.Address = 1<<30, false, "127.0.0.1:0"
	}, node.OnDisk(storage.Disk{Log: n.Disk}))
	offline, publisher := nodetest.Join(t, n.Node, "offline", true), nodetest.Join(t, n.Node, "p", false)
	offline.Subscribe("commands", 1)
	offline.Subscribe("$share/workers/jobs", 1)
	offline.Leave()
	payload, rng := make([]byte, size), rand.NewChaCha8([32]byte{})
	for topic, count := range map[string]int{"$queue/orders": 50, "jobs": 30, "commands": 20, "$queue/connector.cloud": 15, "state": 10} {
		for i := range count {
			_, _ = rng.Read(payload)
			m := wire.Publish{Topic: topic, Payload: string(payload), QoS: 1}
			if topic == "state" {
				m.Topic, m.Retain = fmt.Sprint("state/", i), true
			}
			publisher.Publish(m)
		}
	}
	want := map[string]int64{"queue orders": 50, "backlog $share/workers/jobs": 30, "sessions ": 20, "connector cloud": 15, "retained ": 10}
	isAttributed := func() bool {
		var usage adminapi.DiskUsage
		_, text := get(n, "/api/v1/disk")
		n.Must(json.Unmarshal([]byte(text), &usage))
		got, sum := map[string]int64{}, int64(0)
		for _, item := range usage.Nodes[0].Items {
			got[item.Kind+" "+item.Name], sum = (item.Bytes+size/2)/size, sum+item.Bytes
		}
		for name, count := range want {
			if got[name] != count {
				return false
			}
		}
		return sum == usage.Nodes[0].Used
	}
	n.WaitUntil("each kind has its size", isAttributed)
	_, metrics := get(n, "/metrics")
	for kind, want := range n.Node.Internals().Store.Usage().ByKind {
		var got float64
		_, value, _ := strings.Cut(metrics, fmt.Sprintf("millrace_disk_used_bytes{kind=%q} ", storage.DataKind(kind)))
		if _, err := fmt.Sscan(value, &got); err != nil || kind != int(storage.ReclaimableData) && math.Abs(got-float64(want)) > size {
			t.Errorf("the metric for %s is %v, want %d", storage.DataKind(kind), got, want)
		}
	}
	n.SetFreeSpace(1<<29, true)
	n.WaitUntil("the alarm names the queue", func() bool {
		_, text := get(n, "/api/v1/overview")
		return strings.Contains(text, "queue orders (4.9 MiB)") && strings.Contains(text, "millrace queue purge orders")
	})
	n.Node.Internals().Store.Queues.Find([]byte("orders")).Purge(func(uint64, error) {})
	n.ExpectPurged("offline", 20)
	want["queue orders"] = 0
	delete(want, "sessions ") // its estimate takes the remaining subscriptions for average records
	n.WaitUntil("the purged data is not live", func() bool {
		return isAttributed() && n.Node.Internals().Store.Usage().ByKind[storage.SessionData] < 4*size
	})
}

func TestDiskUsageIncludesHistory(t *testing.T) {
	n := &nodetest.DiskRig{T: t, Node: nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.History.Enabled = true })}
	payload := make([]byte, 50<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(payload)
	nodetest.Join(t, n.Node, "p", false).Publish(wire.Publish{Topic: "state", Payload: string(payload), QoS: 1})
	n.WaitUntil("the history has the message", func() bool { return n.Node.Internals().Store.Usage().ByKind[storage.HistoryData] > 50<<10 })
}
