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

// A work queue counts each message that no group processes exactly once, however the groups came to
// skip it, and on a new leader too.
func TestEveryUnprocessedMessageIsCounted(t *testing.T) {
	create := func(r *rig, g GroupSpec) { r.apply(AppendCreateGroup(nil, &g)) }
	consume := func(r *rig, group string, verdict OfferResult) {
		r.verdict = func(*Delivery) OfferResult { return verdict }
		member := r.join(group, 1, 10)
		r.pump()
		r.d.Leave(member)
		r.commit()
	}
	for name, c := range map[string]struct {
		play func(r *rig)
		want uint64
	}{
		"on arrival": {func(r *rig) {
			create(r, GroupSpec{Name: "a", Filter: "x"})
			create(r, GroupSpec{Name: "s", Stream: true})
			r.texts(0, 3)
		}, 3},
		"on arrival, and again by a later group": {func(r *rig) {
			create(r, GroupSpec{Name: "a", Filter: "x"})
			r.publish(Message{Topic: []byte("x")})
			r.texts(0, 3)
			create(r, GroupSpec{Name: "b", Filter: "y"})
			consume(r, "b", Done)
		}, 3},
		"the matching group starts later": {func(r *rig) {
			r.texts(0, 3)
			create(r, GroupSpec{Name: "a", Filter: "x"})
			create(r, GroupSpec{Name: "b", From: StartPosition{Kind: Latest}})
			consume(r, "a", Done)
		}, 3},
		"the members of two groups filter": {func(r *rig) {
			r.group("a")
			r.group("b")
			r.texts(0, 3)
			consume(r, "a", Excluded)
			consume(r, "b", Excluded)
		}, 3},
		"processed under an earlier leader": {func(r *rig) {
			r.group("a")
			r.group("b")
			r.texts(0, 3)
			consume(r, "a", Done)
			r.failOver()
			consume(r, "b", Excluded)
		}, 0},
	} {
		r := newRig(t, Settings{})
		c.play(r)
		want(t, name, r.m.TakeLosses(), Losses{LostToFilter: c.want})
	}
}

// No member receives a message outside the filter that it joined with, and no backlog is lost.
func TestChangeOfAFilter(t *testing.T) {
	for _, s := range []Settings{{}, {Dispatch: KeyOrdered}, {Retention: RetainLog}} {
		for _, failsOver := range []bool{false, true} {
			s.DeadLetters = true
			r := newRig(t, s)
			publish := func(topics ...string) {
				for _, topic := range topics {
					r.publish(Message{Topic: []byte(topic), Payload: []byte(topic), Key: KeyOf([]byte(topic))})
				}
			}
			r.apply(AppendSetGroup(nil, &GroupSpec{Name: "g", Filter: "a/+"}))
			r.join("g", 1, 3)
			publish("a/1", "a/2", "a/1", "b/1", "a/2")
			r.d.Ack(r.pump()[0].Token) // not yet committed
			r.apply(AppendSetGroup(nil, &GroupSpec{Name: "g", Filter: "+/1"}))
			publish("b/1", "a/2")
			want(t, "for the old member", payloads(r.pump()), nil)
			want(t, "removed", r.d.DrainRemovedMembers(nil), []uint64{1})
			r.commit()
			if failsOver {
				r.failOver()
			}
			r.join("g", 2, 10)
			want(t, "for the new member", payloads(r.pump()), []string{"a/1>2#1", "b/1>2#1"})
			var dead []string
			for i := 0; i < len(r.dead); i++ { //nolint:intrange // the slice grows
				dead = append(dead, fmt.Sprint(r.dead[i].Offset, " ", r.dead[i].Reason))
				r.d.DeadLetterStored(r.dead[i].Token)
				r.pump()
			}
			if s.Retention == RetainWork {
				want(t, "dead letters", dead, []string{"1 filter_changed", "4 filter_changed"})
			} else {
				want(t, "dead letters of a log", dead, nil)
			}
		}
	}
}

// A seek does not turn the backlog of an earlier filter into messages that no group wanted.
func TestSeekAfterAChangeOfAFilter(t *testing.T) {
	r := newRig(t, Settings{DeadLetters: true})
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: "g", Filter: "a"}))
	r.publish(Message{Topic: []byte("a"), Payload: []byte("a")})
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: "g", Filter: "b"}))
	r.apply(AppendSeek(nil, "g", StartPosition{Kind: Earliest}))
	r.join("g", 1, 10)
	want(t, "deliveries", payloads(r.pump()), nil)
	want(t, "dead letters", len(r.dead), 1)
}
