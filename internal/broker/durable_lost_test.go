package broker

import (
	"testing"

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
// This applies to both ordinary and shared subscriptions.
func TestWillIsDeliveredAfterSubscriberShardIsLost(t *testing.T) {
	for _, filter := range []string{"a", "$share/g/a"} {
		h := newOwner(t)
		watcher := h.dial(t, mqtt.V5, "watcher", keep)
		watcher.subscribe(filter, 1)
		s := h.leave("watcher", watcher)
		h.logs[s.Index()].set(lost)
		h.dial(t, mqtt.V5, "camera", withWill("a", "gone")).c.Close()
		h.until("the shard is lost", s.Ended)
		h.open(h.shut("watcher"))
		if m := h.resume("watcher").next(); string(m.Payload) != "gone" {
			t.Errorf("%s got %s", filter, m.Payload)
		}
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
	if found := h.DeliverToGroup(m.Keep(), SharedGroupKey{"g", "a"}, sessionstore.OutboxOrigin{}, nil); found != MemberPending {
		t.Errorf("the search for a member ends with %d, want Later", found)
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

// When a durable group member disconnects, it keeps its queued QoS 2 messages. Its QoS 1 messages
// move to another member, and move again if that member's shard is lost.
func TestOfflineMemberKeepsQoS2AndHandsOverQoS1(t *testing.T) {
	h := newOwner(t)
	slow := h.dial(t, mqtt.V5, "slow", func(c *mqtt.Connect) {
		keep(c)
		c.Properties.Has, c.Properties.ReceiveMaximum = c.Properties.Has.With(mqtt.PropReceiveMaximum), 1
	})
	slow.subscribe("$share/g/a", 2)
	pub := h.dial(t, mqtt.V5, "pub", nil)
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("sent")})
	slow.read(mqtt.PUBLISH, new(mqtt.Publish).Decode) // never acknowledged
	exact, ack := mqtt.Publish{Topic: []byte("a"), QoS: 2, PacketID: 2, Payload: []byte("stays")}, mqtt.NewPubrec(0, 0)
	pub.write(exact.Append(nil, pub.v))
	pub.read(mqtt.PUBREC, ack.Decode)
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 3, Payload: []byte("moves")})
	other := h.dial(t, mqtt.V5, "other", keep)
	other.subscribe("$share/g/a", 2)
	s := h.leave("other", other)
	h.logs[s.Index()].set(lost)
	slow.c.Close()
	h.until("the shard is lost", s.Ended)
	h.open(h.shut("other"))

	got := map[string]string{}
	h.until("both wait for a member", func() bool {
		for _, id := range []string{"slow", "other"} {
			c := h.find(id)
			c.mu.Lock()
			for _, o := range c.sess.Snapshot().Waiting {
				got[string(o.Message.Payload)] = id
			}
			c.mu.Unlock()
		}
		return len(got) == 2
	})
	if got["stays"] != "slow" {
		t.Errorf("the messages are with %v", got)
	}
}
