package chaos

import (
	"strings"
	"testing"
	"time"
)

// play records that the next message of a lane was stored at offset stored and, unless delivered is
// negative, delivered from that offset.
func play(r *Ledger, lane int, stored, delivered int) (number int) {
	number = r.next(lane)
	r.recordAck(lane, number, 0, uint64(stored), time.Now())
	if delivered >= 0 {
		r.recordQueueDelivery(nameOf(lane, number), 0, uint64(delivered))
	}
	return number
}

// The checker detects each kind of queue violation in an otherwise correct ledger.
func TestCheckQueue(t *testing.T) {
	for _, c := range []struct {
		name  string
		plant func(r *Ledger, lane int)
		want  string // prefix of the error; "" means no error
	}{
		{"nothing", func(*Ledger, int) {}, ""},
		{"lost", func(r *Ledger, lane int) { play(r, lane, 10, -1) }, "1 lost, 0 duplicated, 0 reordered, 0 received but never sent"},
		{"stored twice", func(r *Ledger, lane int) { play(r, lane, 10, 11) }, "0 lost, 1 duplicated, 0 reordered, 0 received but never sent"},
		{"delivered again after a failover", func(r *Ledger, lane int) {
			n := play(r, lane, 10, 10)
			r.Outage("kill")
			time.Sleep(time.Millisecond)
			r.recordQueueDelivery(nameOf(lane, n), 0, 10)
		}, ""},
		{"out of order", func(r *Ledger, lane int) { play(r, lane, 11, 11); play(r, lane, 10, 10) }, "0 lost, 0 duplicated, 1 reordered, 0 received but never sent"},
		{"two logs", func(r *Ledger, _ int) { play(r, r.newLane(), 1, 1) }, "0 lost, 0 duplicated, 1 reordered, 0 received but never sent"},
		{"from nowhere", func(r *Ledger, _ int) { r.recordQueueDelivery("0/99", 0, 99) }, "0 lost, 0 duplicated, 0 reordered, 1 received but never sent"},
		{"no answer, and stored", func(r *Ledger, lane int) { r.recordQueueDelivery(nameOf(lane, r.next(lane)), 0, 12) }, ""},
		{"no answer, and not stored", func(r *Ledger, lane int) { r.next(lane) }, ""},
	} {
		r := NewLedger(1)
		lane := r.newLane()
		for offset := range 3 {
			play(r, lane, offset, offset)
		}
		c.plant(r, lane)
		err := r.Check().Err()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.HasPrefix(err.Error(), c.want)) {
			t.Errorf("%s: %v, not %q", c.name, err, c.want)
		}
	}
}

// The checker detects each kind of violation for messages delivered to two sessions, at QoS 1 and
// 2.
func TestCheckSessions(t *testing.T) {
	for _, c := range []struct {
		name  string
		plant func(r *Ledger, name func(i int) string)
		want  [2]string // expected error at QoS 1 and at QoS 2; "" means no error
	}{
		{"nothing", func(*Ledger, func(int) string) {}, [2]string{}},
		{"lost to one of two", func(r *Ledger, name func(int) string) { r.recordDelivery(name(3), 0) }, [2]string{"1 lost", "1 lost"}},
		{"repeated", func(r *Ledger, name func(int) string) {
			r.recordDelivery(name(3), 0)
			r.recordDelivery(name(3), 1)
			r.recordDelivery(name(2), 1)
		}, [2]string{"", "0 lost, 1 duplicated"}},
		{"out of order", func(r *Ledger, name func(int) string) {
			r.recordDelivery(name(3), 0)
			r.recordDelivery(name(3), 1)
			r.recordDelivery(name(5), 0)
			r.recordDelivery(name(4), 0)
		}, [2]string{"0 lost, 0 duplicated, 1 reordered", "0 lost, 0 duplicated, 1 reordered"}},
	} {
		for i, owed := range []deliveryGuarantee{atLeastOnce, exactlyOnce} {
			r := newLedger(owed, 1, 2)
			lane := r.newLane()
			name := func(i int) string { return nameOf(lane, i) }
			for n := range 6 {
				r.next(lane)
				if n < 3 {
					r.recordDelivery(name(n), 0)
					r.recordDelivery(name(n), 1)
				}
			}
			planted := c.name != "nothing"
			if planted {
				r.recordAck(lane, 3, 0, 0, time.Now())
			}
			c.plant(r, name)
			err := r.Check().Err()
			if want := c.want[i]; want == "" && err != nil || want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
				t.Errorf("%s, QoS %d: %v, not %q", c.name, i+1, err, want)
			}
		}
	}
}

// Redeliveries that a failover explains are distinguished from unexplained ones.
func TestUnexplainedRedeliveriesAreCounted(t *testing.T) {
	for _, failover := range []bool{false, true} {
		r := NewLedger(1)
		name := nameOf(0, play(r, r.newLane(), 1, 1))
		if failover {
			r.Outage("kill")
			time.Sleep(time.Millisecond)
		}
		r.recordQueueDelivery(name, 0, 1)
		if got := r.Check(); got.Redelivered != 1 || got.Unexplained == 1 == failover {
			t.Errorf("after a failover %v: %+v", failover, got)
		}
	}
}

// A partition's outage ends when it acknowledges the first message sent after the outage began.
func TestOutage(t *testing.T) {
	r := NewLedger(2)
	a, b := r.newLane(), r.newLane()
	before := time.Now()
	o := r.Outage("kill")
	r.recordAck(a, r.next(a), 0, 1, before) // sent before the outage
	r.recordAck(a, r.next(a), 0, 2, time.Now())
	if took := r.Check().Failovers[0].Took; took != -1 {
		t.Errorf("over after %v ms, with a partition that is away", took)
	}
	r.recordAck(b, r.next(b), 1, 1, time.Now())
	<-o.Over()
	if took := r.Check().Failovers[0].Took; took <= 0 {
		t.Errorf("it took %v ms", took)
	}
}
