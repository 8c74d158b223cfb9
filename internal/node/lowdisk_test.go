package node

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Retained QoS 0 messages that arrive while the disk is low are stored once there is space, both in
// the background and by a shutdown. They never overwrite a later change of their topic.
func TestRetainedQoS0SurvivesLowDisk(t *testing.T) {
	for _, when := range []string{"background", "shutdown"} {
		t.Run(when, func(t *testing.T) {
			low := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
			low.disk.free.Store(4 << 30)
			restart := func() *Node {
				return start(t, low.dir, func(c *config.Config) {
					c.Storage.MinFree, c.History.Enabled = 1<<30, false
				}, OnDisk(storage.Disk{Log: low.disk}))
			}
			n := restart()
			low.node = n
			c := join(t, n, "p", false)
			c.Publish(wire.Publish{Topic: "state", Payload: "old", QoS: 1, Retain: true})
			low.setFreeSpace(1<<29, true)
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
			_ = n.store.Sessions.Set.StoreHeld(ctx) // ends the coalescing window
			c.Publish(wire.Publish{Topic: "cleared", QoS: 1, Retain: true})
			before := n.store.WAL.Stats().Payload
			low.setFreeSpace(4<<30, false)
			c.Publish(wire.Publish{Topic: "replaced", Payload: "second", QoS: 1, Retain: true})
			want["cleared"], want["replaced"] = "", "second"
			if when == "background" {
				low.waitUntil("the messages are stored", func() bool { return n.store.WAL.Stats().Payload-before > 20*300<<10 })
			}
			low.must(n.Stop(t.Context()))
			n = restart()
			for topic, payload := range want {
				if got := n.retainedPayload(topic); got != payload {
					t.Errorf("%s is %.10q after a restart, want %.10q", topic, got, payload)
				}
			}
		})
	}
}

// While the disk is low, messages can be deleted from the history, and a query reports the messages
// that cannot be stored with the cause not_stored.
func TestHistoryOnLowDisk(t *testing.T) {
	n := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
	n.disk.free.Store(4 << 30)
	n.node = start(t, n.dir, func(c *config.Config) {
		c.Storage.MinFree, c.History.Enabled = 1<<30, true
	}, OnDisk(storage.Disk{Log: n.disk}))
	h, c := n.node.history.Load(), n.connect("p", mqtt.V5, true)
	n.must(n.publish(c, "secret", 1, false))
	_, err := h.Flush(t.Context())
	n.must(err)
	n.setFreeSpace(1<<29, true)
	n.must(n.publish(c, "state", 1, false))
	if err := h.Forget(t.Context(), "secret"); err != nil {
		t.Errorf("failed to delete messages: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	page, err := h.Find(t.Context(), &history.Query{Filter: "#", Until: n.node.broker.Now() + 1, Limit: 10, Cut: h.CutForQuery(ctx)})
	n.must(err)
	if len(page.List) != 0 || len(page.Gaps) != 1 || page.Gaps[0].Why != history.NotStored {
		t.Errorf("got the messages %v and the gaps %v, want only a not_stored gap", page.List, page.Gaps)
	}
}

// A QoS 2 delivery is sent only after it is stored, and nobody would resend a retained message.
func TestRetainedQoS2ReachesNewSubscriberOnLowDisk(t *testing.T) {
	low := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
	low.disk.free.Store(4 << 30)
	low.node = start(t, low.dir, func(c *config.Config) { c.Storage.MinFree = 1 << 30 }, OnDisk(storage.Disk{Log: low.disk}))
	join(t, low.node, "p", false).Publish(wire.Publish{Topic: "state", Payload: "on", QoS: 2, Retain: true})
	subscriber := join(t, low.node, "s", true)
	low.setFreeSpace(3<<28, true)
	subscriber.Subscribe("state", 2)
	subscriber.Deliver("state", "on")
}

// Each message fits in a log entry of 64 KiB, but the messages of one turn do not.
func TestBurstForAQueueExceedsALogEntry(t *testing.T) {
	n := start(t, t.TempDir(), func(c *config.Config) { c.History.Enabled = false }, OnDisk(storage.Disk{Log: vfs.OS{}, Segment: 256 << 10}))
	consumer, publisher := join(t, n, "consumer", false), join(t, n, "publisher", true)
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
