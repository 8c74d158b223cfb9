package partition

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

func job(topic, payload string) Message {
	return Message{Topic: []byte(topic), Payload: []byte(payload), QoS: 1}
}

// consume gives a group the filter, and returns the payloads that one member then acknowledges.
func (r *rig) consume(group, filter string) (got []string) {
	r.t.Helper()
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: group, Filter: filter}))
	member := r.join(group, 1, math.MaxUint16)
	for _, d := range r.pump() {
		got = append(got, string(d.Message.Payload))
		r.d.Ack(d.Token)
	}
	r.d.Leave(member)
	r.commit()
	return got
}

func (r *rig) countUnmatched() uint64 {
	n, _ := r.m.Unmatched()
	return n
}

func TestUnmatchedMessagesWaitForAGroup(t *testing.T) {
	r := newRig(t, Settings{KeepsUnmatched: 1})
	r.publish(job("us", "1"), job("eu", "2"))
	want(t, "eu", r.consume("eu", "eu"), []string{"2"})
	r.publish(job("eu", "3"), job("us", "4"), job("asia", "5"))
	want(t, "eu", r.consume("eu", "eu"), []string{"3"})
	want(t, "unmatched", r.countUnmatched(), 3)
	want(t, "depth", r.m.Depth(), 0)

	r.apply(r.planRelocation(1 << 20))
	r.failOver()
	want(t, "a mistyped filter", r.consume("us", "su"), nil)
	want(t, "the corrected filter", r.consume("us", "us"), []string{"1", "4"})
	want(t, "a later group gets no finished job", r.consume("all", "#"), []string{"5"})
	want(t, "stored", r.m.Messages(), 0)
	want(t, "losses", r.m.TakeLosses(), Losses{})
	want(t, "dead letters", len(r.dead), 0)
}

func TestStartPositionOfAFilteredGroupKeepsTheOtherJobs(t *testing.T) {
	r := newRig(t, Settings{KeepsUnmatched: 1})
	r.publish(job("us", "1"), job("us", "2"))
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: "eu", Filter: "eu", From: StartPosition{Kind: Latest}}))
	want(t, "eu", r.consume("eu", "eu"), nil)
	want(t, "losses", r.m.TakeLosses(), Losses{})
	want(t, "us", r.consume("us", "us"), []string{"1", "2"})
}

func TestMistypedFilterKeepsTheGroupsBacklog(t *testing.T) {
	r := newRig(t, Settings{KeepsUnmatched: 1, DeadLetters: true})
	r.group("g")
	r.publish(job("eu", "1"))
	want(t, "mistyped", r.consume("g", "ue"), nil)
	want(t, "corrected", r.consume("g", "eu"), []string{"1"})
	want(t, "dead letters", len(r.dead), 0)
}

// Each group gets its messages, although the other one has not yet passed them under its new
// filter.
func TestTwoGroupsCorrectTheirFilters(t *testing.T) {
	r := newRig(t, Settings{KeepsUnmatched: 1, DeadLetters: true})
	r.consume("eu", "x")
	r.consume("us", "y")
	r.publish(job("us", "1"), job("eu", "2"))
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: "eu", Filter: "eu"}))
	r.apply(AppendSetGroup(nil, &GroupSpec{Name: "us", Filter: "us"}))
	r.failOver()
	want(t, "us", r.consume("us", "us"), []string{"1"})
	want(t, "eu", r.consume("eu", "eu"), []string{"2"})
	want(t, "dead letters", len(r.dead), 0)
}

func TestUnmatchedMessagesGiveWayFirst(t *testing.T) {
	const size = 7 // of an encoded job below
	for name, s := range map[string]Settings{
		"depth": {MaxDepth: 3}, "bytes": {MaxBytes: 3 * size}, "drop_oldest": {MaxDepth: 3, Overflow: DropOldest},
	} {
		s.KeepsUnmatched = 1
		r := newRig(t, s)
		r.consume("eu", "eu")
		for i, topic := range []string{"eu", "us", "us", "eu", "us"} {
			want(t, name+", outcome", r.publish(job(topic, fmt.Sprint(i))).Outcomes, nil)
		}
		want(t, name+", losses", r.m.TakeLosses(), Losses{LostToFilter: 2})
		want(t, name+", eu", r.consume("eu", "eu"), []string{"0", "3"})
		want(t, name+", us", r.consume("us", "us"), []string{"4"})
	}
}

func TestDisplacingBatchKeepsTheSize(t *testing.T) {
	r := newRig(t, Settings{KeepsUnmatched: 1})
	r.consume("eu", "eu")
	r.publish(job("eu", "0"), job("eu", "1"), job("us", "2"), job("eu", "3"))
	r.b.Begin(nil, &Settings{}, r.now)
	r.b.Displace()
	for _, m := range []Message{job("eu", "4"), job("eu", "5")} {
		r.b.Add(&m)
	}
	r.apply(r.b.Command())
	want(t, "losses", r.m.TakeLosses(), Losses{LostToFilter: 1, LostToShare: 1})
	want(t, "left", r.consume("eu", "eu"), []string{"1", "3", "4", "5"})
}

// A queue that is upgraded must not bring back the messages that it has counted as lost.
func TestKeepingBeginsWithLaterMessages(t *testing.T) {
	r := newRig(t, Settings{})
	r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "eu", Filter: "eu"}))
	r.publish(job("eu", "0"), job("us", "1"))
	r.apply(AppendConfigure(nil, &Settings{KeepsUnmatched: 1}))
	r.apply(AppendConfigure(nil, &Settings{})) // from a node that does not know the level yet
	r.publish(job("us", "2"))
	r.consume("eu", "eu")
	want(t, "us", r.consume("us", "us"), []string{"2"})
}

// After any steps, each message was processed, is counted as lost or is still there, and a replica
// that has restored a snapshot agrees with one that has not.
func TestUnmatchedMessagesUnderRandomSteps(t *testing.T) {
	rng := tier.NewRand(t)
	for range tier.Choose(300, 5000) {
		playUnmatched(t, rng)
		if t.Failed() {
			return
		}
	}
}

func playUnmatched(t *testing.T, rng *rand.Rand) {
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	s := Settings{KeepsUnmatched: 1, DeadLetters: true, MaxDepth: int64(rng.IntN(2) * 12), MaxBytes: int64(rng.IntN(2) * 150)}
	r, follower, applied := newRig(t, s), New(), 0
	processed, stored, lost := map[string]bool{}, uint64(0), uint64(0)
	for range 60 {
		switch group := pick("g", "h", "i"); rng.IntN(12) {
		case 0, 1, 2:
			for _, payload := range r.consume(group, pick("a", "b", "c", "x", "#")) {
				processed[payload] = true
			}
			for _, l := range r.dead {
				processed[string(l.Message.Payload)] = true
				r.d.DeadLetterStored(l.Token)
			}
			r.dead = nil
			r.commit()
		case 3:
			r.apply(AppendSetGroup(nil, &GroupSpec{Name: group, Filter: pick("a", "b", "x")}))
		case 4:
			r.apply(AppendDeleteGroup(nil, group))
		case 5:
			if command := r.planRelocation(uint64(rng.IntN(100))); command != nil {
				want(t, "relocation", r.apply(command).Err, nil)
			}
		case 6:
			r.apply(AppendDropUnmatched(nil, uint64(rng.IntN(20)), false))
		default:
			var batch []Message
			for range 1 + rng.IntN(3) {
				batch = append(batch, job(pick("a", "b", "c", "dddd"), fmt.Sprint(rng.Uint64()>>rng.IntN(24))))
			}
			r.publish(batch...)
			_, stored = r.m.Offsets()
		}
		lost += r.m.TakeLosses()[LostToFilter]
		for ; applied < len(r.log); applied++ {
			follower.Apply(uint64(applied+1), 0, r.log[applied])
		}
		snapshot := r.m.Snapshot(nil)
		want(t, "replicas agree", bytes.Equal(follower.Snapshot(nil), snapshot), true)
		want(t, "restore", follower.Restore(r.m.Applied(), snapshot), nil)
		want(t, "footprint", follower.Footprint().Unmatched, r.m.Footprint().Unmatched)
		want(t, "live bytes", follower.LiveBytes(), r.m.LiveBytes())
	}
	for _, g := range r.m.Groups(nil) {
		r.apply(AppendDeleteGroup(nil, g.Name))
	}
	for _, payload := range r.consume("last", "#") {
		processed[payload] = true
	}
	want(t, "processed or lost", uint64(len(processed))+lost, stored)
	want(t, "left", r.m.Messages(), 0)
}
