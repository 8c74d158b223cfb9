package storage_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Retained QoS 0 messages that arrive while the disk is low are stored once there is space, both in
// the background and by a shutdown. They never overwrite a later change of their topic.
func TestRetainedQoS0SurvivesLowDisk(t *testing.T) {
	for _, when := range []string{"background", "shutdown"} {
		t.Run(when, func(t *testing.T) {
			low := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
			low.Disk.Free.Store(4 << 30)
			restart := func() *node.Node {
				return nodetest.Start(t, low.Dir, func(c *config.Config) {
					c.Storage.MinFree, c.History.Enabled = 1<<30, false
				}, node.OnDisk(storage.Disk{Log: low.Disk}))
			}
			n := restart()
			low.Node = n
			c := nodetest.Join(t, n, "p", false)
			c.Publish(wire.Publish{Topic: "state", Payload: "old", QoS: 1, Retain: true})
			low.SetFreeSpace(1<<29, true)
			want := map[string]string{"state": "new", "replaced": "first", "cleared": "first"}
			for i := range 20 { // enough for several proposals per shard
				want[fmt.Sprint("large/", i)] = strings.Repeat("x", 300<<10)
			}
			for topic, payload := range want {
				c.Publish(wire.Publish{Topic: topic, Payload: payload, Retain: true})
			}
			c.Ping()
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_ = n.Internals().Store.Sessions.Set.StoreHeld(ctx) // ends the coalescing window
			c.Publish(wire.Publish{Topic: "cleared", QoS: 1, Retain: true})
			before := n.Internals().Store.WAL.Stats().Payload
			low.SetFreeSpace(4<<30, false)
			c.Publish(wire.Publish{Topic: "replaced", Payload: "second", QoS: 1, Retain: true})
			want["cleared"], want["replaced"] = "", "second"
			if when == "background" {
				low.WaitUntil("the messages are stored", func() bool { return n.Internals().Store.WAL.Stats().Payload-before > 20*300<<10 })
			}
			low.Must(n.Stop(t.Context()))
			n = restart()
			for topic, payload := range want {
				if got := retainedPayload(n, topic); got != payload {
					t.Errorf("%s is %.10q after a restart, want %.10q", topic, got, payload)
				}
			}
		})
	}
}

// While the disk is low, messages can be deleted from the history, and a query reports the messages
// that cannot be stored with the cause not_stored.
func TestHistoryOnLowDisk(t *testing.T) {
	n := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
	n.Disk.Free.Store(4 << 30)
	n.Node = nodetest.Start(t, n.Dir, func(c *config.Config) {
		c.Storage.MinFree, c.History.Enabled = 1<<30, true
	}, node.OnDisk(storage.Disk{Log: n.Disk}))
	h, c := n.Node.Internals().Past, n.Connect("p", mqtt.V5, true)
	n.Must(n.Publish(c, "secret", 1, false))
	_, err := h.Flush(t.Context())
	n.Must(err)
	n.SetFreeSpace(1<<29, true)
	n.Must(n.Publish(c, "state", 1, false))
	if err := h.Forget(t.Context(), "secret"); err != nil {
		t.Errorf("failed to delete messages: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	page, err := h.Find(t.Context(), &history.Query{Filter: "#", Until: n.Node.Internals().Broker.Now() + 1, Limit: 10, Cut: h.CutForQuery(ctx)})
	n.Must(err)
	if len(page.List) != 0 || len(page.Gaps) != 1 || page.Gaps[0].Why != history.NotStored {
		t.Errorf("got the messages %v and the gaps %v, want only a not_stored gap", page.List, page.Gaps)
	}
}

// A QoS 2 delivery is sent only after it is stored, and nobody would resend a retained message.
func TestRetainedQoS2ReachesNewSubscriberOnLowDisk(t *testing.T) {
	low := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
	low.Disk.Free.Store(4 << 30)
	low.Node = nodetest.Start(t, low.Dir, func(c *config.Config) { c.Storage.MinFree = 1 << 30 }, node.OnDisk(storage.Disk{Log: low.Disk}))
	nodetest.Join(t, low.Node, "p", false).Publish(wire.Publish{Topic: "state", Payload: "on", QoS: 2, Retain: true})
	subscriber := nodetest.Join(t, low.Node, "s", true)
	low.SetFreeSpace(3<<28, true)
	subscriber.Subscribe("state", 2)
	subscriber.Deliver("state", "on")
}

// Each message fits in a log entry of 64 KiB, but the messages of one turn do not.
func TestBurstForAQueueExceedsALogEntry(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.History.Enabled = false }, node.OnDisk(storage.Disk{Log: vfs.OS{}, Segment: 256 << 10}))
	consumer, publisher := nodetest.Join(t, n, "consumer", false), nodetest.Join(t, n, "publisher", true)
	consumer.Subscribe("$queue/jobs", 1)
	const count = 40
	var burst []byte
	for id := range uint16(count) {
		burst = append(burst, wire.Publish{Topic: "$queue/jobs", Payload: strings.Repeat("x", 20<<10), QoS: 2, ID: id + 1}.Bytes(wire.V5)...)
	}
	publisher.Write(burst)
	for range count {
		consumer.Acknowledge(consumer.Message())
	}
}
