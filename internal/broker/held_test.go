package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// burst returns n encoded QoS 1 PUBLISH packets with the packet identifiers 1 to n.
func burst(v mqtt.Version, topic string, n int) []byte {
	var b []byte
	for id := range n {
		b = (&mqtt.Publish{Topic: []byte(topic), QoS: 1, PacketID: uint16(id + 1), Payload: fmt.Append(nil, id)}).Append(b, v)
	}
	return b
}

// expectAcks reads n PUBACKs in order.
func (p *peer) expectAcks(n int) {
	p.tb.Helper()
	for id := range n {
		ack := mqtt.NewPuback(0, 0)
		if p.read(mqtt.PUBACK, ack.Decode); ack.PacketID != uint16(id+1) {
			p.tb.Fatalf("PUBACK of %d, want %d", ack.PacketID, id+1)
		}
	}
}

// Messages that arrive in one read are sent to the subscriber in one write, and are acknowledged in
// one write.
func TestMessagesFromOneReadAreWrittenTogether(t *testing.T) {
	const messages = 200
	r := newRig(t, nil)
	sub := r.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("a", 1)
	pub := r.dial(t, mqtt.V5, "pub", nil)
	before := r.poller.Calls().Writes
	pub.write(burst(mqtt.V5, "a", messages))
	pub.expectAcks(messages)
	for id := range messages {
		m := new(mqtt.Publish)
		if sub.read(mqtt.PUBLISH, m.Decode); string(m.Payload) != fmt.Sprint(id) {
			t.Fatalf("message %s, want %d", m.Payload, id)
		}
	}
	// There are only two writes if the kernel delivers the burst in one read.
	if n := r.poller.Calls().Writes - before; n > messages/10 {
		t.Errorf("%d writes for %d messages and as many acknowledgements", n, messages)
	}
}

// Acknowledgements for earlier packets are sent before the connection closes, whether because of a
// protocol error or a DISCONNECT.
func TestAcksAreSentBeforeConnectionCloses(t *testing.T) {
	for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
		for _, last := range [][]byte{{0, 0}, (&mqtt.Disconnect{}).Append(nil, v)} {
			t.Run(fmt.Sprintf("%v, %x", v, last), func(t *testing.T) {
				r := newRig(t, nil)
				p := r.dial(t, v, "p", nil)
				p.write(append(burst(v, "a", 3), last...))
				p.expectAcks(3)
				h, _ := p.closed()
				if told := h.Type == mqtt.DISCONNECT; told != (v == mqtt.V5 && last[0] == 0) {
					t.Errorf("the last packet was %v", h.Type)
				}
			})
		}
	}
}
