package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// addViewers subscribes enough clients to "a" that its messages become broadcasts. The outcome of a
// broadcast is unknown if a shard is lost.
func addViewers(t *testing.T, h *sessionOwner) {
	for i := range defaultBroadcastFrom {
		h.dial(t, mqtt.V5, fmt.Sprint("viewer", i), nil).subscribe("a", 0)
	}
}

// A message that may have been lost with a shard goes to the shard's next owner, ahead of the next
// message. The publisher stays connected, and gets both acknowledgements.
func TestLostWriteGoesToNextOwner(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	watcher, pub := h.dial(t, mqtt.V5, "watcher", nil), h.dial(t, mqtt.V5, "pub", nil)
	watcher.subscribe("a", 0)
	h.logs[sessionstore.ShardOf("camera")].set(lost)
	m := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("1")}
	pub.write(m.Append(nil, pub.v))
	watcher.next()
	h.open(h.shut("camera"))
	ack := mqtt.NewPuback(0, 0)
	if pub.read(mqtt.PUBACK, ack.Decode); ack.Code.IsError() {
		t.Errorf("PUBACK with %v", ack.Code)
	}
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 2, Payload: []byte("2")})
	sub := h.resume("camera")
	for _, want := range []string{"1", "2"} {
		if m := sub.next(); string(m.Payload) != want {
			t.Errorf("got %s, want %s", m.Payload, want)
		}
	}
}

// A broadcast that was lost with a shard is not overtaken by the next message of its connection,
// even if the shard is served again before the connection closes.
func TestLostMessageIsNotOvertaken(t *testing.T) {
	for _, qos := range []byte{1, 2} {
		t.Run(fmt.Sprint("QoS ", qos), func(t *testing.T) {
			h := newOwner(t)
			h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
			h.dial(t, mqtt.V5, "lamp", keep).subscribe("a", 1)
			addViewers(t, h)
			watcher, pub := h.dial(t, mqtt.V5, "watcher", nil), h.dial(t, mqtt.V5, "pub", nil)
			watcher.subscribe("a", 0)
			send := func(p *peer, n uint16) {
				m := mqtt.Publish{Topic: []byte("a"), QoS: qos, PacketID: n, Payload: fmt.Append(nil, n)}
				p.write(m.Append(nil, p.v))
				watcher.next()
			}
			// The slow shard keeps the publisher's connection open.
			slow, held := &h.logs[sessionstore.ShardOf("lamp")], make(chan struct{})
			slow.mu.Lock()
			slow.held = held
			slow.mu.Unlock()
			h.logs[sessionstore.ShardOf("camera")].set(lost)
			send(pub, 1)
			h.open(h.shut("camera"))
			send(pub, 2)
			close(held)
			pub.closed()

			pub = h.dial(t, mqtt.V5, "pub", nil)
			send(pub, 1)
			send(pub, 2)
			if m := h.resume("camera").next(); string(m.Payload) != "1" {
				t.Errorf("the first message is %s, want 1", m.Payload)
			}
		})
	}
}

// A message held for a shard is in its sessions by the time DeliverHeld returns, however many
// subscribers the topic has. Otherwise the next published message could overtake it.
func TestHeldMessageIsDeliveredSynchronously(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	addViewers(t, h)
	busy, stored := make(chan struct{}), make(chan error, 1)
	defer close(busy)
	h.link("camera").do(func(*netpoll.Turn) { <-busy })
	m := &message.Message{Topic: []byte("a"), QoS: 1}
	h.DeliverHeld(m, sessionstore.OutboxOrigin{}, sessionstore.ShardOf("camera"), func(err error) { stored <- err })
	select {
	case err := <-stored:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(testTimeout):
		t.Error("the message waits for the subscriber's loop")
	}
}
