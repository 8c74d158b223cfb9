package partition

import (
	"slices"
	"testing"
)

// A worker processes all messages that it holds at once, and crashes if one of them is poison.
func TestOnlyPoisonBecomesADeadLetter(t *testing.T) {
	for _, c := range []struct{ window, poison, maxDeliveries, maxCrashes int }{
		{10, 0, 5, 5}, {10, 9, 5, 7}, {10, 9, 2, 11}, {10, 9, 1, 11}, {1000, 999, 5, 20}, {1000, 700, 5, 20},
	} {
		for _, mode := range []DispatchMode{Shared, KeyPipelined} {
			for _, failsOver := range []bool{false, true} {
				if failsOver && (c.window > 10 || c.maxDeliveries == 1) {
					continue
				}
				r := newRig(t, Settings{MaxDeliveries: int64(c.maxDeliveries), DeadLetters: true, Dispatch: mode})
				r.group("g")
				for i := range c.window {
					r.publish(Message{QoS: 1, Key: KeyHash(i%3 + 1)})
				}
				crashes := r.workInBatches(c.window, uint64(c.poison), failsOver)
				if len(r.dead) != 1 || r.dead[0].Offset != uint64(c.poison) || r.d.CountUnsettled("g") != 0 {
					t.Errorf("%+v, mode %d: the dead letters are %+v, and %d messages are left", c, mode, r.dead, r.d.CountUnsettled("g"))
				}
				if crashes > c.maxCrashes && !failsOver && mode == Shared {
					t.Errorf("%+v: %d crashes", c, crashes)
				}
				want(t, "remaining suspects", len(r.d.groups[0].suspects), 0)
			}
		}
	}
}

// workInBatches runs a batch worker until it gets no more messages, and returns how often it has
// crashed.
func (r *rig) workInBatches(window int, poison uint64, failsOver bool) (crashes int) {
	r.verdict = func(d *Delivery) OfferResult {
		if len(r.got) > 0 && (d.Isolation != NotIsolated || r.got[0].Isolation != NotIsolated) {
			return NoRoom
		}
		return Leased
	}
	m := r.join("g", 1, window)
	for stored := 0; crashes < 100; {
		batch := r.pump()
		for ; stored < len(r.dead); stored++ {
			r.d.DeadLetterStored(r.dead[stored].Token)
		}
		if len(batch) == 0 && r.d.CountUnsettled("g") == 0 {
			break
		}
		if !slices.ContainsFunc(batch, func(d Delivery) bool { return d.Offset == poison }) {
			for _, d := range batch {
				r.d.Ack(d.Token)
			}
			r.d.Unblock(m)
			continue
		}
		crashes++
		r.d.Fail(batch[0].Token)
		r.d.Leave(m)
		if r.commit(); failsOver {
			r.failOver()
		}
		m = r.join("g", 1, window)
	}
	return crashes
}

func TestOneFailureIsolatesNothing(t *testing.T) {
	r := newRig(t, Settings{MaxDeliveries: 5, DeadLetters: true})
	r.group("g")
	r.texts(0, 3)
	for _, isolation := range []Isolation{NotIsolated, NotIsolated, PreferAlone} {
		m := r.join("g", 1, 10)
		got := r.pump()
		for _, d := range got {
			want(t, "isolation", d.Isolation, isolation)
		}
		r.d.Fail(got[0].Token)
		r.d.Leave(m)
	}
}

func TestSuspectWaitsForAMemberThatIsNotHung(t *testing.T) {
	r := newRig(t, Settings{MaxDeliveries: 2, Lease: 100, DeadLetters: true})
	r.group("g")
	r.texts(0, 2)
	r.join("g", 1, 1)
	r.pump()
	r.now += 50
	r.join("g", 2, 1)
	busy := r.pump()[0]
	r.now += 50
	want(t, "while the healthy member is busy", payloads(r.pump()), nil)
	r.d.budget = 1
	if more, _ := r.d.Pump(r.now); more {
		t.Fatal("the waiting suspect counts as remaining work")
	}
	r.d.Ack(busy.Token)
	want(t, "afterwards", payloads(r.pump()), []string{"0>2#2"})
}
