package partition

import "testing"

// runUntil runs the dispatcher at each time that it asks for, up to the given time, as the owner of
// a partition does. It returns the number of runs.
func (r *rig) runUntil(end int64) (runs int) {
	for ; runs < 1000; runs++ {
		due, ok := r.d.NextDue()
		if !ok || due > end {
			r.now = end
			return runs
		}
		r.now = max(r.now, due)
		r.pump()
		r.commit()
	}
	r.t.Fatal("the dispatcher never becomes idle")
	return runs
}

// Expired messages make room in a full queue that has no consumer. Replicas remove the same ones,
// and valid messages around them are kept.
func TestExpiredMessagesLeaveFullQueue(t *testing.T) {
	for _, hasGroup := range []bool{false, true} {
		r := newRig(t, Settings{MaxDepth: 202})
		if hasGroup {
			r.group("g")
		}
		began := r.now
		r.publish(text("first"))
		for i := range 200 {
			m := text("expiring")
			m.Expires = began + 5000*int64(1+i%2)
			r.publish(m)
		}
		r.publish(text("last"))
		accepted := func() (n int) {
			for n < 300 && r.publish(text("new")).Outcomes == nil {
				n++
			}
			return n
		}
		r.runUntil(began + 4999)
		want(t, "accepted before any expiry", accepted(), 0)
		r.runUntil(began + 6000)
		want(t, "accepted after half have expired", accepted(), 100)
		r.runUntil(began + 11000)
		want(t, "accepted after all have expired", accepted(), 100)
		want(t, "runs without expiring messages", r.runUntil(began+1e9), 0)

		replica := New()
		for i, command := range r.log {
			replica.Apply(uint64(i+1), 0, command)
		}
		want(t, "replica's room", replica.Room(), r.m.Room())
		if !hasGroup {
			r.group("g")
		}
		r.join("g", 1, 2)
		want(t, "first deliveries", payloads(r.pump()), []string{"first>1#1", "last>1#1"})
	}
}

// The sweep leaves a message to the consumer that is processing it.
func TestSweepKeepsMessageInFlight(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 1})
	r.group("g")
	r.join("g", 1, 1)
	m := text("a")
	m.Expires = r.now + 2000
	r.publish(m)
	want(t, "deliveries", len(r.pump()), 1)
	r.runUntil(r.now + 4000)
	want(t, "queue is full", r.publish(text("b")).Outcomes != nil, true)
}
