package session

import (
	"bytes"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/drop"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

func TestTrimDropsOldestFirst(t *testing.T) {
	r := newRig(t)
	r.connect(connect5(true))
	if n := r.Trim(1000, DropOldest, drop.SessionQueueFull); n != 0 {
		t.Fatalf("%d messages of none were dropped", n)
	}
	o := &SubOptions{QoS: 1}
	r.limits.MaxInflight = 1
	for i := range 10 {
		m := &message.Message{Topic: []byte("a"), QoS: 1, Payload: bytes.Repeat([]byte{byte(i)}, 100_000)}
		r.Deliver(r.now, m, o, i == 0)
		m.Return()
	}
	waiting, inflight := r.Footprint()
	if waiting < 900_000 || waiting > 1_000_000 || inflight < 100_000 || inflight > 110_000 {
		t.Errorf("9 waiting messages of 100 KB take %d bytes, and one in flight %d", waiting, inflight)
	}
	if n := r.Trim(450_000, DropOldest, drop.SessionQueueFull); n != 5 || r.Queued() != 4 || r.Load() != 5 {
		t.Errorf("for half of the bytes %d messages were dropped, %d wait", n, r.Queued())
	}
	if r.out.queue.at(0).m.Payload[0] != 6 {
		t.Error("others than the oldest were dropped")
	}
}

// MaxQueuedBytes also limits the in-flight bytes of a client that never acknowledges. A single
// message is sent regardless of its size.
func TestInflightBytesAreLimited(t *testing.T) {
	r := newRig(t)
	r.limits.MaxQueuedBytes = 250_000
	r.connect(connect5(true))
	send := func(size int) DeliverVerdict {
		m := &message.Message{Topic: []byte("a"), QoS: 1, Payload: make([]byte, size)}
		defer m.Return()
		return r.Deliver(r.now, m, &SubOptions{QoS: 1}, true).Verdict
	}
	want(t, "first", send(240_000), Send)
	want(t, "second", send(240_000), Send)
	want(t, "third", send(10), Queued)
	want(t, "room", r.FreeWindow(), 0)
	if _, _, ok := r.Next(r.now); ok {
		t.Fatal("what waits was sent although the window is full")
	}
	r.Puback(1, 0)
	if d, _, ok := r.Next(r.now); !ok || d.Verdict != Send {
		t.Fatal("an acknowledgement made no room")
	}
	r.Puback(2, 0)
	r.Puback(3, 0)
	r.limits.MaxQueuedBytes = 100
	want(t, "a long one alone", send(10_000), Send)
	want(t, "bytes in flight", r.out.bytes, 10_001)
}
