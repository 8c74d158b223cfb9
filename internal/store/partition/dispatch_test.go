package partition

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

func TestAckSettlesOnlyItsMessage(t *testing.T) {
	r := newRig(t, Settings{Lease: 1000})
	r.group("g")
	r.group("other")
	m := r.join("g", 1, 10)
	r.texts(0, 5)
	got := r.pump()
	want(t, "delivered", payloads(got), []string{"0>1#1", "1>1#1", "2>1#1", "3>1#1", "4>1#1"})
	want(t, "ack 2", r.d.Ack(got[2].Token), true)
	want(t, "ack 2 again", r.d.Ack(got[2].Token), false)
	r.commit()
	info, _ := r.m.Group("g")
	want(t, "unsettled", info.Unsettled, 4)
	want(t, "floor", info.Floor, 0)
	info, _ = r.m.Group("other")
	want(t, "unsettled by the other group", info.Unsettled, 5)
	want(t, "nothing new", len(r.pump()), 0)
	r.d.Leave(m)
	r.join("g", 2, 10)
	want(t, "the others", payloads(r.pump()), []string{"0>2#1", "1>2#1", "3>2#1", "4>2#1"})
	r.now += 1000
	want(t, "lease over", payloads(r.pump()), []string{"0>2#2", "1>2#2", "3>2#2", "4>2#2"})
}

// A new leader redelivers the messages that were in flight, but not messages whose settlement was
// committed.
func TestNewLeaderRedeliversUnsettledMessages(t *testing.T) {
	r := newRig(t, Settings{Lease: 1000})
	r.group("g")
	r.join("g", 1, 3)
	r.texts(0, 5)
	got := r.pump()
	r.d.Ack(got[1].Token)
	r.commit()
	r.d.Ack(got[2].Token) // this acknowledgement is not committed
	r.d = NewDispatcher(r.m, r, r)
	r.join("g", 2, 10)
	want(t, "delivered", payloads(r.pump()), []string{"0>2#1", "2>2#1", "3>2#1", "4>2#1"})
	want(t, "a token of the old leader", r.d.Ack(got[0].Token+1<<slotBits), false)
}

func TestDeliveriesRespectMemberWindows(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 2)
	r.join("g", 2, 3)
	r.texts(0, 10)
	per := map[uint64]int{}
	first := r.pump()
	for _, d := range first {
		per[d.Member]++
	}
	want(t, "by room", per, map[uint64]int{1: 2, 2: 3})
	want(t, "full", len(r.pump()), 0)
	r.d.Ack(first[0].Token)
	next := r.pump()
	want(t, "one for one", len(next), 1)
	want(t, "to whom", next[0].Member, first[0].Member)
	want(t, "which", string(next[0].Message.Payload), "5")
}

func TestNoRoomBlocksMemberUntilUnblock(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	m := r.join("g", 1, 10)
	r.texts(0, 3)
	r.verdict = func(d *Delivery) OfferResult {
		if d.Offset == 1 {
			return NoRoom
		}
		return Leased
	}
	want(t, "first", payloads(r.pump()), []string{"0>1#1"})
	r.verdict = nil
	want(t, "blocked", len(r.pump()), 0)
	r.d.Unblock(m)
	got := r.pump()
	want(t, "with room", payloads(got), []string{"1>1#1", "2>1#1"})
	r.d.Release(got[0].Token)
	want(t, "was no delivery", payloads(r.pump()), []string{"1>1#1"})
	r.d.Resize(m, 0)
	r.texts(3, 1)
	want(t, "window 0", len(r.pump()), 0)
	want(t, "keeps what it has", m.Leased(), 3)
}

func TestNackBacksOff(t *testing.T) {
	r := newRig(t, Settings{Backoff: 100, BackoffMax: 300})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 2)
	got := r.pump()
	r.d.Ack(got[1].Token)
	for i, pause := range []int64{100, 200, 300, 300} {
		r.d.Nack(got[0].Token, r.now)
		due, ok := r.d.NextDue()
		want(t, fmt.Sprint("due ", i), []any{due - r.now, ok}, []any{pause, true})
		r.now += pause - 1
		want(t, "too early", len(r.pump()), 0)
		r.now++
		got = r.pump()
		want(t, "again", payloads(got), []string{fmt.Sprintf("0>1#%d", i+2)})
	}
}

func TestDeadLetters(t *testing.T) {
	r := newRig(t, Settings{Lease: 50, MaxDeliveries: 2, DeadLetters: true})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 5)
	got := r.pump()
	r.d.Nack(got[0].Token, r.now)
	r.d.Fail(got[1].Token)
	r.d.Reject(got[2].Token)
	r.now += 50 // the leases of messages 3 and 4 expire
	got = r.pump()
	want(t, "second time", payloads(got), []string{"0>1#2", "1>1#2", "3>1#2", "4>1#2"})
	r.verdict = func(d *Delivery) OfferResult { return Unfit }
	r.texts(5, 1)
	r.pump()
	r.d.Nack(got[0].Token, r.now)
	for _, d := range got[1:] {
		r.d.Fail(d.Token)
	}
	r.pump()
	var list []string
	for _, l := range r.dead {
		list = append(list, fmt.Sprintf("%s %v %d %s %d", l.Message.Payload, l.Reason, l.Count, l.Group, l.Offset))
	}
	slices.Sort(list)
	want(t, "dead letters", list, []string{
		"0 max_deliveries 2 g 0", "1 max_deliveries 2 g 1", "2 rejected 1 g 2", "3 max_deliveries 2 g 3", "4 max_deliveries 2 g 4",
		"5 too_large 0 g 5",
	})
	r.commit()
	info, _ := r.m.Group("g")
	want(t, "nothing is settled before it is stored", info.Unsettled, 6)
	token := r.dead[0].Token
	want(t, "a client cannot settle it", r.d.Ack(token), false)
	r.d.DeadLetterFailed(token, r.now)
	r.dead = r.dead[:0]
	r.pump()
	want(t, "not at once", len(r.dead), 0)
	r.now += deadLetterPause
	r.pump()
	want(t, "tried again", len(r.dead), 1)
	want(t, "dead letter stored", r.d.DeadLetterStored(r.dead[0].Token), true)
	r.commit()
	info, _ = r.m.Group("g")
	want(t, "settled", []uint64{info.Unsettled, info.DeadLetters}, []uint64{5, 1})
}

// A poison message that crashes its consumers is followed by good messages. Only the poison message
// is dead-lettered, however many members received the good messages with it, and whether those
// members disconnected or let their leases expire.
func TestOnlyPoisonMessageIsDeadLettered(t *testing.T) {
	for _, dispatch := range []DispatchMode{Shared, KeyOrdered} {
		for _, how := range []string{"lost", "overdue"} {
			r := newRig(t, Settings{Lease: 100, MaxDeliveries: 5, DeadLetters: true, Dispatch: dispatch})
			r.group("g")
			ms := []Message{keyed("k", "poison")}
			for i := range 50 {
				ms = append(ms, keyed(fmt.Sprint("k", i%7), fmt.Sprint(i)))
			}
			r.publish(ms...)
			r.overdue = func(o *ExpiringLease) (int64, bool) { return r.now, o.Offset == 0 }
			for id := uint64(1); len(r.dead) == 0; id++ {
				m := r.join("g", id, 60)
				got := r.pump()
				if len(got) == 0 || id > 5 {
					t.Fatalf("%s: the %dth member gets %d messages", how, id, len(got))
				}
				if how == "lost" {
					r.d.Fail(got[0].Token)
				}
				r.now += 100
				r.d.Resize(m, 0)
				r.pump()
				r.d.Leave(m)
			}
			r.d.DeadLetterStored(r.dead[0].Token)
			r.join("g", 100, 60)
			done := 0
			for got := r.pump(); len(got) > 0; got = r.pump() {
				for _, d := range got {
					want(t, "deliveries", d.Count, 1)
					r.d.Ack(d.Token)
					done++
				}
			}
			want(t, how, []any{done, len(r.dead), string(r.dead[0].Message.Payload)}, []any{50, 1, "poison"})
		}
	}
}

// Leases are extended by each pause in which the node could not receive acknowledgements.
// DispatchSink.Overdue uses the same lease clock.
func TestNodePauseExtendsLeases(t *testing.T) {
	r := newRig(t, Settings{Lease: 100})
	r.group("g")
	r.join("g", 1, 1)
	r.texts(0, 1)
	lag := int64(500_000)
	r.d.SetLag(lag)
	r.pump()
	r.now += 60
	r.now, lag = r.now+6000, lag+6000
	r.d.SetLag(lag)
	want(t, "after the pause", len(r.pump()), 0)
	due, _ := r.d.NextDue()
	want(t, "left", due-r.now, 40)
	r.now += 40
	r.overdue = func(*ExpiringLease) (int64, bool) { return r.now - lag + 30, false }
	want(t, "prolonged", len(r.pump()), 0)
	due, _ = r.d.NextDue()
	want(t, "left then", due-r.now, 30)
	r.overdue = nil
	r.now += 30
	want(t, "over", payloads(r.pump()), []string{"0>1#2"})
}

func TestWithoutADeadLetterQueue(t *testing.T) {
	for _, mode := range []DispatchMode{Shared, KeyOrdered, KeyPipelined} {
		r := newRig(t, Settings{MaxDeliveries: 1, Dispatch: mode})
		r.group("g")
		first := r.join("g", 1, 10)
		for i := range 4 {
			r.publish(Message{Payload: fmt.Append(nil, i), QoS: 1, Key: KeyHash(i + 1)})
		}
		r.verdict = func(d *Delivery) OfferResult { return []OfferResult{Leased, Leased, Unfit, Unroutable}[d.Offset] }
		got := r.pump()
		r.d.Reject(got[0].Token)
		r.d.Fail(got[1].Token)
		want(t, "a rejected message does not return to its member", payloads(r.pump()), []string{"1>1#2"})
		r.commit()
		info, _ := r.m.Group("g")
		want(t, "kept", []uint64{info.Unsettled, info.DeadLetters, uint64(len(r.dead))}, []uint64{4, 0, 0})
		r.d.Leave(first)
		r.verdict = nil
		r.join("g", 2, 10)
		want(t, "for the next member", slices.Sorted(slices.Values(payloads(r.pump()))), []string{"0>2#2", "1>2#2", "2>2#1", "3>2#1"})
	}
}

func TestAtMostOnce(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 1)
	r.texts(0, 3)
	r.verdict = func(*Delivery) OfferResult { return Done }
	want(t, "all at once", len(r.pump()), 3)
	r.commit()
	start, end := r.m.Offsets()
	want(t, "all settled", []uint64{start, end}, []uint64{3, 3})
}

func keyed(key, payload string) Message {
	return Message{Key: KeyOf([]byte(key)), Payload: []byte(payload), QoS: 1}
}

func TestKeyOrder(t *testing.T) {
	r := newRig(t, Settings{Dispatch: KeyOrdered, Lease: 1000, Backoff: 100})
	r.group("g")
	a := r.join("g", 1, 10)
	r.publish(keyed("x", "x0"), keyed("x", "x1"), keyed("y", "y0"), keyed("x", "x2"), text("free"), keyed("y", "y1"))
	got := r.pump()
	want(t, "one of each key", payloads(got), []string{"x0>1#1", "y0>1#1", "free>1#1"})
	r.d.Ack(got[0].Token)
	got2 := r.pump()
	want(t, "the next of x", payloads(got2), []string{"x1>1#1"})
	r.d.Nack(got2[0].Token, r.now)
	want(t, "x waits for x1", len(r.pump()), 0)
	r.now += 100
	want(t, "x1 again, not x2", payloads(r.pump()), []string{"x1>1#2"})
	r.join("g", 2, 10)
	r.d.Leave(a)
	moved := payloads(r.pump())
	slices.Sort(moved)
	want(t, "all keys moved", moved, []string{"free>2#1", "x1>2#2", "y0>2#1"})
}

// A member that settles nothing keeps no key for longer than a lease, not even one beyond its
// window.
func TestHungMemberLosesItsKeys(t *testing.T) {
	const keys, total = 40, 200
	r := newRig(t, Settings{Dispatch: KeyOrdered, Lease: 1000, MaxDeliveries: 2, DeadLetters: true})
	r.group("g")
	r.join("g", 1, 2)
	r.join("g", 2, 10)
	for i := range total {
		r.publish(keyed(fmt.Sprint("k", i%keys), fmt.Sprint(i)))
	}
	var next [keys]uint64 // the number of processed messages
	processed := 0
	for range 2 {
		for got := r.pump(); len(got) > 0; got = r.pump() {
			for _, d := range got {
				if key := d.Offset % keys; d.Member == 2 {
					want(t, "position in its key", d.Offset/keys, next[key])
					next[key]++
					processed++
					r.d.Ack(d.Token)
				}
			}
		}
		r.now += 1000
	}
	want(t, "processed after one lease", processed, total)
}

func TestKeysStayWithTheirMember(t *testing.T) {
	r := newRig(t, Settings{Dispatch: KeyOrdered})
	r.group("g")
	for id := uint64(1); id <= 3; id++ {
		r.join("g", id, 100)
	}
	home := map[KeyHash]uint64{}
	for round := range 5 {
		for i := range 30 {
			r.publish(keyed(fmt.Sprint("key", i), fmt.Sprint(round)))
		}
		for _, d := range r.pump() {
			if h, ok := home[d.Message.Key]; ok && h != d.Member {
				t.Errorf("a key moved from %d to %d", h, d.Member)
			}
			home[d.Message.Key] = d.Member
			r.d.Ack(d.Token)
		}
	}
	per := map[uint64]int{}
	for _, m := range home {
		per[m]++
	}
	want(t, "members with keys", len(per), 3)
}

func TestStuckKeyDelaysOnlyItsOwnMessages(t *testing.T) {
	r := newRig(t, Settings{Dispatch: KeyOrdered})
	r.group("g")
	r.join("g", 1, 10)
	for range 10 {
		r.publish(slices.Repeat([]Message{keyed("x", "x")}, 1000)...)
	}
	r.publish(keyed("y", "y"))
	want(t, "the first of each key", payloads(r.pump()), []string{"x>1#1", "y>1#1"})
}

func TestDelayAndExpiry(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 10)
	later, soon, gone := text("later"), text("soon"), text("gone")
	later.NotBefore, soon.Expires, gone.NotBefore, gone.Expires = r.now+100, r.now+50, r.now+10, r.now+10
	r.publish(later, soon, gone, text("now"))
	got := r.pump()
	want(t, "at once", payloads(got), []string{"soon>1#1", "now>1#1"})
	want(t, "expiry", got[0].Message.Expires, r.now+50)
	r.now += 50
	want(t, "nothing yet", len(r.pump()), 0)
	r.d.Release(got[0].Token)
	want(t, "expired while out", len(r.pump()), 0)
	due, _ := r.d.NextDue()
	want(t, "due", due-r.now, 50)
	r.now += 50
	want(t, "when its time has come", payloads(r.pump()), []string{"later>1#1"})
	r.commit()
	info, _ := r.m.Group("g")
	want(t, "expired", info.Expired, 2)
}

// A message older than MaxAge is not delivered, even before the machine has dropped it.
func TestMaxAge(t *testing.T) {
	r := newRig(t, Settings{MaxAge: 100})
	r.group("g")
	r.texts(0, 1)
	r.now += 60
	r.texts(1, 1)
	r.now += 60
	r.join("g", 1, 10)
	want(t, "delivered", payloads(r.pump()), []string{"1>1#1"})
	r.commit()
	info, _ := r.m.Group("g")
	want(t, "expired", info.Expired, 1)
	want(t, "stored", r.m.Messages(), 1)
}

func TestFilter(t *testing.T) {
	r := newRig(t, Settings{})
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "g", Filter: "eu/+"}))
	r.join("g", 1, 10)
	for _, topic := range []string{"eu/a", "us/a", "", "eu/a/b", "eu/b"} {
		r.publish(Message{Topic: []byte(topic), Payload: []byte(topic)})
	}
	got := r.pump()
	want(t, "matching", payloads(got), []string{"eu/a>1#1", "eu/b>1#1"})
	r.d.Ack(got[0].Token)
	r.d.Ack(got[1].Token)
	r.commit()
	start, end := r.m.Offsets()
	want(t, "the others are done with", start, end)
	for filter, err := range map[string]error{"eu/+": nil, "eu/#": ErrFilter, "": ErrFilter, "a#": ErrMalformed} {
		want(t, "filter "+filter, r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "g", Filter: filter})).Err, err)
	}
}

// A slow or offline group does not retain messages that its filter excludes. Messages that match no
// group are dropped.
func TestSlowGroupRetainsOnlyMatchingMessages(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 2})
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "eu", Filter: "eu/#"}))
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "us", Filter: "us/#"}))
	r.join("us", 1, 10)
	publish := func(topic string) {
		t.Helper()
		result := r.publish(Message{Topic: []byte(topic), Payload: []byte(topic)})
		want(t, topic, result.Outcome(0).Status, Stored)
		for _, d := range r.pump() {
			r.d.Ack(d.Token)
		}
		r.commit()
	}
	for range 5 {
		publish("us/a")
		publish("asia/a")
	}
	start, end := r.m.Offsets()
	want(t, "kept for nobody", end-start, 0)
	publish("eu/a")
	for range 5 {
		publish("us/a")
	}
	want(t, "depth", r.m.Depth(), 1)
	r.join("eu", 2, 10)
	want(t, "what waited", payloads(r.pump()), []string{"eu/a>2#1"})
}

// A batch for one group is neither delivered to nor retained for other groups, streams, or groups
// created later.
func TestMessagesForOneGroup(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog})
	send := func(group string) error {
		s := r.m.Settings()
		r.b.Begin(nil, &s, r.now)
		r.b.SetGroup(group)
		m := text("for " + group)
		if _, err := r.b.Add(&m); err != nil {
			t.Fatal(err)
		}
		return r.apply(r.b.Command()).Err
	}
	want(t, "a group that is not there", send("g"), ErrNoGroup)
	r.group("g")
	r.group("h")
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "s", Stream: true}))
	want(t, "a stream", send("s"), ErrNoGroup)
	want(t, "a group", send("g"), error(nil))
	r.texts(0, 1)
	r.group("late")
	for id, group := range []string{"g", "h", "s", "late"} {
		r.join(group, uint64(id), 10)
		list := []string{fmt.Sprintf("0>%d#1", id)}
		if group == "g" {
			list = slices.Insert(list, 0, "for g>0#1")
		}
		want(t, group, payloads(r.pump()), list)
	}
}

// A removed message is not delivered to existing groups or to groups created later.
func TestRemove(t *testing.T) {
	r := newRig(t, Settings{})
	r.texts(0, 5)
	want(t, "removed", r.apply(AppendRemove(nil, []uint64{1, 3, 9})).Value, 2)
	want(t, "again", r.apply(AppendRemove(nil, []uint64{1, 3})).Value, 0)
	want(t, "kept", []uint64{r.m.Messages(), r.m.Depth(), r.m.Dropped()}, []uint64{3, 3, 2})
	r.group("g")
	r.join("g", 1, 10)
	want(t, "delivered", payloads(r.pump()), []string{"0>1#1", "2>1#1", "4>1#1"})
	r.apply(AppendRemove(nil, []uint64{0}))
	start, _ := r.m.Offsets()
	want(t, "nothing is kept for nobody", start, 2)
}

func TestStream(t *testing.T) {
	r := newRig(t, Settings{Lease: 10, MaxDeliveries: 1, DeadLetters: true})
	r.group("g")
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "s", Stream: true}))
	r.join("g", 1, 10)
	s := r.join("s", 2, 3)
	r.texts(0, 5)
	var mine []Delivery
	for _, d := range r.pump() {
		if d.Member == 2 {
			mine = append(mine, d)
		}
	}
	want(t, "in order", payloads(mine), []string{"0>2#1", "1>2#1", "2>2#1"})
	r.d.Nack(mine[0].Token, r.now)
	r.d.Reject(mine[1].Token)
	r.now += 1000
	got := slices.DeleteFunc(r.pump(), func(d Delivery) bool { return d.Member != 2 })
	want(t, "goes on whatever it said, and no lease ends", payloads(got), []string{"3>2#1", "4>2#1"})
	r.d.Leave(s)
	r.join("s", 3, 10)
	want(t, "from where it was", payloads(r.pump()), []string{"2>3#1", "3>3#1", "4>3#1"})
	for _, l := range r.dead {
		want(t, "dead letters are the group's", l.Group, "g")
	}
}

func TestSeekAndDelete(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog})
	r.group("g")
	m := r.join("g", 1, 3)
	r.texts(0, 5)
	got := r.pump()
	r.d.Ack(got[0].Token)
	r.d.Ack(got[1].Token)
	r.apply(AppendSeek(nil, "g", StartPosition{AtOffset, 1}))
	want(t, "a token of before", r.d.Ack(got[2].Token), false)
	r.commit()
	want(t, "from there on, all of it", payloads(r.pump()), []string{"1>1#1", "2>1#1", "3>1#1"})
	r.apply(AppendDeleteGroup(nil, "g"))
	r.pump()
	want(t, "gone", m.Removed(), true)
	_, err := r.d.Join("g", 1, 3)
	want(t, "join", err, ErrNoGroup)
	r.d.Leave(m) // does nothing
	r.d.Unblock(m)
}

func TestPause(t *testing.T) {
	s := Settings{Paused: true}
	r := newRig(t, s)
	r.group("g")
	r.join("g", 1, 3)
	r.texts(0, 2)
	want(t, "paused", len(r.pump()), 0)
	s.Paused = false
	r.apply(AppendConfigure(nil, &s))
	want(t, "resumed", len(r.pump()), 2)
}

// slowLog is a BatchSource that can return ErrLater or fail.
type slowLog struct {
	*rig
	err error
}

func (l *slowLog) Command(index uint64, n int) ([]byte, error) {
	if l.err != nil {
		return nil, l.err
	}
	return l.rig.Command(index, n)
}

func TestPumpHandlesUnavailableLog(t *testing.T) {
	r := newRig(t, Settings{})
	l := &slowLog{r, ErrLater}
	r.d = NewDispatcher(r.m, l, r)
	r.group("g")
	r.join("g", 1, 3)
	r.texts(0, 2)
	want(t, "later", len(r.pump()), 0)
	l.err = errors.New("broken disk")
	if _, err := r.d.Pump(r.now); !errors.Is(err, l.err) {
		t.Errorf("Pump: %v", err)
	}
	l.err = nil
	want(t, "then", len(r.pump()), 2)
	r.log[len(r.log)-1] = r.log[0]
	r.d = NewDispatcher(r.m, l, r)
	r.join("g", 1, 3)
	if _, err := r.d.Pump(r.now); err == nil {
		t.Error("Pump read messages from a command that has none")
	}
}

// Pump and Proposal split large amounts of work across several calls.
func TestLargeWorkIsSplitAcrossCalls(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.group("h")
	const n = 3 * maxSpans
	for i := 0; i < n; i += 64 {
		r.texts(i, 64)
	}
	r.join("g", 1, n)
	more, err := r.d.Pump(r.now)
	want(t, "one Pump", []any{len(r.got), more, err}, []any{pumpBudget, true, nil})
	tokens := make([]LeaseToken, 0, n)
	for _, d := range append(slices.Clone(r.got), r.pump()...) {
		tokens = append(tokens, d.Token)
	}
	want(t, "all of them", len(tokens), n)
	for i := 0; i < n; i += 2 {
		r.d.Ack(tokens[i])
	}
	r.join("h", 2, 1)
	r.d.Ack(r.pump()[0].Token)
	commands := 0
	for more := true; more; commands++ {
		var c []byte
		c, more = r.d.Proposal(nil, r.now)
		if len(c) > 3*maxSpans {
			t.Errorf("a command of %d bytes", len(c))
		}
		r.apply(c)
	}
	info, _ := r.m.Group("g")
	want(t, "unsettled", []uint64{info.Unsettled, info.Settled}, []uint64{n / 2, n / 2})
	want(t, "commands", commands, 2)
	info, _ = r.m.Group("h")
	want(t, "settled by h", info.Settled, 1)
	c, more := r.d.Proposal(nil, r.now)
	want(t, "no more", []any{c == nil, more}, []any{true, false})
}

// Delayed messages use bounded memory: a group with maxWaiting delayed messages reads no further
// until one is due.
func TestDelayedMessagesAreBounded(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 10)
	r.publish(text("first"))
	delayed := make([]Message, MaxBatch)
	for i := range delayed {
		delayed[i] = Message{NotBefore: r.now + 1000}
	}
	for range maxWaiting / MaxBatch {
		r.publish(delayed...)
	}
	r.publish(text("last"))
	want(t, "before them", payloads(r.pump()), []string{"first>1#1"})
	s, _ := r.d.Status("g")
	want(t, "waiting", s.Waiting, maxWaiting)
	r.now += 1000
	want(t, "as many as there is room for", len(r.pump()), 9)
	s, _ = r.d.Status("g")
	want(t, "waiting and ready", []int{s.Waiting, s.Ready}, []int{0, maxWaiting - 9})
}

// An unroutable backlog is dead-lettered completely, and a limited number at a time.
func TestUnroutableBacklog(t *testing.T) {
	const total = 3 * maxPendingDeadLetters
	r := newRig(t, Settings{DeadLetters: true})
	r.group("g")
	r.join("g", 1, 10)
	r.verdict = func(*Delivery) OfferResult { return Unroutable }
	r.texts(0, total)
	for range total / maxPendingDeadLetters {
		r.pump()
		want(t, "pending dead letters", len(r.dead), maxPendingDeadLetters)
		for _, l := range r.dead {
			want(t, "reason", l.Reason.String(), "no_route")
			r.d.DeadLetterStored(l.Token)
		}
		r.dead = r.dead[:0]
	}
	r.commit()
	info, _ := r.m.Group("g")
	want(t, "settled", []uint64{info.Unsettled, info.DeadLetters}, []uint64{0, total})
}

func TestDeadLettersWaitForRoom(t *testing.T) {
	r := newRig(t, Settings{DeadLetters: true})
	limit := 2
	r.d.LimitDeadLetters(func() bool { return len(r.dead) < limit })
	r.verdict = func(*Delivery) OfferResult { return Unfit }
	for _, name := range []string{"a", "b", "c"} {
		r.group(name)
		r.join(name, uint64(name[0]), 10)
	}
	r.texts(0, 3)
	r.pump()
	want(t, "dead letters without room", len(r.dead), 2)
	limit = 100
	r.pump()
	want(t, "dead letters with room", len(r.dead), 9)
}
