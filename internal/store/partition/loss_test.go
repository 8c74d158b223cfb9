package partition

import (
	"bytes"
	"fmt"
	"testing"
)

func TestExcludedBacklogIsCountedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		retention Retention
		filters   []string
		verdict   OfferResult
		want      uint64
	}{
		"one group":         {RetainWork, []string{"a"}, Done, 3},
		"mistyped filter":   {RetainWork, []string{"x"}, Done, 4},
		"two groups":        {RetainWork, []string{"a", "b"}, Done, 2},
		"unfiltered group":  {RetainWork, []string{"a", "#"}, Done, 0},
		"filter of members": {RetainWork, []string{"#"}, Excluded, 4},
		"log":               {RetainLog, []string{"a"}, Done, 0},
	} {
		r := newRig(t, Settings{Retention: c.retention})
		r.verdict = func(*Delivery) OfferResult { return c.verdict }
		r.publish(Message{Topic: []byte("c")}, Message{Topic: []byte("a")})
		r.publish(Message{Topic: []byte("b")}, Message{Topic: []byte("c")})
		for i, filter := range c.filters {
			r.apply(AppendCreateGroup(nil, &GroupSpec{Name: fmt.Sprint(i), Filter: filter}))
			r.join(fmt.Sprint(i), uint64(i), 10)
		}
		r.pump()
		want(t, name+", before the commit", r.m.TakeLosses(), Losses{})
		r.commit()
		r.apply(r.log[len(r.log)-1]) // applying the settle command twice must not count twice
		want(t, name, r.m.TakeLosses(), Losses{LostToFilter: c.want})

		follower := New()
		for i, command := range r.log {
			follower.Apply(uint64(i+1), 0, command)
		}
		want(t, name+", replicas agree", bytes.Equal(follower.Snapshot(nil), r.m.Snapshot(nil)), true)
	}
}

func TestExcludedMessageThatAnotherGroupHoldsIsNotLost(t *testing.T) {
	r := newRig(t, Settings{})
	r.texts(0, 3)
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "mistyped", Filter: "x"}))
	r.join("mistyped", 1, 10)
	r.pump()
	r.group("all") // create the group before the settlement is committed
	r.commit()
	want(t, "losses", r.m.TakeLosses(), Losses{})
	want(t, "pending", r.m.Pending(), 3)
}
