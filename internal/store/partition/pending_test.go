package partition

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"testing"
)

func sized(bytes int) Message { return Message{Payload: make([]byte, bytes), QoS: 1} }

// restart replaces the machine with one that is restored from its snapshot.
func (r *rig) restart() {
	r.t.Helper()
	m := New()
	if err := m.Restore(r.m.Applied(), r.m.Snapshot(nil)); err != nil {
		r.t.Fatal(err)
	}
	r.m, r.d = m, NewDispatcher(m, r, r)
}

func (r *rig) settleRange(group string, c settleCause, lo, hi uint64) {
	g, _ := r.m.Group(group)
	r.apply(appendSettleSection(appendSettleHead(nil, r.now, 1), g.ID, c, []offsetRange{{lo, hi}}))
}

func TestSettledMessagesDoNotCountBehindPendingHead(t *testing.T) {
	for _, head := range []string{"delayed", "leased", "retried"} {
		for _, overflow := range []OverflowPolicy{Reject, DropOldest} {
			t.Run(fmt.Sprint(head, overflow), func(t *testing.T) {
				r := newRig(t, Settings{Overflow: overflow, MaxBytes: 2500, MaxDepth: 3, Backoff: 1 << 30})
				r.group("a")
				r.group("b")
				first := text("head")
				if head == "delayed" {
					first.NotBefore = r.now + 1<<30
				}
				// One batch with messages of unequal sizes.
				batch := []Message{first, sized(1000), sized(1000)}
				for i := range 30 {
					if i%10 == 0 {
						r.restart()
						r.join("a", 1, 10)
						r.join("b", 2, 10)
					}
					if res := r.publish(batch...); res.Outcomes != nil {
						t.Fatalf("batch %d: %v at depth %d", i, res.Outcomes, r.m.Depth())
					}
					for _, d := range r.pump() {
						if d.Offset > 0 || d.Member == 2 {
							r.d.Ack(d.Token)
						} else if head == "retried" {
							r.d.Nack(d.Token, r.now)
						}
					}
					r.commit()
					batch = []Message{sized(1000), sized(1000)}
					if start, _ := r.m.Offsets(); start != 0 || r.m.Depth() != 1 || r.m.PendingBytes() > 20 || r.m.TakeLosses() != (Losses{}) {
						t.Fatalf("batch %d: start %d, depth %d, %d bytes pending", i, start, r.m.Depth(), r.m.PendingBytes())
					}
				}
			})
		}
	}
}

func TestSnapshotEncodingIsStable(t *testing.T) {
	data, _ := hex.DecodeString("010000000000c413000000000000000000c0843d00030200020300c0843d0e070200000100da0f01010001610123000100000101010000000000")
	r := newRig(t, Settings{MaxBytes: 2500})
	r.group("a")
	r.publish(sized(10), sized(1000), sized(1000))
	r.settleRange("a", causeSettled, 1, 2)
	const sections = "240001010103" // data has no optional section
	want(t, "written", hex.EncodeToString(r.m.Snapshot(nil)), hex.EncodeToString(data[:len(data)-1])+sections)
	m := New()
	want(t, "restored", m.Restore(5, data), nil)
	want(t, "bytes", [2]uint64{m.Bytes(), m.PendingBytes()}, [2]uint64{2024, 1019})
}

// A log of data format 10 can have setting 12, a limit that includes settled messages. A replay
// must reject and drop the same messages as that version did.
func TestFormat10LimitOfStoredBytes(t *testing.T) {
	for overflow, offsets := range map[OverflowPolicy][2]uint64{Reject: {0, 5}, DropOldest: {11, 11}} {
		r := newRig(t, Settings{})
		r.group("a")
		r.apply(binary.AppendUvarint(append(AppendConfigure(nil, &Settings{MaxBytes: 2000, Overflow: overflow}), 12), 5000))
		r.publish(sized(10))
		for range 10 {
			r.publish(sized(1000))
			_, end := r.m.Offsets()
			r.settleRange("a", causeSettled, 1, end)
			r.restart()
		}
		start, end := r.m.Offsets()
		want(t, "offsets", [2]uint64{start, end}, offsets)
	}
}

func TestLosses(t *testing.T) {
	for name, c := range map[string]struct {
		act  func(*rig)
		want Losses
	}{
		"overflow": {func(r *rig) { r.texts(0, 9) }, Losses{LostToOverflow: 2}},
		"max age": {func(r *rig) {
			r.now += 2000
			r.commit()
		}, Losses{LostToMaxAge: 3}},
		"expiry":        {func(r *rig) { r.settleRange("a", causeExpired, 0, 5) }, Losses{LostToExpiry: 3}},
		"undeliverable": {func(r *rig) { r.settleRange("a", causeDeadLetter, 0, 1) }, Losses{LostUndeliverable: 1}},
		"purge":         {func(r *rig) { r.apply(AppendPurge(nil, 5)) }, Losses{LostToPurge: 3}},
		"seek":          {func(r *rig) { r.apply(AppendSeek(nil, "a", StartPosition{Kind: Latest})) }, Losses{LostToSeek: 3}},
		"redrive":       {func(r *rig) { r.apply(AppendRemove(nil, []uint64{0})) }, Losses{}},
		"deleted group": {func(r *rig) {
			r.group("b")
			r.apply(AppendDeleteGroup(nil, "a"))
		}, Losses{LostToGroupDeletion: 3}},
		"first group starts at the end": {func(r *rig) {
			r.apply(AppendDeleteGroup(nil, "a"))
			r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "b", From: StartPosition{Kind: Latest}}))
		}, Losses{LostToSeek: 5}},
	} {
		r := newRig(t, Settings{Overflow: DropOldest, MaxDepth: 10, MaxAge: 1000})
		r.group("a")
		r.texts(0, 5)
		r.settleRange("a", causeSettled, 1, 3)
		c.act(r)
		want(t, name, r.m.TakeLosses(), c.want)
	}
}

// TestPendingBytesModel applies random commands to two machines, one of which is repeatedly
// restored from its snapshot. They must stay identical. If pending bytes were counted from the
// start, they must also equal the sum of the true sizes.
func TestPendingBytesModel(t *testing.T) {
	for seed := range uint64(120) {
		random := rand.New(rand.NewPCG(seed, 0))
		s, exact := Settings{Overflow: OverflowPolicy(seed / 2 % 2), MaxBytes: 4000}, seed%2 == 0
		r, other := newRig(t, s), New()
		sizes := map[uint64]uint64{}
		pendingFrom := func(start uint64) (sum uint64) {
			for at := start; at < r.m.end; at++ {
				if !r.m.Settled(at) && !r.m.removed.contains(at) {
					sum += sizes[at]
				}
			}
			return sum
		}
		for step := range 200 {
			if err := other.Restore(r.m.Applied(), r.m.Snapshot(nil)); err != nil {
				t.Fatal(seed, step, err)
			}
			applyRandomCommand(r, random, exact, sizes)
			other.Apply(uint64(len(r.log)), 0, r.log[len(r.log)-1])
			lost := r.m.TakeLosses()
			if !bytes.Equal(other.Snapshot(nil), r.m.Snapshot(nil)) || other.PendingBytes() != r.m.PendingBytes() || other.TakeLosses() != lost {
				t.Fatalf("seed %d, step %d: the restored replica differs", seed, step)
			}
			if sum := pendingFrom(r.m.start); exact && sum != r.m.PendingBytes() {
				t.Fatalf("seed %d, step %d: %d bytes pending, want %d", seed, step, r.m.PendingBytes(), sum)
				// Every message is smaller than 210 bytes.
			} else if exact && lost[LostToOverflow] > 0 && sum+210 < 4000 {
				t.Fatalf("seed %d, step %d: dropped more than necessary, %d bytes left", seed, step, sum)
			}
		}
	}
}

// applyRandomCommand applies one command, and records the sizes of the messages that it stores.
func applyRandomCommand(r *rig, random *rand.Rand, exact bool, sizes map[uint64]uint64) {
	group, offset := fmt.Sprint("g", random.IntN(3)), r.m.start+random.Uint64N(r.m.end-r.m.start+1)
	from := StartPosition{Kind: AtOffset, Value: offset}
	switch n := random.IntN(40); {
	case n < 12:
		batch := make([]Message, 1+random.IntN(6))
		for i := range batch {
			batch[i] = sized([]int{3, 4, 100, 100}[random.IntN(4)])
			batch[i].Topic = []byte{"xy"[random.IntN(2)]}
			if n == 0 {
				batch[i].Payload = make([]byte, 110)
			}
		}
		res := r.publish(batch...)
		for i := range batch {
			if o := res.Outcome(i); o.Status == Stored {
				sizes[o.Offset] = uint64(batch[i].Size() + 4)
			}
		}
	case n < 30:
		r.settleRange(group, causeSettled, offset, offset+1+random.Uint64N(12))
	case n < 33:
		r.apply(AppendCreateGroup(nil, &GroupSpec{Name: group, Filter: []string{"", "x"}[random.IntN(2)], From: from, Stream: random.IntN(5) == 0, IsCasual: from.Kind == Latest}))
	case n == 33:
		r.apply(AppendDeleteGroup(nil, group))
	case n == 34:
		r.apply(AppendSeek(nil, group, from))
	case n == 35:
		r.apply(AppendPurge(nil, min(offset, r.m.start+3)))
	case n == 36 || exact:
		r.apply(AppendRemove(nil, []uint64{offset}))
	default:
		r.apply(AppendConfigure(nil, &Settings{Retention: Retention(random.IntN(2)), MaxBytes: []int64{0, 4000, 1 << 30}[random.IntN(3)]}))
	}
}
