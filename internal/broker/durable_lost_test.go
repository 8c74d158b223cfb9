package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// until waits until done returns true.
func (o *sessionOwner) until(what string, done func() bool) {
	o.t.Helper()
	awaitCondition(o.t, what, done)
}

// leave closes the connection of a durable session and waits until its shard has recorded the
// disconnect.
func (o *sessionOwner) leave(id string, p *peer) *sessionstore.Shard {
	o.t.Helper()
	p.write([]byte{0xe0, 0})
	p.closed()
	s := o.sessions.Shard(sessionstore.ShardOf(id))
	o.until("the client has left", func() bool { return o.link(id) == nil && s.Passed(s.Last()) })
	return s
}

// No publisher resends a will, so the broker must requeue it when a subscriber's shard is lost.
func TestWillIsDeliveredAfterSubscriberShardIsLost(t *testing.T) {
	h := newOwner(t)
	watcher := h.dial(t, mqtt.V5, "watcher", keep)
	watcher.subscribe("a", 1)
	s := h.leave("watcher", watcher)
	h.logs[s.Index()].set(lost)
	h.dial(t, mqtt.V5, "camera", withWill("a", "gone")).c.Close()
	h.until("the shard is lost", s.Ended)
	h.open(h.shut("watcher"))
	if m := h.resume("watcher").next(); string(m.Payload) != "gone" {
		t.Errorf("the watcher got %s", m.Payload)
	}
}

// A group member whose shard is lost receives no messages, even before the shard is closed.
// Otherwise each message would be rejected and retried in a tight loop.
func TestMemberOfLostShardReceivesNoMessages(t *testing.T) {
	h := newOwner(t)
	member := h.dial(t, mqtt.V5, "member", keep)
	member.subscribe("$share/g/a", 1)
	h.leave("member", member).Close()
	m := &message.Message{Topic: []byte("a"), QoS: 1}
	if h.DeliverToGroup(m.Keep(), SharedGroupKey{"g", "a"}, sessionstore.OutboxOrigin{}, nil) {
		t.Error("the member has received the message")
	}
}

// A will is not published until the log accepts its removal. Otherwise the next shard owner would
// publish it again.
func TestWillWaitsUntilItsRemovalIsStored(t *testing.T) {
	h := newOwner(t)
	watcher := h.dial(t, mqtt.V5, "watcher", nil)
	watcher.subscribe("a", 0)
	camera := h.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) { keep(c); withWill("a", "gone")(c) })
	s := h.sessions.Shard(sessionstore.ShardOf("camera"))
	h.until("the will is stored", func() bool { return s.Passed(s.Last()) })
	h.logs[s.Index()].set(refused)
	camera.c.Close()
	watcher.next()
	h.untilSent("camera", 2)
	h.open(h.shut("camera"))
	if c := h.find("camera"); c.sess.Will() != nil {
		t.Error("the next owner has the will")
	}
	watcher.quiet()
}

// A shard stores all copies of an outbox message in one log entry, which must not exceed its limit.
func TestManyCopiesOfAnOutboxMessageFitOneEntry(t *testing.T) {
	const limit, size, copies = 128 << 10, 20 << 10, 8
	h := newOwner(t, func(h *sessionOwner, shards *sessionstore.ShardSet) {
		shards.LimitProposals(limit)
		for i := range h.logs {
			h.logs[i].limit = limit
		}
	})
	reader := h.dial(t, mqtt.V5, "reader", keep)
	for i := range copies {
		levels := []string{"a", "a", "a", "a"}
		for bit := range levels {
			if i>>bit&1 != 0 {
				levels[bit] = "+"
			}
		}
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(strings.Join(levels, "/")), QoS: 2}}}
		s.Properties.Has, s.Properties.SubscriptionIDs = s.Properties.Has.With(mqtt.PropSubscriptionID), []uint32{uint32(i + 1)}
		reader.write(s.Append(nil, reader.v))
		reader.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
	}
	h.dial(t, mqtt.V5, "writer", keep).publish(mqtt.Publish{Topic: []byte("a/a/a/a"), QoS: 2, PacketID: 1, Payload: make([]byte, size)})
	for range copies {
		reader.next()
	}
}

// The log can commit an outbox message before its writer, on another goroutine, has noted the
// sequence number. If the message were routed without that number, it would stay in the outbox.
func TestOutboxMessageThatCommitsAtOnceIsRemoved(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep)
	c := h.find("camera")
	c.mu.Lock()
	d := c.durable
	shard, head := d.shard, d.takeHeader()
	e := d.newEntry(&message.Message{Topic: []byte("a"), QoS: 1}, 0)
	lane := e.origin.Lane
	d.unroutedWills.Add(1)
	sid, seq, _ := shard.PostWill(sessionstore.CommitWaiters{First: e}, d.sid, &head, lane, e.m, message.DisconnectWindow{})
	h.flushState()
	time.Sleep(50 * time.Millisecond) // the writer is preempted
	e.sid, e.origin.Seq = sid, seq
	c.mu.Unlock()
	h.until("the message has left the outbox", func() bool { return shard.Floor(lane) > seq })
}
