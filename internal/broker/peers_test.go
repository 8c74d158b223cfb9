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

// A subscriber that missed a message receives no later messages, however busy its event loop is.
func TestNoDeliveryAfterMissedMessage(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V5, "subscriber", nil)
	p.subscribe("t", 1)
	r.link("subscriber").do(func(*netpoll.Turn) { time.Sleep(100 * time.Millisecond) })
	from := r.NewPeerReceiver(2)
	from.Turn(func() {
		from.DisconnectSubscribers("t")
		from.Deliver(&message.Message{Topic: []byte("t"), Payload: []byte("later"), QoS: 1}, &LocalRecipients{Clean: true}, nil)
	})
	if last, _ := p.closed(); last.Type == mqtt.PUBLISH {
		t.Error("it got a message behind the gap")
	}
}

// CheckPeers simulates a peer that is low on disk space and would have to store messages to
// "peer/low".
func (noWorkerPeers) CheckPeers(m *message.Message) error {
	if string(m.Topic) == "peer/low" {
		return sessionstore.ErrFull
	}
	return nil
}

// A publish that a peer cannot store is rejected before it has any effect on this node.
func TestPeerRejectionHasNoEffect(t *testing.T) {
	h := newOwner(t)
	sub := h.dial(t, mqtt.V5, "subscriber", nil)
	sub.subscribe("peer/+", 0)
	for i, session := range []func(*mqtt.Connect){nil, keep} {
		for qos := byte(1); qos <= 2; qos++ {
			pub := h.dial(t, mqtt.V5, fmt.Sprint("publisher", i, qos), session)
			for id, name := range []string{"peer/low", "peer/fine"} {
				m := mqtt.Publish{Topic: []byte(name), QoS: qos, PacketID: uint16(id + 1), Payload: []byte("x"), Retain: id == 0}
				pub.write(m.Append(nil, pub.v))
			}
			if m := sub.next(); string(m.Topic) != "peer/fine" {
				t.Fatalf("a rejected QoS %d message was delivered", qos)
			}
		}
	}
	if refused := h.Count(PublishRefused); refused != 4 || h.Retained.store.Has("peer/low") {
		t.Errorf("%d publishes were rejected, want 4; retained: %t", refused, h.Retained.store.Has("peer/low"))
	}
}
