package session

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// taken formats and releases the messages that TakeShared returns.
func (r *rig) taken(ended bool) (log []string) {
	for _, t := range r.TakeShared(ended) {
		payload := "nothing"
		if t.Message != nil {
			payload = string(t.Message.Payload)
			t.Message.Release()
		}
		log = append(log, fmt.Sprintf("%s q%d from %v token %d sent %v", payload, t.QoS, t.Source, t.Token, t.Sent))
	}
	return log
}

// [MQTT-4.8.2-3], [MQTT-4.8.2-4], [MQTT-4.8.2-5]
func TestTakeSharedAfterMemberDisconnects(t *testing.T) {
	group := &SubOptions{QoS: 2, More: &RareSubOptions{Source: "group"}}
	build := func(r *rig) {
		r.connect(connect5(false, sessionExpiry(Never), receiveMaximum(5)))
		r.Deliver(r.now, r.message("flying1", 1), group, true)
		r.deliver("own1", 1)
		r.Deliver(r.now, r.message("flying2", 2), group, true)
		r.Deliver(r.now, r.message("received2", 2), group, true)
		r.pubrec(4, mqtt.Success)
		r.deliver("own2", 2)
		r.Deliver(r.now, r.message("waiting1", 1), group, true)
		r.deliver("own waiting", 1)
		r.Deliver(r.now, r.message("waiting2", 2), group, true)
		r.Close(r.now, Lost)
	}
	t.Run("connection lost", func(t *testing.T) {
		r := newRig(t)
		build(r)
		want(t, "taken", r.taken(false), []string{
			"waiting1 q1 from group token 0 sent false", "waiting2 q2 from group token 0 sent false",
		})
		want(t, "load", r.Load(), 6)
		r.connect(connect5(false, sessionExpiry(Never)))
		want(t, "left", r.drain(), []string{
			"publish flying1 q1 id1 dup", "publish own1 q1 id2 dup", "publish flying2 q2 id3 dup", "pubrel id4", "publish own2 q2 id5 dup",
			"publish own waiting q1 id6",
		})
	})
	t.Run("session over", func(t *testing.T) {
		r := newRig(t)
		build(r)
		want(t, "taken", r.taken(true), []string{
			"flying1 q1 from group token 0 sent true", "waiting1 q1 from group token 0 sent false", "waiting2 q2 from group token 0 sent false",
		})
		want(t, "load", r.Load(), 5)
		want(t, "taken again", r.taken(true), "[]")
	})
}

func TestLeases(t *testing.T) {
	queue := &SubOptions{QoS: 2, More: &RareSubOptions{Source: "queue"}}
	r := newRig(t)
	keep := connect5(false, sessionExpiry(Never), receiveMaximum(4))
	want(t, "offline", r.Lease(r.now, r.message("x", 1), queue, 1).Reason, NoRoom)
	r.connect(keep)
	for token := range uint64(5) {
		d := r.Lease(r.now, r.message(fmt.Sprint("m", token), byte(1+token%2)), queue, 100+token)
		want(t, "room", d.Verdict == Send, token < 4)
	}
	want(t, "QoS 0 needs room too", r.Lease(r.now, r.message("x", 0), queue, 1).Reason, NoRoom)
	want(t, "nothing waits", r.Queued(), 0)

	done, _ := r.Puback(1, mqtt.QuotaExceeded)
	want(t, "PUBACK", done, SettledDelivery{Outcome{Done: true, Code: mqtt.QuotaExceeded, Oldest: true}, 100, "queue"})
	rel, done, _ := r.Pubrec(2, mqtt.Success)
	want(t, "PUBREC settles nothing", fmt.Sprint(rel.Send, done.Done), "true false")
	done, _ = r.Pubcomp(2, mqtt.Success)
	want(t, "PUBCOMP", done, SettledDelivery{Outcome{Done: true, Oldest: true}, 101, "queue"})
	want(t, "QoS 0", r.Lease(r.now, r.message("x", 0), queue, 1).Verdict, Send)

	r.Lease(r.now, r.message("m5", 2), queue, 105)
	r.pubrec(1, mqtt.Success)
	r.Close(r.now, Lost)
	want(t, "connection lost", r.taken(false), "[m2 q1 from queue token 102 sent true]")
	// A QoS 2 message stays until the session ends, so that its identifier is not reused.
	want(t, "session over", r.taken(true), []string{"m3 q2 from queue token 103 sent true", "nothing q2 from queue token 105 sent true"})
	want(t, "load", r.Load(), 0)

	r.connect(keep)
	expired := r.message("late", 1)
	expired.Expires = r.now
	want(t, "expired", r.Lease(r.now, expired, queue, 9).Reason, Expired)
	r.Deliver(r.now, r.message("before", 1), &SubOptions{QoS: 1}, false)
	want(t, "ahead of other subscriptions", r.Lease(r.now, r.message("x", 1), queue, 9).Verdict, Send)
}

func TestTakeSharedOfAnEmptySession(t *testing.T) {
	r := newRig(t)
	r.connect(connect5(true))
	r.Close(r.now, Lost)
	want(t, "taken", r.taken(true), "[]")
}

// The oldest leased message is identified on disconnect, on acknowledgement and on lease expiry.
func TestOldestLeaseIsReported(t *testing.T) {
	r := newRig(t)
	r.connect(connect4(false))
	queue := &SubOptions{QoS: 1, More: &RareSubOptions{Source: "queue"}}
	r.deliver("own", 1)
	for i := range uint64(6) {
		r.Lease(r.now, r.message(fmt.Sprint("m", i+1), 1), queue, i+1)
	}
	settle := func(id uint16) string {
		s, err := r.Puback(id, mqtt.Success)
		return fmt.Sprintf("token %d oldest %v %v", s.Token, s.Oldest, err)
	}
	want(t, "out of turn", settle(3), "token 2 oldest false <nil>")
	want(t, "in turn, behind one that is no lease", settle(2), "token 1 oldest true <nil>")
	lapse := func(token uint64) [2]bool {
		oldest, known := r.ExpireLease("queue", token)
		return [2]bool{oldest, known}
	}
	want(t, "runs out behind another", lapse(5), [2]bool{false, true})
	want(t, "runs out", lapse(3), [2]bool{true, true})
	want(t, "again", lapse(3), [2]bool{})
	want(t, "of somebody else", [2]bool{}, func() [2]bool { a, b := r.ExpireLease("other", 4); return [2]bool{a, b} }())
	want(t, "what ran out names nothing", settle(4), "token 0 oldest false <nil>")
	r.Close(r.now, Lost)
	var list []string
	for _, m := range r.TakeShared(false) {
		list = append(list, fmt.Sprint(m.Token, m.Oldest))
		m.Message.Release()
	}
	want(t, "taken", list, []string{"4 true", "0 false", "6 false"})
}
