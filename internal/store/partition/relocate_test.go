package partition

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// planRelocation returns the command of the next relocation, or nil.
func (r *rig) planRelocation(maxBytes uint64) []byte {
	r.t.Helper()
	plan, ok := r.m.PlanRelocation(maxBytes, false)
	if !ok {
		return nil
	}
	command, err := plan.Command(func(at *LogPosition) ([]byte, error) { return r.Command(at.Index, at.Command) })
	if err != nil {
		r.t.Fatal(err)
	}
	return command
}

// A relocated message keeps its offset, its delivery count, its delay and its place in the order.
func TestRelocationFreesTheLogBehindPendingMessages(t *testing.T) {
	r := newRig(t, Settings{Backoff: 100})
	r.group("g")
	r.join("g", 1, 1000)
	delayed := text("delayed")
	delayed.NotBefore = r.now + 500
	r.publish(delayed)
	r.texts(1, 99)
	for _, d := range r.pump() {
		if d.Offset%50 == 1 {
			r.d.Nack(d.Token, r.now)
		} else {
			r.d.Ack(d.Token)
		}
	}
	r.commit()
	pending := r.m.PendingBytes()
	want(t, "result", r.apply(r.planRelocation(1<<20)), CommandResult{Value: 3})
	want(t, "floor", r.m.Floor(), uint64(len(r.log)))
	want(t, "messages, bytes and drops", []uint64{r.m.Messages(), r.m.Bytes(), r.m.Dropped()}, []uint64{3, pending, 0})

	r.failOver()
	r.join("g", 2, 10)
	r.texts(100, 1)
	r.now += 100
	want(t, "deliveries", payloads(r.pump()), []string{"1>2#2", "51>2#2", "100>2#1"})
	r.now += 400
	got := r.pump()
	want(t, "delayed delivery", payloads(got), []string{"delayed>2#1"})
	want(t, "its offset and time", []int64{int64(got[0].Offset), got[0].Time}, []int64{0, r.now - 500})
}

func TestRelocationIsRejectedAfterASeek(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 3)
	r.d.Ack(r.pump()[1].Token)
	r.commit()
	command := r.planRelocation(1 << 20)
	r.apply(AppendSeek(nil, "g", StartPosition{}))
	want(t, "error", r.apply(command).Err, ErrStale)
	want(t, "deliveries", payloads(r.pump()), []string{"0>1#1", "1>1#1", "2>1#1"})
}

func TestStreamsAreNotRelocated(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog})
	r.texts(0, 3)
	want(t, "command", r.planRelocation(1<<20), nil)
}

// relocationRun applies random commands, and compares the stored messages with the published ones.
type relocationRun struct {
	*rig
	rng       *rand.Rand
	published []string // by offset; see describeStored
	replica   *Machine // was restored from a snapshot, and has applied the later commands
	planned   [][]byte
	floor     uint64
}

func describeStored(m *Message, time int64) string {
	notBefore := m.NotBefore
	if notBefore <= time {
		notBefore = 0
	}
	return fmt.Sprint(string(m.Group), string(m.Payload), m.Key, m.Expires, notBefore, time)
}

func (r *relocationRun) publishSome() {
	s, group := r.m.Settings(), []string{"", "", "", "a"}[r.rng.IntN(4)]
	r.b.Begin(nil, &s, r.now)
	if group != "" {
		r.b.SetGroup(group)
	}
	for range 1 + r.rng.IntN(1+30*r.rng.IntN(2)) {
		m := text(fmt.Sprint(len(r.published), strings.Repeat("x", 20*r.rng.IntN(2))))
		m.Group, m.Key = []byte(group), KeyHash(r.rng.IntN(3))
		m.NotBefore, m.Expires = int64(r.rng.IntN(2))*(r.now+50), int64(r.rng.IntN(2))*(r.now+1000)
		if _, err := r.b.Add(&m); err != nil {
			r.t.Fatal(err)
		}
		r.published = append(r.published, describeStored(&m, r.now))
	}
	r.apply(r.b.Command())
}

func (r *relocationRun) step() {
	start, end := r.m.Offsets()
	some := start + r.rng.Uint64N(end-start+1)
	g, _ := r.m.Group([]string{"a", "b"}[r.rng.IntN(2)])
	switch n := r.rng.IntN(100); {
	case n < 45:
		r.publishSome()
	case n < 75:
		from := max(some, start+uint64(r.rng.IntN(20)/2))
		for _, g := range r.m.Groups(nil)[r.rng.IntN(4)/3:] {
			r.apply(appendSettleSection(appendSettleHead(nil, r.now, 1), g.ID, causeSettled, []offsetRange{{from, from + 1 + r.rng.Uint64N(15)}}))
		}
	case n < 85:
		if command := r.planRelocation(uint64(1) << r.rng.IntN(16)); command != nil {
			r.planned = append(r.planned, command)
		}
	case n < 95 && len(r.planned) > 0:
		before := []uint64{r.m.PendingBytes(), r.m.Pending(), r.m.Depth(), r.m.Dropped()}
		if err := r.apply(r.planned[0]).Err; err != nil && err != ErrStale {
			r.t.Fatal(err)
		}
		r.planned = r.planned[1:]
		want(r.t, "counts after a relocation", []uint64{r.m.PendingBytes(), r.m.Pending(), r.m.Depth(), r.m.Dropped()}, before)
	case n == 95:
		r.apply(AppendRemove(nil, []uint64{some}))
	case n == 96 && r.rng.IntN(3) == 0:
		r.apply(AppendPurge(nil, some))
	case n == 97:
		r.apply(AppendSeek(nil, g.Name, StartPosition{AtTime, uint64(r.now - r.rng.Int64N(300))}))
	case n == 98 && r.rng.IntN(3) == 0:
		c := Checkpoint{Writer: 1, Retains: r.rng.IntN(2) == 0, RetainFrom: some}
		r.apply(c.append(append(EmptySettle(r.now), byte(g.ID))))
	}
	r.now += r.rng.Int64N(3)
}

func (r *relocationRun) checkMessage(offset uint64, at LogPosition) {
	command, err := r.Command(at.Index, at.Command)
	var m Message
	if err != nil || MessageAt(command, at.Message, &m) != nil || describeStored(&m, at.Time) != r.published[offset] {
		r.t.Fatalf("offset %d at %+v is %q, %v; want %q", offset, at, describeStored(&m, at.Time), err, r.published[offset])
	}
}

func (r *relocationRun) check() {
	start, end := r.m.Offsets()
	lowest := r.m.Applied() + 1
	for offset := start; offset < end; offset++ {
		if at, ok := r.m.Locate(offset); ok {
			r.checkMessage(offset, at)
		} else if !r.m.Settled(offset) {
			r.t.Fatalf("the pending offset %d is gone", offset)
		}
	}
	for _, name := range []string{"a", "b"} {
		for offset, at, ok := r.m.LocateAcknowledged(name, 0); ok; offset, at, ok = r.m.LocateAcknowledged(name, offset+1) {
			r.checkMessage(offset, at)
		}
	}
	for c, ok := r.m.head, start < end; ok; ok = r.m.index.next(&c) {
		lowest = min(lowest, c.run.index)
	}
	if floor := r.m.Floor(); floor < r.floor || floor != lowest && r.m.retired.count == 0 {
		r.t.Fatalf("the floor is %d after %d, and the oldest run is at %d", floor, r.floor, lowest)
	}
	r.floor = r.m.Floor()

	for index := r.replica.Applied() + 1; index <= r.m.Applied(); index++ {
		r.replica.Apply(index, 0, r.log[index-1])
	}
	snapshot := r.m.Snapshot(nil)
	if !bytes.Equal(snapshot, r.replica.Snapshot(nil)) || r.replica.Floor() != r.floor || r.replica.PendingBytes() != r.m.PendingBytes() {
		r.t.Fatal("a restored replica has diverged")
	}
	if err := r.replica.Restore(r.m.Applied(), snapshot); err != nil {
		r.t.Fatal(err)
	}
}

func TestRandomRelocationsKeepEveryPendingMessage(t *testing.T) {
	for seed := range tier.Choose[uint64](20, 400) {
		r := &relocationRun{rig: newRig(t, Settings{MaxBytes: []int64{0, 1 << 20}[seed%2]}), rng: rand.New(rand.NewPCG(tier.Seed(t), seed)), replica: New()}
		r.group("a")
		r.group("b")
		for i := range 1500 {
			if r.step(); i%25 == 0 {
				r.check()
			}
		}
		r.apply(AppendPurge(nil, math.MaxUint64))
		r.check()
		if slices.Contains([]bool{r.m.Bytes() > 0, r.m.PendingBytes() > 0, r.m.LiveBytes() > 0}, true) {
			t.Fatalf("an empty partition has %d, %d and %d bytes", r.m.Bytes(), r.m.PendingBytes(), r.m.LiveBytes())
		}
	}
}
