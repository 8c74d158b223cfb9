package partition

import (
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

func (r *rig) listAcknowledged(m *Machine) (offsets []uint64) {
	for offset, at, ok := m.LocateAcknowledged("g", 0); ok; offset, at, ok = m.LocateAcknowledged("g", offset+1) {
		if _, err := r.Command(at.Index, at.Command); err != nil {
			r.t.Fatalf("offset %d: %v", offset, err)
		}
		offsets = append(offsets, offset)
	}
	return offsets
}

// Acknowledged messages, and no dead letters, stay in the log and in snapshots until the checkpoint
// releases them.
func TestCheckpointRetainsAcknowledgedMessages(t *testing.T) {
	r, rng := newRig(t, Settings{DeadLetters: true}), tier.NewRand(t)
	id := r.group("g")
	r.join("g", 1, 1000)
	c := Checkpoint{Writer: 7, Retains: true}
	var retained []uint64
	for range 200 {
		r.texts(0, 1+rng.IntN(5))
		for _, d := range r.pump() {
			if rng.IntN(5) == 0 {
				r.d.Reject(d.Token)
			} else {
				r.d.Ack(d.Token)
				retained, c.Written = append(retained, d.Offset), c.Written+1
			}
		}
		r.pump()
		for _, letter := range r.dead {
			r.d.DeadLetterStored(letter.Token)
		}
		if r.dead = nil; rng.IntN(20) == 0 {
			c.RetainFrom, retained = r.m.Groups(nil)[0].Floor, dropBelow(retained, r.m.Groups(nil)[0].Floor)
		}
		r.d.SetCheckpoint(id, c)
		r.commit()
		restored := New()
		if err := restored.Restore(r.m.Applied(), r.m.Snapshot(nil)); err != nil {
			t.Fatal(err)
		}
		for _, m := range []*Machine{r.m, restored} {
			want(t, "checkpoint", m.Groups(nil)[0].Checkpoint, c)
			want(t, "unsettled", m.Groups(nil)[0].Unsettled, 0)
			want(t, "acknowledged", r.listAcknowledged(m), retained)
		}
	}
	r.d.SetCheckpoint(id, Checkpoint{})
	r.commit()
	want(t, "floor", r.m.Floor(), r.m.Applied()+1)
}

func dropBelow(offsets []uint64, floor uint64) (kept []uint64) {
	for _, offset := range offsets {
		if offset >= floor {
			kept = append(kept, offset)
		}
	}
	return kept
}

// Retained messages give way to the backlog.
func TestRetainedMessagesYieldToMaxBytes(t *testing.T) {
	s := Settings{}
	s.MaxBytes = 10_000
	r := newRig(t, s)
	r.d.SetCheckpoint(r.group("g"), Checkpoint{Writer: 7, Retains: true})
	r.join("g", 1, 1000)
	for range 100 {
		r.publish(text(string(make([]byte, 980))))
		r.d.Ack(r.pump()[0].Token)
		r.commit()
	}
	want(t, "retained", len(r.listAcknowledged(r.m)), 10)
	for range 6 {
		r.publish(text(string(make([]byte, 980))))
	}
	want(t, "retained with a backlog", r.listAcknowledged(r.m), []uint64{96, 97, 98, 99})
	want(t, "backlog", r.m.Groups(nil)[0].Unsettled, 6)
}
