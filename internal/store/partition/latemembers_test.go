package partition

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// joinLate adds a member that receives only the messages that are stored from now on.
func (r *rig) joinLate(id uint64) *GroupMember {
	r.now++
	m := r.join("g", id, 10)
	r.d.SetSince(m, r.now)
	return m
}

func TestLateMemberNeedsNoMemoryForOlderMessages(t *testing.T) {
	const old = 3 * maxDeferred
	for _, mode := range []DispatchMode{Shared, KeyOrdered, KeyPipelined} {
		r := newRig(t, Settings{Dispatch: mode, DeadLetters: true})
		r.group("g")
		for i := 0; i < old; i += 1024 {
			r.texts(i, 1024)
		}
		r.verdict = func(*Delivery) OfferResult { return Done }
		for i := range 50 {
			m := r.joinLate(1)
			r.texts(old+i, 1)
			want(t, "the new message", payloads(r.pump()), []string{fmt.Sprint(old+i, ">1#1")})
			r.commit()
			s, _ := r.d.Status("g")
			want(t, "withheld", []uint64{s.Withheld, r.d.CountUnsettled("g")}, []uint64{old, old})
			r.d.Leave(m)
		}
		if c := r.d.groups[0]; r.d.Memory() > 1000 || len(c.older.passed) > 1 {
			t.Errorf("the dispatcher uses %d bytes and %d ranges", r.d.Memory(), len(c.older.passed))
		}
		r.join("g", 2, 10)
		want(t, "for a member that acknowledges", len(r.pump()), old)
	}
}

func TestLateMemberOfALogGetsEverything(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog})
	r.group("g")
	r.texts(0, 2)
	r.joinLate(1)
	want(t, "deliveries", payloads(r.pump()), []string{"0>1#1", "1>1#1"})
}

// Members of both kinds come and go, and leaders change. No late member gets an older message, and
// each message is settled exactly once.
func TestLateMembersAmongOthers(t *testing.T) {
	rng := tier.NewRand(t)
	for range tier.Choose(300, 10_000) {
		mode := []DispatchMode{Shared, Sticky, KeyOrdered, KeyPipelined}[rng.IntN(4)]
		r := newRig(t, Settings{Dispatch: mode, DeadLetters: true})
		r.group("g")
		var members [4]*GroupMember // the first two are late
		var from [4]uint64
		var settled []int
		var leases []Delivery
		r.verdict = func(d *Delivery) OfferResult {
			switch {
			case d.Offset < from[d.Member]:
				t.Fatalf("mode %d: member %d joined at offset %d, and gets %d", mode, d.Member, from[d.Member], d.Offset)
			case rng.IntN(8) == 0:
				return NoRoom
			case d.Member >= 2:
				leases = append(leases, *d)
				return Leased
			}
			settled[d.Offset]++
			return Done
		}
		acknowledge := func() {
			if len(leases) > 0 && r.d.Ack(leases[0].Token) {
				settled[leases[0].Offset]++
			}
			leases = leases[min(1, len(leases)):]
		}
		for range 100 {
			switch i, step := uint64(rng.IntN(4)), rng.IntN(20); {
			case step < 7:
				r.publish(Message{QoS: 1, Key: KeyHash(rng.IntN(4) * 300)})
				settled = append(settled, 0)
			case step < 10:
				acknowledge()
			case step == 10:
				r.commit()
				r.failOver()
				members, leases = [4]*GroupMember{}, nil
			case step == 11:
				r.commit()
			case members[i] != nil && step < 17:
				r.d.Unblock(members[i])
			case members[i] != nil:
				r.d.Leave(members[i])
				members[i] = nil
			case i < 2:
				members[i], from[i] = r.joinLate(i), uint64(len(settled))
			default:
				members[i] = r.join("g", i, 2)
			}
			r.pump()
		}
		if members[2] == nil {
			members[2] = r.join("g", 2, 2)
		}
		for range 3 * len(settled) {
			for _, m := range members {
				if m != nil {
					r.d.Unblock(m)
				}
			}
			r.pump()
			for len(leases) > 0 {
				acknowledge()
			}
		}
		for offset, n := range settled {
			if n != 1 {
				t.Fatalf("mode %d: the message %d is settled %d times", mode, offset, n)
			}
		}
	}
}
