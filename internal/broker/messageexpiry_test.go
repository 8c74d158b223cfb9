package broker

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

func (x *messageExpiry) countTimers() (n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, clients := range x.due {
		n += len(clients)
	}
	return n
}

// The next owner of a shard drops the expired messages of its sessions. A session that has moved or
// is connected keeps no timer.
func TestMessagesExpireAfterFailover(t *testing.T) {
	h := newOwner(t)
	device, publisher := h.dial(t, mqtt.V5, "camera", keep), h.dial(t, mqtt.V5, "other", nil)
	device.subscribe("a", 1)
	device.write([]byte{0xe0, 0}) // DISCONNECT
	device.closed()
	for i, seconds := range []uint32{86400, 2} {
		m := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: uint16(1 + i)}
		m.Properties.Has, m.Properties.MessageExpiry = m.Properties.Has.With(mqtt.PropMessageExpiry), seconds
		publisher.publish(m)
	}
	expectTimers := func(when string, want int) {
		t.Helper()
		if got := h.messageExpiry.countTimers(); got != want {
			t.Errorf("%s: %d timers, want %d", when, got, want)
		}
	}
	shard := h.shut("camera")
	expectTimers("after the move", 0)
	h.open(shard)
	for began := time.Now(); h.Shards.findClient("camera").load() != 1; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > testTimeout {
			t.Fatal("the expired message stays")
		}
	}
	h.resume("camera").next()
	expectTimers("after the reconnect", 0)
}
