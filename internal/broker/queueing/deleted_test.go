package queueing_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// When a queue is deleted and recreated, its consumers attach to the new queue automatically. This
// holds whether they stayed connected, reconnected in between, or reconnected after a restart.
func TestConsumersAttachToRecreatedQueue(t *testing.T) {
	dir := t.TempDir()
	n := nodetest.Start(t, dir, nil)
	filters := map[string]string{
		"default": "$queue/q/#", "group": "$share/g/$queue/q/eu/+", "stream": "$stream/q/#", "other": "$queue/other",
	}
	readers := map[string]*wire.Conn{}
	// The first subscription creates the queue, which must exist for the stream subscription.
	for _, id := range []string{"default", "group", "stream", "other"} {
		readers[id] = nodetest.Join(t, n, id, true)
		readers[id].Subscribe(filters[id], 1)
	}
	p := nodetest.Join(t, n, "publisher", false)
	notified := func(round string) {
		t.Helper()
		p.Publish(wire.Publish{Topic: "$queue/q/eu/1", Payload: round, QoS: 1})
		for _, id := range []string{"default", "group"} {
			readers[id].Deliver("$queue/q/eu/1", round)
		}
		readers["stream"].Deliver("$stream/q/eu/1", round)
	}
	notified("first")
	nodetest.DeleteQueue(t, n, "q")
	notified("made again by a publish")
	p.Publish(wire.Publish{Topic: "$queue/q/eu/1", Payload: "out", QoS: 1})
	if got := readers["group"].Expect(wire.PUBLISH); string(got.Payload) != "out" {
		t.Fatalf("got %v", got)
	} // the message stays unacknowledged
	readers["default"].Deliver("$queue/q/eu/1", "out")
	readers["stream"].Deliver("$stream/q/eu/1", "out")
	nodetest.DeleteQueue(t, n, "q")
	// Reconnect while the queue does not exist.
	for _, id := range []string{"default", "stream", "group"} {
		readers[id].Close()
		readers[id] = nodetest.Join(t, n, id, true)
	}
	if _, err := n.Internals().Store.Queues.Create(t.Context(), "q", catalog.DefaultSettings()); err != nil {
		t.Fatal(err)
	}
	notified("made again by hand")
	nodetest.DeleteQueue(t, n, "q")
	if err := n.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	n = nodetest.Start(t, dir, nil)
	for id := range filters {
		readers[id] = nodetest.Join(t, n, id, true)
	}
	p = nodetest.Join(t, n, "publisher", false)
	notified("after a restart")
	for id, c := range readers {
		c.Quiet()
		if id != "other" {
			c.Unsubscribe(filters[id])
		}
	}
}

// A recreated queue begins with the groups that still have subscribers, even offline ones, and with
// no others.
func TestRecreatedQueueKeepsMessagesForOfflineGroups(t *testing.T) {
	dir := t.TempDir()
	n := nodetest.Start(t, dir, nil)
	for _, group := range []string{"offline", "abandoned"} {
		c := nodetest.Join(t, n, group, true)
		c.Subscribe("$share/"+group+"/$queue/q/eu/#", 1)
		c.Leave()
	}
	nodetest.DeleteQueue(t, n, "q")
	// This ends the session while the queue does not exist.
	nodetest.Join(t, n, "abandoned", false).Ping()
	for _, restarts := range []bool{false, true} {
		if restarts {
			if err := n.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
			n = nodetest.Start(t, dir, nil)
			if err := n.Internals().Broker.Shards.AwaitLoaded(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		s := catalog.DefaultSettings()
		s.Partitions = 3
		q, err := n.Internals().Store.Queues.Create(t.Context(), "q", s)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range q.Status() {
			if g := p.Groups; len(g) != 1 || g[0].Name != "offline" || g[0].Filter != "eu/#" {
				t.Fatalf("partition %d begins with the groups %+v", p.Partition, g)
			}
			if _, expires := q.Expires(&p.Groups[0].GroupInfo); expires {
				t.Error("the group expires although it has a subscriber")
			}
		}
		if !restarts {
			nodetest.DeleteQueue(t, n, "q")
		}
	}
	other := nodetest.Join(t, n, "other", false)
	other.Subscribe("$queue/q", 0)
	nodetest.Join(t, n, "publisher", false).Publish(wire.Publish{Topic: "$queue/q/eu/1", Payload: "m", QoS: 1})
	other.Deliver("$queue/q", "m")
	nodetest.Join(t, n, "offline", true).Deliver("$queue/q/eu/1", "m")
}

// Consumers do not recreate a deleted queue. A publish to it is rejected, or creates a new queue if
// auto-creation is enabled.
func TestPublishingToADeletedQueue(t *testing.T) {
	for _, auto := range []bool{false, true} {
		n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Queues.AutoCreate = strconv.FormatBool(auto) })
		if _, err := n.Internals().Store.Queues.Create(t.Context(), "q", catalog.DefaultSettings()); err != nil {
			t.Fatal(err)
		}
		c := nodetest.Join(t, n, "reader", false)
		c.Subscribe("$queue/q", 1)
		nodetest.DeleteQueue(t, n, "q")
		time.Sleep(20 * time.Millisecond)
		if n.Internals().Store.Queues.Find([]byte("q")) != nil {
			t.Error("a consumer brought the queue back")
		}
		p := nodetest.Join(t, n, "publisher", true)
		for _, qos := range []byte{1, 2} {
			id := p.ID()
			p.Write(wire.Publish{Topic: "$queue/q", Payload: "m", QoS: qos, ID: id}.Bytes(wire.V5))
			kind, want := byte(wire.PUBACK), byte(0)
			if qos == 2 {
				kind = wire.PUBREC
			}
			if !auto {
				want = 0x90
			}
			if a := p.Expect(kind); a.Code != want {
				t.Errorf("auto_create %v, QoS %d: %#02x, want %#02x", auto, qos, a.Code, want)
			}
		}
		if auto {
			c.Deliver("$queue/q", "m")
			c.Deliver("$queue/q", "m")
		}
	}
}

// Publishes that are in flight while the queue is deleted are either stored or rejected with Topic
// Name invalid (0x90). Every publish gets a response.
func TestDeletingUnderLoad(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Queues.AutoCreate = "false" })
	p := nodetest.Join(t, n, "publisher", false)
	for range 5 {
		if _, err := n.Internals().Store.Queues.Create(t.Context(), "q", catalog.DefaultSettings()); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- n.Internals().Store.Queues.Delete(context.Background(), "q") }()
		const many = 500
		for i := range many {
			p.Write(wire.Publish{Topic: "$queue/q", Payload: "m", QoS: 1, ID: uint16(i + 1)}.Bytes(wire.V5))
		}
		for range many {
			if a := p.Expect(wire.PUBACK); a.Code != 0 && a.Code != 0x90 {
				t.Fatalf("answered %#02x", a.Code)
			}
		}
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
		nodetest.WaitQueueDeleted(t, n, "q")
	}
}

// A consumer group with members cannot be deleted. A group that is deleted while its members are
// offline is recreated when they reconnect.
func TestDeletedGroup(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), nil)
	c := nodetest.Join(t, n, "reader", true)
	c.Subscribe("$share/g/$queue/q", 1)
	other := nodetest.Join(t, n, "other", false)
	other.Subscribe("$share/keeps/$queue/q", 0)
	p := nodetest.Join(t, n, "publisher", false)
	p.Publish(wire.Publish{Topic: "$queue/q", Payload: "first", QoS: 1})
	c.Deliver("$queue/q", "first")
	q := n.Internals().Store.Queues.Find([]byte("q"))
	remove := func() error {
		answers := make(chan error, 1)
		q.DeleteGroup("g", func(err error) { answers <- err })
		return <-answers
	}
	if err := remove(); !errors.Is(err, partition.ErrGroupInUse) {
		t.Errorf("deleting a group with a member: %v", err)
	}
	c.Close()
	var err error
	for began := time.Now(); time.Since(began) < 20*time.Second; time.Sleep(time.Millisecond) {
		if err = remove(); !errors.Is(err, partition.ErrGroupInUse) {
			break
		}
	}
	if err != nil {
		t.Fatalf("deleting the group: %v", err)
	}
	if err := remove(); !errors.Is(err, partition.ErrNoGroup) {
		t.Errorf("deleting it again: %v", err)
	}
	c = nodetest.Join(t, n, "reader", true)
	p.Publish(wire.Publish{Topic: "$queue/q", Payload: "second", QoS: 1})
	c.Deliver("$queue/q", "second")
}
