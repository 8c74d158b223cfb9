package storage_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// retainedPayload returns the payload of a topic's retained message, or "" if there is none.
func retainedPayload(n *node.Node, topic string) string {
	m := n.Internals().Broker.Retained.Get([]byte(topic))
	if m == nil {
		return ""
	}
	defer m.Release()
	return string(m.Payload)
}

// awaitRecords waits until the log has received more entries than it had at before.
func awaitRecords(n *node.Node, t *testing.T, before int64) {
	t.Helper()
	(&nodetest.DiskRig{T: t}).WaitUntil("the log has a new entry", func() bool { return n.Internals().Store.WAL.Stats().Records > before })
}

// Writes that no acknowledgement waits for cause no syncs of their own.
func TestUnacknowledgedWritesAreNotSynced(t *testing.T) {
	const rounds = 8
	// Each case returns a function that runs one round and causes the given number of syncs.
	for name, c := range map[string]struct {
		syncs   int64
		prepare func(t *testing.T, n *node.Node, publisher *wire.Conn) func()
	}{
		"retained QoS 0": {0, func(t *testing.T, n *node.Node, publisher *wire.Conn) func() {
			return func() {
				before := n.Internals().Store.WAL.Stats().Records
				publisher.Publish(wire.Publish{Topic: "t", Payload: "x", Retain: true})
				awaitRecords(n, t, before)
			}
		}},
		"history": {0, func(t *testing.T, n *node.Node, publisher *wire.Conn) func() {
			return func() {
				publisher.Publish(wire.Publish{Topic: "recorded", QoS: 1})
				if _, err := n.Internals().Past.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}},
		"PUBACK of a session": {1, func(t *testing.T, n *node.Node, p *wire.Conn) func() { return consumeRound(t, n, p, "t") }},
		"PUBACK of a queue":   {1, func(t *testing.T, n *node.Node, p *wire.Conn) func() { return consumeRound(t, n, p, "$queue/q") }},
	} {
		t.Run(name, func(t *testing.T) {
			n := nodetest.Start(t, "/data", func(c *config.Config) { c.History.Enabled = name == "history" }, node.InMemory())
			round := c.prepare(t, n, nodetest.Join(t, n, "p", false))
			round()
			before := n.Internals().Store.WAL.Stats().Syncs
			for range rounds {
				round()
			}
			// The timer for deferred syncs can add some on a very slow machine.
			if got := n.Internals().Store.WAL.Stats().Syncs - before; got < rounds*c.syncs || got >= rounds*c.syncs+rounds/2 {
				t.Errorf("%d syncs in %d rounds, want %d", got, rounds, rounds*c.syncs)
			}
		})
	}
}

// consumeRound returns a function that publishes a QoS 1 message to a persistent subscriber, and
// waits until the subscriber's PUBACK is in the log.
func consumeRound(t *testing.T, n *node.Node, publisher *wire.Conn, topic string) func() {
	subscriber := nodetest.Join(t, n, "s", true)
	subscriber.Subscribe(topic, 1)
	return func() {
		publisher.Publish(wire.Publish{Topic: topic, QoS: 1})
		before := n.Internals().Store.WAL.Stats().Records
		subscriber.Message()
		awaitRecords(n, t, before)
	}
}

// Retained QoS 0 messages are coalesced. A shutdown and a backup store the newest one, and it never
// overwrites a later change of its topic.
func TestRetainedQoS0IsCoalesced(t *testing.T) {
	disk := storage.MemoryDisk()
	noHistory := func(c *config.Config) { c.History.Enabled = false }
	n := nodetest.Start(t, "/data", noHistory, node.OnDisk(*disk))
	c := nodetest.Join(t, n, "p", false)
	payload := func(i int) string { return fmt.Sprint(strings.Repeat("x", 5000), i) }
	before := n.Internals().Store.WAL.Stats().Payload
	for i := range 100 {
		for _, topic := range []string{"state", "replaced", "cleared"} {
			c.Publish(wire.Publish{Topic: topic, Payload: payload(i), Retain: true})
		}
	}
	c.Publish(wire.Publish{Topic: "cleared", Retain: true})
	c.Publish(wire.Publish{Topic: "replaced", Payload: "acknowledged", QoS: 1, Retain: true})
	if err := n.Backup(t.Context(), new(bytes.Buffer), false); err != nil {
		t.Fatal(err)
	}
	if got := n.Internals().Store.WAL.Stats().Payload - before; got < 5000 || got > 50_000 {
		t.Errorf("%d bytes were written for 300 messages, want those of one", got)
	}
	c.Publish(wire.Publish{Topic: "state", Payload: payload(100), Retain: true})
	c.Ping()
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	n = nodetest.Start(t, "/data", noHistory, node.OnDisk(*disk))
	for topic, want := range map[string]string{"state": payload(100), "replaced": "acknowledged", "cleared": ""} {
		if got := retainedPayload(n, topic); got != want {
			t.Errorf("%s has %d bytes after a restart, want %d", topic, len(got), len(want))
		}
	}
}

// With storage.sync_interval, acknowledgements cause no syncs. After a power loss the node starts
// with everything that was synced, although its session tables were written in the meantime.
func TestSyncInterval(t *testing.T) {
	log, state := faultydisk.New(1), pebblefs.NewCrashableMem()
	settings := func(c *config.Config) { c.Storage.SyncInterval, c.History.Enabled = 10*time.Minute, false }
	n := nodetest.Start(t, "/data", settings, node.OnDisk(storage.Disk{Log: log, State: state}))
	c := nodetest.Join(t, n, "p", true)
	c.Publish(wire.Publish{Topic: "$queue/q", QoS: 1}) // creates the queue, which is synced
	before := n.Internals().Store.WAL.Stats().Syncs
	for i := range 50 {
		c.Publish(wire.Publish{Topic: "$queue/q", QoS: 1})
		c.Publish(wire.Publish{Topic: "state", Payload: fmt.Sprint(i), QoS: 2, Retain: true})
	}
	c.Publish(wire.Publish{Topic: "state", Payload: "last", QoS: 1, Retain: true})
	if got := n.Internals().Store.WAL.Stats().Syncs - before; got > 5 {
		t.Errorf("%d syncs for 100 messages", got)
	}
	if err := n.Internals().Store.Sessions.Tables.Sync(); err != nil {
		t.Fatal(err)
	}
	crashed := storage.Disk{Log: log.Crash(), State: state.CrashClone(pebblefs.CrashCloneCfg{})}
	after := nodetest.Start(t, "/data", settings, node.OnDisk(crashed))
	if got := retainedPayload(after, "state"); got != "last" {
		t.Errorf("the retained message is %q after the power loss", got)
	}
	consumer := nodetest.Join(t, after, "s", false)
	consumer.Subscribe("$queue/q", 1)
	for range 51 {
		consumer.Message()
	}
}
