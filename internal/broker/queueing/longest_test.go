package queueing_test

import (
	"math"
	"strings"
	"testing"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A captured topic of maximum length no longer fits in a PUBLISH once the queue name is prepended.
// Consumers that subscribed with topic levels do not receive it, consumers of the bare queue name
// do, and the node keeps running.
func TestLongestTopicThroughAQueue(t *testing.T) {
	for _, version := range []byte{wire.V311, wire.V5} {
		n := nodetest.Start(t, t.TempDir(), nil, node.InMemory())
		s := catalog.DefaultSettings()
		s.Capture = []string{"c/#"}
		if _, err := n.Internals().Store.Queues.Create(t.Context(), "q", s); err != nil {
			t.Fatal(err)
		}
		levels := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), version, "levels")
		levels.Join(wire.Connect{Version: version, ClientID: "levels", Clean: true})
		levels.Subscribe("$queue/q/#", 1)
		name := nodetest.Join(t, n, "name", false)
		name.Subscribe("$share/other/$queue/q", 1)
		p := nodetest.Join(t, n, "publisher", false)
		p.Publish(wire.Publish{Topic: "c/" + strings.Repeat("x", math.MaxUint16-2), Payload: "long", QoS: 1})
		p.Publish(wire.Publish{Topic: "c/short", Payload: "short", QoS: 1})
		levels.Deliver("$queue/q/c/short", "short")
		if m := name.Deliver("$queue/q", "long"); len(m.Raw) < math.MaxUint16 {
			t.Errorf("its topic is not told: %d bytes", len(m.Raw))
		}
		letter := nodetest.Join(t, n, "letter", false)
		letter.Subscribe("$queue/q.dlq", 1)
		letter.Deliver("$queue/q.dlq", "long")
	}
}

// A dead-letter queue has a longer name than its source queue, so a dead letter's full topic may
// not fit. The dead letter is delivered anyway.
func TestLongestTopicOfADeadLetter(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), nil, node.InMemory())
	c := nodetest.Join(t, n, "c", false)
	c.Subscribe("$queue/q", 1)
	c.Publish(wire.Publish{Topic: "$queue/q/" + strings.Repeat("x", math.MaxUint16-len("$queue/q/")), Payload: "long", QoS: 1})
	c.Write(wire.AckCode(wire.PUBACK, c.Expect(wire.PUBLISH).ID, 0x99))
	letter := nodetest.Join(t, n, "letter", false)
	letter.Subscribe("$queue/q.dlq", 1)
	letter.Deliver("$queue/q.dlq", "long")
}

// A dead letter records its consumer group. The longest group name must fit even with a message of
// the maximum size.
func TestLongestNameOfAGroup(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Limits.MaxPacketSize = 2 << 20 }, node.InMemory())
	c := nodetest.Join(t, n, "c", false)
	group := strings.Repeat("g", queues.MaxGroupName)
	c.Write(wire.Subscribe(wire.V5, 9, []wire.Sub{{Filter: "$share/" + group + "g/$queue/q", Options: 1}}))
	if a := c.Expect(wire.SUBACK); a.Codes[0] != 0x8F {
		t.Fatalf("a name that is too long: %v", a)
	}
	c.Subscribe("$share/"+group+"/$queue/q", 1)
	payload := strings.Repeat("x", int(n.Internals().Store.Queues.Find([]byte("q")).MaxMessage()))
	c.Publish(wire.Publish{Topic: "$queue/q", Payload: payload, QoS: 1})
	c.Write(wire.AckCode(wire.PUBACK, c.Expect(wire.PUBLISH).ID, 0x99))
	letter := nodetest.Join(t, n, "letter", false)
	letter.Subscribe("$queue/q.dlq", 1)
	letter.Deliver("$queue/q.dlq", payload)
}

// A retained message must fit in one log command, regardless of max_packet_size. The publisher
// learns which message was rejected, and other clients are not affected.
func TestRetainedMessageLargerThanLogEntryIsRejected(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), nil, node.OnDisk(storage.Disk{Log: memdisk.New(), State: pebblefs.NewMem(), Segment: 1 << 20}))
	c := nodetest.Join(t, n, "c", true)
	for _, qos := range []byte{1, 2} {
		c.Write(wire.Publish{Topic: "lamp", Payload: strings.Repeat("x", 300<<10), QoS: qos, Retain: true, ID: 99}.Bytes(wire.V5))
		if a := c.Read(); a.Code != 0x97 || !strings.Contains(a.String(), "larger than can be stored") {
			t.Errorf("QoS %d: %v", qos, a)
		}
		if a := c.Publish(wire.Publish{Topic: "lamp", Payload: "on", QoS: qos, Retain: true}); a.Code >= 0x80 {
			t.Errorf("QoS %d: a short one afterwards: %v", qos, a)
		}
	}
}
