package queueing_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// stallDisk blocks all writes until the result is called, or the test ends.
func stallDisk(r *nodetest.ShareRig) (resume func()) {
	resumed := make(chan struct{})
	r.Faulty.Watch(func() { <-resumed })
	resume = sync.OnceFunc(func() { close(resumed) })
	r.Cleanup(resume)
	return resume
}

func awaitWaitingPublishers(r *nodetest.ShareRig, count int) {
	r.WaitUntil("the publishers wait", func() bool { return r.Node.Internals().Broker.Overload.PublisherWaits().Waiting >= count })
}

// Each device adds only one message, but together they exceed every buffer.
func TestBurstOfManyDevicesWaits(t *testing.T) {
	const devices, size = 100, 48 << 10
	r := nodetest.NewShareRig(t, func(c *config.Config) { c.Queues.MaxUnsynced = 128 << 10 })
	r.Abandon("worker", "$share/g/pictures")
	bystander := nodetest.Join(t, r.Node, "bystander", false)
	bystander.Subscribe("chat", 1)
	var fleet []*wire.Conn
	for i := range devices {
		fleet = append(fleet, nodetest.Join(t, r.Node, fmt.Sprint("device", i), false))
	}
	resume := stallDisk(r)
	for _, c := range fleet {
		c.Write(wire.Publish{Topic: "pictures", Payload: strings.Repeat("x", size), QoS: 1, ID: 1}.Bytes(wire.V5))
	}
	awaitWaitingPublishers(r, devices*9/10)
	// A message for no queue does not wait.
	r.Publisher.Publish(wire.Publish{Topic: "chat", Payload: "hello", QoS: 1})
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
	r := nodetest.NewShareRig(t, func(c *config.Config) { c.Queues.MaxUnsynced, c.Queues.Defaults.Lease = 64<<10, lease })
	r.Publish("$queue/jobs")
	r.Publish("$queue/results")
	worker := nodetest.Join(t, r.Node, "worker", false)
	worker.Subscribe("$queue/jobs", 1)
	job := worker.Message()
	resume := stallDisk(r)
	const results = 3
	for i := range results {
		worker.Write(wire.Publish{Topic: "$queue/results", Payload: strings.Repeat("x", 40<<10), QoS: 1, ID: uint16(i + 1)}.Bytes(wire.V5))
	}
	worker.Acknowledge(job)
	awaitWaitingPublishers(r, 1)
	time.Sleep(3 * lease)
	resume()
	for range results {
		worker.Expect(wire.PUBACK)
	}
	r.WaitUntil("the job is settled", func() bool { return r.Node.Internals().Broker.Count(broker.QueueSettled) == 1 })
	if n := r.Node.Internals().Broker.Count(broker.QueueDelivered); n != 1 {
		t.Errorf("the job was delivered %d times", n)
	}
}

// Without a limit, the messages of a fleet would wait in links and logs, ahead of a quiet device's.
func TestFloodForSessionsWaitsInLine(t *testing.T) {
	const devices, size = 100, 48 << 10
	r := nodetest.NewShareRig(t, func(c *config.Config) { c.Node.Loops = 1 })
	r.Abandon("reader", "pictures")
	var fleet []*wire.Conn
	for i := range devices {
		c := nodetest.Join(t, r.Node, fmt.Sprint("device", i), false)
		c.Publish(wire.Publish{Topic: "pictures", Payload: "first", QoS: 1})
		fleet = append(fleet, c)
	}
	waits := func() uint64 { return r.Node.Internals().Broker.Overload.PublisherWaits().Count }
	before, received := waits(), r.Node.Internals().Broker.Count(broker.PublishReceived1)
	resume := stallDisk(r)
	for _, c := range fleet {
		c.Write(wire.Publish{Topic: "pictures", Payload: strings.Repeat("x", size), QoS: 1, ID: 2}.Bytes(wire.V5))
	}
	// A destination that stores nothing must not keep the window shut.
	r.WaitUntil("all messages are read", func() bool { return r.Node.Internals().Broker.Count(broker.PublishReceived1) == received+devices })
	if w := r.Node.Internals().Broker.Overload.PublisherWaits(); w.Time < devices/4*100*time.Millisecond {
		t.Errorf("%d publishers have waited for %v in all", waits()-before, w.Time)
	}
	resume()
	for i, c := range fleet {
		if code := c.Expect(wire.PUBACK).Code; code != 0 {
			t.Fatalf("device %d gets %#x", i, code)
		}
	}
}
