package partition

import (
	"fmt"
	"slices"
	"testing"
)

func TestPipelinedKeyMovesInOrder(t *testing.T) {
	r := newRig(t, Settings{Dispatch: KeyPipelined})
	r.group("g")
	first := r.join("g", 1, 3)
	r.publish(keyed("x", "0"), keyed("x", "1"), keyed("x", "2"), keyed("x", "3"), keyed("x", "4"))
	got := r.pump()
	want(t, "a full window", payloads(got), []string{"0>1#1", "1>1#1", "2>1#1"})
	r.d.Ack(got[0].Token)
	want(t, "one more", payloads(r.pump()), []string{"3>1#1"})
	r.join("g", 2, 10)
	r.d.Resize(first, 0)
	r.d.SetSuspended(first, true)
	r.d.Release(got[1].Token)
	want(t, "while the first member has messages", len(r.pump()), 0)
	r.d.Leave(first)
	want(t, "the rest", payloads(r.pump()), []string{"1>2#1", "2>2#1", "3>2#1", "4>2#1"})
}

// A seek restarts the dispatch of a group, but its members stay what they were.
func TestSeekKeepsMembersSuspendedAndNamed(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog, Dispatch: KeyOrdered})
	r.group("g")
	offline, online := r.join("g", 1, 0), r.join("g", 2, 100)
	online.Name = "worker"
	r.d.SetSuspended(offline, true)
	const keys = 20
	for i := range keys {
		r.publish(Message{Topic: []byte("t"), Key: KeyOf([]byte{byte(i)}), QoS: 1})
	}
	want(t, "before the seek", len(r.pump()), keys)
	r.apply(AppendSeek(nil, "g", StartPosition{Kind: Earliest}))
	want(t, "after the seek", len(r.pump()), keys)
	want(t, "name", online.Name, "worker")
}

func TestStickyAndLeastInflight(t *testing.T) {
	for mode, expected := range map[DispatchMode][]string{
		Sticky:        {"0>2#1", "1>2#1", "2>2#1", "3>1#1"},
		LeastInflight: {"0>2#1", "1>1#1", "2>2#1", "3>1#1"},
	} {
		r := newRig(t, Settings{Dispatch: mode})
		r.group("g")
		r.join("g", 1, 3)
		r.join("g", 2, 3)
		r.texts(0, 4)
		want(t, "deliveries", payloads(r.pump()), expected)
	}
}

func TestDeniedMessageWaitsForAnotherMember(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 3)
	got := r.pump()
	r.d.Deny(got[0].Token)
	r.d.Deny(got[1].Token)
	want(t, "to the same member", len(r.pump()), 0)
	want(t, "unwanted while one member is offline", r.d.HasUnwanted("g", 2), false)
	r.join("g", 2, 1)
	var taken []string
	for range 4 {
		for _, d := range r.pump() {
			if d.Member == 1 {
				r.d.Deny(d.Token)
			} else if r.d.Ack(d.Token) {
				taken = append(taken, string(d.Message.Payload))
			}
		}
	}
	want(t, "messages of the second member", len(taken), 2)
}

func TestFirstClaimWins(t *testing.T) {
	r := newRig(t, Settings{DedupWindow: 1000})
	r.group("g")
	r.texts(0, 2)
	claim := func(offset, claimant uint64) uint64 {
		return r.apply(AppendClaim(nil, r.now, offset, claimant, false)).Value
	}
	want(t, "first", claim(0, 7), 1)
	want(t, "depth", r.m.Depth(), 1)
	restored := New()
	want(t, "restore", restored.Restore(r.m.Applied(), r.m.Snapshot(nil)), error(nil))
	r.m = restored
	want(t, "second", claim(0, 8), 0)
	want(t, "first again", claim(0, 7), 1)
	want(t, "another message", claim(1, 8), 1)
	want(t, "return", r.giveBack(0, 7), AppendOutcome{Stored, 2})
	want(t, "repeated return", r.giveBack(0, 7), AppendOutcome{Duplicate, 2})
	want(t, "after its return", claim(0, 7), 0)
}

func (r *rig) giveBack(offset, claimant uint64) AppendOutcome {
	var b Batch
	b.Begin(nil, &r.m.settings, r.now)
	want(r.t, "error", b.AddReturned(new(Message), offset, claimant), error(nil))
	result := r.apply(b.Command())
	return result.Outcome(0)
}

// A session's former owner gives a message back, while its next owner repeats the claim. The
// message must go only one way, however late the return arrives.
func TestReturnNeedsAClaimThatIsNotFinal(t *testing.T) {
	r := newRig(t, Settings{DedupWindow: 1000})
	r.group("g")
	r.texts(0, 4)
	claim := func(offset uint64, isFinal bool) uint64 {
		return r.apply(AppendClaim(nil, r.now, offset, 7, isFinal)).Value
	}
	want(t, "first owner", claim(0, false), 1)
	want(t, "next owner", claim(0, true), 1)
	want(t, "next owner comes first", claim(1, true), 1)
	want(t, "first owner comes second", claim(1, false), 1)
	restored := New()
	want(t, "restore", restored.Restore(r.m.Applied(), r.m.Snapshot(nil)), error(nil))
	r.m = restored
	for offset := range uint64(2) {
		want(t, "late return", r.giveBack(offset, 7), AppendOutcome{Duplicate, offset})
		want(t, "third owner", claim(offset, true), 1)
	}

	claim(2, false)
	want(t, "return in time", r.giveBack(2, 7), AppendOutcome{Stored, 4})
	want(t, "next owner after the return", claim(2, true), 0)

	r.now += 2000
	for offset := range uint64(3) {
		want(t, "return of a forgotten claim", r.giveBack(offset, 7), AppendOutcome{Duplicate, offset})
	}
}

func TestDeniedKeyStaysWithOneMember(t *testing.T) {
	const watcher, keys, rounds = 3, 12, 4
	r := newRig(t, Settings{Dispatch: KeyPipelined})
	r.group("g")
	for id := range uint64(watcher) {
		r.join("g", id+1, 100)
	}
	r.verdict = func(d *Delivery) OfferResult {
		if d.Member == watcher {
			return Denied
		}
		return Leased
	}
	for i := range keys * rounds {
		r.publish(keyed(fmt.Sprint(i%keys), ""))
	}
	last, count := map[KeyHash]Delivery{}, 0
	for _, d := range r.pump() {
		if before, ok := last[d.Message.Key]; d.Member == watcher {
			continue
		} else if ok && (before.Member != d.Member || before.Offset > d.Offset) {
			t.Errorf("member %d gets offset %d after member %d got offset %d", d.Member, d.Offset, before.Member, before.Offset)
		}
		last[d.Message.Key], count = d, count+1
	}
	want(t, "deliveries", count, keys*rounds)
}

// A returned message has a new offset, but keeps its place: also through a second return, a
// snapshot and a change of leader.
func TestReturnedMessageKeepsItsPlace(t *testing.T) {
	for _, mode := range []DispatchMode{KeyPipelined, LeastInflight} {
		r := newRig(t, Settings{Dispatch: mode, DedupWindow: 1000})
		r.group("g")
		member := r.join("g", 1, 3)
		r.publish(keyed("x", "0"), keyed("x", "1"), keyed("x", "2"), keyed("x", "3"))
		giveBack := func(deliveries []Delivery, payloads ...string) {
			r.d.Resize(member, 0)
			for i, d := range slices.Backward(deliveries) {
				r.apply(AppendClaim(nil, r.now, d.Offset, 7, false))
				var b Batch
				b.Begin(nil, &r.m.settings, r.now)
				m := keyed("x", payloads[i])
				want(t, "error", b.AddReturned(&m, d.Offset, 7), error(nil))
				r.apply(b.Command())
				r.d.Ack(d.Token)
			}
		}
		giveBack(r.pump(), "0", "1", "2")
		r.d.Resize(member, 1)
		first := r.pump()
		want(t, "after a return", payloads(first), []string{"0>1#1"})
		giveBack(first, "0")
		r.commit()
		r.failOver()
		r.join("g", 2, 10)
		rest := r.pump()
		want(t, "from the next leader", payloads(rest), []string{"0>2#1", "1>2#1", "2>2#1", "3>2#1"})
		for _, d := range rest {
			r.d.Ack(d.Token)
		}
		r.commit()
		want(t, "records after the acknowledgements", len(r.m.groups[0].returned), 0)
	}
}
