package partition

import "testing"

func TestExemptBatchExceedsLimits(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 1})
	r.publish(text("first"))
	want(t, "ordinary batch", r.publish(text("second")).Outcomes, []AppendOutcome{{Status: Full}})
	s, m := r.m.Settings(), text("admitted")
	r.b.Begin(nil, &s, r.now)
	r.b.ExemptFromLimits()
	if _, err := r.b.Add(&m); err != nil {
		t.Fatal(err)
	}
	want(t, "exempt batch", r.apply(r.b.Command()).Outcomes, nil)
	want(t, "depth", r.m.Depth(), 2)
	want(t, "room", r.m.Room().Messages, -1)
}

// Room must agree with the partition's own decision, or captured messages would be rejected for
// settled messages behind a pending one.
func TestRoomExcludesSettledMessages(t *testing.T) {
	r := newRig(t, Settings{MaxBytes: 2500})
	r.group("a")
	for _, n := range []int{10, 1000, 1000} {
		r.publish(sized(n))
	}
	next := sized(1000)
	want(t, "fits while pending", r.m.Room().Bytes >= next.StoredSize(), false)
	r.settleRange("a", causeSettled, 1, 3)
	want(t, "fits once settled", r.m.Room().Bytes >= next.StoredSize(), true)
}
