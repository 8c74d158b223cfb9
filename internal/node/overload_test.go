package node

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// stallDisk blocks all writes until the result is called, or the test ends.
func (r *shareRig) stallDisk() (resume func()) {
	resumed := make(chan struct{})
	r.faulty.Watch(func() { <-resumed })
	resume = sync.OnceFunc(func() { close(resumed) })
	r.Cleanup(resume)
	return resume
}

func (r *shareRig) awaitWaitingPublishers(count int) {
	r.waitUntil("the publishers wait", func() bool { return r.node.broker.Overload.PublisherWaits().Waiting >= count })
}

// Each device adds only one message, but together they exceed every buffer.
func TestBurstOfManyDevicesWaits(t *testing.T) {
	const devices, size = 100, 48 << 10
	r := newShareRig(t, func(c *config.Config) { c.Queues.MaxUnsynced = 128 << 10 })
	r.abandon("worker", "$share/g/pictures")
	bystander := join(t, r.node, "bystander", false)
	bystander.Subscribe("chat", 1)
	var fleet []*wire.Conn
	for i := range devices {
		fleet = append(fleet, join(t, r.node, fmt.Sprint("device", i), false))
	}
	resume := r.stallDisk()
	for _, c := range fleet {
		c.Write(wire.Publish{Topic: "pictures", Payload: strings.Repeat("x", size), QoS: 1, ID: 1}.Bytes(wire.V5))
	}
	r.awaitWaitingPublishers(devices * 9 / 10)
	// A message for no queue does not wait.
	r.publisher.Publish(wire.Publish{Topic: "chat", Payload: "hello", QoS: 1})
	bystander.Deliver("chat", "hello")
	resume()
	for i, c := range fleet {
		if code := c.Expect(wire.PUBACK).Code; code != 0 {
			t.Fatalf("device %d gets %#x", i, code)
		}
	}
}

// A worker's acknowledgement is behind its results, which the broker does not read yet.
func TestLeasesRestWhileTheWorkerWaits(t *testing.T) {
	const lease = 500 * time.Millisecond
	r := newShareRig(t, func(c *config.Config) { c.Queues.MaxUnsynced, c.Queues.Defaults.Lease = 64<<10, lease })
	r.publish("$queue/jobs")
	r.publish("$queue/results")
	worker := join(t, r.node, "worker", false)
	worker.Subscribe("$queue/jobs", 1)
	job := worker.Message()
	resume := r.stallDisk()
	const results = 3
	for i := range results {
		worker.Write(wire.Publish{Topic: "$queue/results", Payload: strings.Repeat("x", 40<<10), QoS: 1, ID: uint16(i + 1)}.Bytes(wire.V5))
	}
	worker.Acknowledge(job)
	r.awaitWaitingPublishers(1)
	time.Sleep(3 * lease)
	resume()
	for range results {
		worker.Expect(wire.PUBACK)
	}
	r.waitUntil("the job is settled", func() bool { return r.node.broker.Count(broker.QueueSettled) == 1 })
	if n := r.node.broker.Count(broker.QueueDelivered); n != 1 {
		t.Errorf("the job was delivered %d times", n)
	}
}

// Without a limit, the messages of a fleet would wait in links and logs, ahead of a quiet device's.
func TestFloodForSessionsWaitsInLine(t *testing.T) {
	const devices, size = 100, 48 << 10
	r := newShareRig(t, func(c *config.Config) { c.Node.Loops = 1 })
	r.abandon("reader", "pictures")
	var fleet []*wire.Conn
	for i := range devices {
		c := join(t, r.node, fmt.Sprint("device", i), false)
		c.Publish(wire.Publish{Topic: "pictures", Payload: "first", QoS: 1})
		fleet = append(fleet, c)
	}
	waits := func() uint64 { return r.node.broker.Overload.PublisherWaits().Count }
	before, received := waits(), r.node.broker.Count(broker.PublishReceived1)
	resume := r.stallDisk()
	for _, c := range fleet {
		c.Write(wire.Publish{Topic: "pictures", Payload: strings.Repeat("x", size), QoS: 1, ID: 2}.Bytes(wire.V5))
	}
	// A destination that stores nothing must not keep the window shut.
	r.waitUntil("all messages are read", func() bool { return r.node.broker.Count(broker.PublishReceived1) == received+devices })
	if w := r.node.broker.Overload.PublisherWaits(); w.Time < devices/4*100*time.Millisecond {
		t.Errorf("%d publishers have waited for %v in all", waits()-before, w.Time)
	}
	resume()
	for i, c := range fleet {
		if code := c.Expect(wire.PUBACK).Code; code != 0 {
			t.Fatalf("device %d gets %#x", i, code)
		}
	}
}
