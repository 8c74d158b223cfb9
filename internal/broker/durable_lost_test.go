package broker

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// until waits for something that is on its way.
func (h *sessionOwner) until(what string, done func() bool) {
	h.t.Helper()
	for began := time.Now(); !done(); time.Sleep(time.Millisecond) {
		if time.Since(began) > patience {
			h.t.Fatal("it never comes to be that " + what)
		}
	}
}

// leave ends the connection of a durable session, and returns when its shard knows.
func (h *sessionOwner) leave(id string, p *peer) *sessionstore.Shard {
	h.t.Helper()
	p.write([]byte{0xe0, 0})
	p.closed()
	s := h.sessions.Shard(sessionstore.ShardOf(id))
	h.until("the client has left", func() bool { return h.link(id) == nil && s.Passed(s.Last()) })
	return s
}

// Nobody sends a will again. So it follows the shard of a session that is to have it, whether that
// subscribes for itself or for a group.
func TestWillAcrossLostShard(t *testing.T) {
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

// A member whose shard is lost is given nothing, also before the shard is closed: the message would
// come back at once, again and again.
func TestMemberOfLostShard(t *testing.T) {
	h := newOwner(t)
	member := h.dial(t, mqtt.V5, "member", keep)
	member.subscribe("$share/g/a", 1)
	h.leave("member", member).Close()
	m := &message.Message{Topic: []byte("a"), QoS: 1}
	if found := h.GiveMember(m.Keep(), SharedGroupKey{"g", "a"}, sessionstore.OutboxOrigin{}, nil); found != Later {
		t.Errorf("the search for a member ends with %d, want Later", found)
	}
}

// A will is not published while the log refuses to forget it: the next owner would do so again.
func TestWillWaitsUntilItsLogTakesIt(t *testing.T) {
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

// What waits at QoS 2 for a durable member stays with it when its connection ends; what waits at
// QoS 1 goes to another member, and again if that one's shard is lost meanwhile.
func TestWhatAMemberLeavesBehind(t *testing.T) {
	h := newOwner(t)
	slow := h.dial(t, mqtt.V5, "slow", func(c *mqtt.Connect) {
		keep(c)
		c.Properties.Has, c.Properties.ReceiveMaximum = c.Properties.Has.With(mqtt.PropReceiveMaximum), 1
	})
	slow.subscribe("$share/g/a", 2)
	pub := h.dial(t, mqtt.V5, "pub", nil)
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("sent")})
	slow.read(mqtt.PUBLISH, new(mqtt.Publish).Decode) // and never acknowledged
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
