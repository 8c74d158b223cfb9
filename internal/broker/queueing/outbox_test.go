package queueing_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Messages left in an outbox by a crash are stored in their queues exactly once at startup, whether
// or not a queue already had them, and regardless of its deduplication window. A message that is
// rejected then frees its packet identifier.
func TestOutboxIntoQueuesOnce(t *testing.T) {
	cfg := nodetest.NewConfig(t.TempDir())
	cfg.Queues.Defaults.DedupWindow = 0
	cfg.Queues.Defaults.Partitions = 4
	cfg = cfg.Completed()
	leaveOutbox(t, cfg)
	for range 2 { // the second start must find the outbox empty
		n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]uint64{"direct": 3, "captures": 2, "full": 1, "exceeded": 2} {
			got := uint64(0)
			for _, p := range n.Internals().Store.Queues.Find([]byte(name)).Status() {
				got += p.End
			}
			if got != want {
				t.Errorf("queue %s has %d messages, want %d", name, got, want)
			}
		}
		c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, "publisher")
		if a := c.Join(wire.Connect{ClientID: "publisher", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 60)}}); a.Present == 0 {
			t.Error("the session is gone")
		}
		for id, want := range map[uint16]byte{1: 0, 2: 0, 5: 0x97} {
			c.Write(wire.Publish{Topic: "$queue/full", QoS: 2, ID: id, Dup: true}.Bytes(wire.V5))
			if a := c.Expect(wire.PUBREC); a.Code != want {
				t.Errorf("message %d, sent again: %#02x, want %#02x", id, a.Code, want)
			}
		}
		c.Close()
		if err := n.Stop(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
}

// leaveOutbox creates four queues and a session outbox whose messages are only partly stored in
// them.
func leaveOutbox(t *testing.T, cfg *config.Config) {
	t.Helper()
	s, err := nodetest.OpenStore(t.Context(), cfg, nodetest.IdleScheduler{})
	if err != nil {
		t.Fatal(err)
	}
	made := map[string]*queues.Queue{}
	for _, name := range []string{"direct", "captures", "full", "exceeded"} {
		settings := catalog.QueueSettings{Queue: cfg.Queues.Defaults.Clone()}
		switch name {
		case "captures":
			settings.Capture = []string{"c/#"}
		case "exceeded":
			settings.Partitions, settings.MaxDepth, settings.Capture = 1, 1, []string{"e/#"}
		case "full":
			settings.Partitions, settings.MaxDepth = 1, 1
		}
		if made[name], err = s.Queues.Create(t.Context(), name, settings); err != nil {
			t.Fatal(err)
		}
	}
	store := func(name string, m *partition.Message) {
		answers := make(chan error, 1)
		made[name].Partition(m.PartitionKey()).Store(m, time.Now().UnixMilli(), func(_ partition.AppendOutcome, err error) { answers <- err })
		if err := <-answers; err != nil {
			t.Fatal(err)
		}
	}
	shard := s.Sessions.Set.Shard(sessionstore.ShardOf("publisher"))
	sid := shard.NewSession()
	shard.Head(sessionstore.CommitWaiters{}, sid, &session.Snapshot{ClientID: "publisher", Version: mqtt.V5, Expiry: 60, EndsAt: 1<<63 - 1})
	post := func(id uint16, topic string) partition.DedupOrigin {
		m := &message.Message{Topic: []byte(topic), Payload: []byte("x"), QoS: 2}
		seq, _ := shard.Post(sessionstore.CommitWaiters{}, sid, id, 1, m.Keep(), 0)
		return partition.DedupOrigin{Lane: uint32(shard.Index())<<16 | 1, Seq: seq, Floor: 1}
	}
	store("direct", &partition.Message{Payload: []byte("x"), QoS: 2, Origin: post(1, "$queue/direct")})
	post(2, "$queue/direct")
	key := []byte("k")
	store("direct", &partition.Message{Topic: key, Key: partition.KeyOf(key), Payload: []byte("x"), QoS: 2, Origin: post(6, "$queue/direct/k")})
	topic := []byte("c/x")
	store("captures", &partition.Message{
		Topic: topic, Key: partition.KeyOf(topic), Payload: []byte("x"), QoS: 2, Captured: true, Origin: post(3, "c/x"),
	})
	post(4, "c/y")
	store("full", &partition.Message{Payload: []byte("x")})
	post(5, "$queue/full")
	store("exceeded", &partition.Message{Payload: []byte("x")})
	post(7, "e/x") // subscribers may have received it, so the full queue must accept it
	if posted, other := shard.Floor(1), shard.Floor(2); posted != 1 || other != 1 {
		t.Errorf("floors %d and %d, want 1 of both", posted, other)
	}
	for s.Sessions.Set.FlushDirty(); !s.Sessions.Set.Idle(); s.Sessions.Set.FlushDirty() {
		time.Sleep(time.Millisecond)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// A QoS 2 message enters the outbox only when its queue has been created.
func TestPublisherMayLeaveWhileItsQueueIsCreated(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(*config.Config) {})
	for i := range 20 {
		id := fmt.Sprint("publisher-", i)
		next := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, id)
		nodetest.Join(t, n, id, true).Write(wire.Publish{Topic: fmt.Sprint("$queue/new-", i), QoS: 2, ID: 1}.Bytes(wire.V5))
		next.Join(wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 300)}})
		next.Publish(wire.Publish{Topic: fmt.Sprint("$queue/new-", i), QoS: 1, ID: 2})
	}
}
