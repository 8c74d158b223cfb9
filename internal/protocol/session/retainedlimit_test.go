package session

import (
	"fmt"
	"testing"
)

// With an empty queue, retained messages are sent in batches that fill the window. Other in-flight
// messages do not stop them from using the free slots.
func TestRetainedMessagesFillFreeWindow(t *testing.T) {
	r := newRig(t)
	r.connect(connect5(true, receiveMaximum(10)))
	for i := range 6 {
		r.Deliver(r.now, r.message(fmt.Sprint("job ", i), 1), &SubOptions{QoS: 1}, true)
	}
	want(t, "beside jobs", r.RetainedCapacity(), 4)
	for i := range 4 {
		r.Deliver(r.now, r.message(fmt.Sprint("stored ", i), 1), &SubOptions{QoS: 1, Retained: true}, true)
	}
	// The first three acknowledgements free less than half the window.
	for i, room := range []int{0, 0, 0, 4} {
		if _, err := r.Puback(uint16(7+i), 0); err != nil {
			t.Fatal(err)
		}
		want(t, "after an acknowledgement", r.RetainedCapacity(), room)
	}
}

// Retained messages for a new subscription have separate queue limits and are never evicted.
func TestRetainedMessagesHaveSeparateQueueLimit(t *testing.T) {
	r := newRig(t)
	r.limits.MaxQueued = 4
	r.connect(connect5(false, sessionExpiry(Never), receiveMaximum(8)))
	stored := &SubOptions{QoS: 1, Retained: true}
	want(t, "room at first", r.RetainedCapacity(), 8)
	for i := range 8 {
		r.Deliver(r.now, r.message(fmt.Sprint("sent ", i), 1), &SubOptions{QoS: 1}, true)
	}
	want(t, "room behind a full window", r.RetainedCapacity(), 4)
	for i := range 4 {
		r.Deliver(r.now, r.message(fmt.Sprint("stored ", i), 1), stored, true)
	}
	want(t, "room when enough wait", r.RetainedCapacity(), 0)
	if d := r.Deliver(r.now, r.message("one too many", 1), stored, true); d.Verdict != Dropped || d.Reason != NoRoom {
		t.Errorf("one too many: %+v", d)
	}
	for i := range 6 {
		r.Deliver(r.now, r.message(fmt.Sprint("live ", i), 1), &SubOptions{QoS: 1}, true)
	}
	var got []string
	for id := range uint16(8) {
		if _, err := r.Puback(id+1, 0); err != nil {
			t.Fatal(err)
		}
		_, m, _ := r.Next(r.now)
		got = append(got, string(m.Payload))
	}
	want(t, "what waited", fmt.Sprint(got), "[stored 0 stored 1 stored 2 stored 3 live 2 live 3 live 4 live 5]")
}
