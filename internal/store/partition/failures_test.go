package partition

import (
	"fmt"
	"testing"
)

// However a delivery fails, a new leader continues its count and its backoff.
func TestFailuresSurviveANewLeader(t *testing.T) {
	for name, c := range map[string]struct {
		fail func(*rig, LeaseToken)
		want string
	}{
		"nack":            {func(r *rig, t LeaseToken) { r.d.Nack(t, r.now) }, "[0:poison#1 100:poison#2 300:poison#3]"},
		"lost connection": {func(r *rig, t LeaseToken) { r.d.Fail(t) }, "[0:poison#1 50:poison#2 100:poison#3]"},
		"expired lease": {func(r *rig, _ LeaseToken) {
			r.d.Hold(true)
			r.now += 50
			r.pump()
			r.now -= 50
		}, "[0:poison#1 50:poison#2 100:poison#3]"},
	} {
		for _, mode := range []DispatchMode{Shared, KeyOrdered} {
			r := newRig(t, Settings{Dispatch: mode, MaxDeliveries: 3, Backoff: 100, BackoffMax: 1000, Lease: 50, DeadLetters: true})
			r.group("g")
			r.publish(Message{Payload: []byte("poison"), Key: 1})
			if mode == KeyOrdered {
				r.publish(Message{Payload: []byte("must not overtake"), Key: 1})
			}
			var got []string
			for began := r.now; r.now < began+1000; r.now += 50 {
				r.failOver()
				r.dead = nil // never stored, as if the dead-letter queue were full
				r.join("g", 1, 10)
				for _, d := range r.pump() {
					got = append(got, fmt.Sprintf("%d:%s#%d", r.now-began, d.Message.Payload, d.Count))
					c.fail(r, d.Token)
				}
				r.commit()
			}
			want(t, name, fmt.Sprint(got), c.want)
			if len(r.dead) != 1 || r.dead[0].Count != 3 || r.dead[0].Reason != MaxDeliveries {
				t.Errorf("%s: the dead letters are %+v", name, r.dead)
			}
		}
	}
}

// A failure is stored only as long as its message is unsettled.
func TestFailuresAreForgotten(t *testing.T) {
	for name, end := range map[string]func(*rig){
		"acknowledged": func(r *rig) { r.d.Ack(r.pump()[0].Token) },
		"purged":       func(r *rig) { r.apply(AppendPurge(nil, 1)) },
		"removed":      func(r *rig) { r.apply(AppendRemove(nil, []uint64{0})) },
		"seek":         func(r *rig) { r.apply(AppendSeek(nil, "g", StartPosition{})) },
	} {
		r := newRig(t, Settings{})
		r.group("g")
		r.join("g", 1, 1)
		r.texts(0, 2)
		r.d.Nack(r.pump()[0].Token, r.now)
		r.commit()
		failed := r.log[len(r.log)-1]
		want(t, name+", before", r.m.sections()&sectionFailures != 0, true)
		end(r)
		r.commit()
		r.apply(failed) // repeated after an unknown outcome
		want(t, name, r.m.sections()&sectionFailures != 0, false)
	}
}
