package partition

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"testing"
)

// state returns the start offset, end offset, depth and dropped count.
func (r *rig) state() []uint64 {
	start, end := r.m.Offsets()
	return []uint64{start, end, r.m.Depth(), r.m.Dropped()}
}

func TestWorkIsKeptUntilEveryGroupHasSettledIt(t *testing.T) {
	r := newRig(t, Settings{})
	r.texts(0, 4)
	want(t, "waits without a group", r.state(), []uint64{0, 4, 4, 0})
	r.group("g")
	r.group("h")
	a, b := r.join("g", 1, 10), r.join("h", 2, 10)
	for _, d := range r.pump() {
		if d.Member == 1 || d.Offset == 1 {
			r.d.Ack(d.Token)
		}
	}
	r.commit()
	want(t, "one settled all, the other the second", r.state(), []uint64{0, 4, 3, 0})
	want(t, "the log is needed from", r.m.Floor(), 2)
	r.d.Leave(a)
	r.d.Leave(b)
	r.apply(AppendDeleteGroup(nil, "h"))
	want(t, "only one group is left", r.state(), []uint64{4, 4, 0, 0})
	want(t, "the log is not needed", r.m.Floor(), uint64(len(r.log)+1))
}

// Messages settled out of order do not count toward the depth, so overflow drops only as many old
// messages as the unsettled count exceeds the limit.
func TestOverflowCountsOnlyUnsettledMessages(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 3, Overflow: DropOldest})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 3)
	for _, d := range r.pump() {
		if d.Offset == 2 {
			r.d.Ack(d.Token)
		}
	}
	r.commit()
	r.texts(3, 1)
	want(t, "room for a fourth", r.state(), []uint64{0, 4, 3, 0})
	r.texts(4, 1)
	want(t, "the fifth takes that of the first alone", r.state(), []uint64{1, 5, 3, 1})
}

// refuses reports whether the machine would reject a whole batch of these messages.
func (r *rig) refuses(ms ...Message) bool {
	var b Batch
	b.Begin(nil, &Settings{}, r.now)
	for i := range ms {
		if _, err := b.Add(&ms[i]); err != nil {
			r.t.Fatal(err)
		}
	}
	return r.m.RejectsAll(b.Command())
}

func TestOverflow(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 5})
	r.texts(0, 3)
	res := r.texts(3, 4)
	want(t, "as many as fit", res.Outcomes, []AppendOutcome{{Stored, 3}, {Stored, 4}, {Full, 0}, {Full, 0}})
	r.group("g")
	r.join("g", 1, 2)
	for _, d := range r.pump() {
		r.d.Ack(d.Token)
	}
	r.commit()
	res = r.texts(7, 3)
	want(t, "what was settled makes room", res.Outcomes, []AppendOutcome{{Stored, 5}, {Stored, 6}, {Full, 0}})
	want(t, "full", r.refuses(text("x")), true)
	want(t, "state", r.state(), []uint64{2, 7, 5, 0})

	r = newRig(t, Settings{MaxDepth: 5, Overflow: DropOldest})
	r.texts(0, 3)
	res = r.texts(3, 4)
	want(t, "all stored", []any{res.Value, res.Outcomes == nil}, []any{3, true})
	want(t, "oldest dropped", r.state(), []uint64{2, 7, 5, 2})
	r.texts(7, 8)
	want(t, "a batch larger than the queue", r.state(), []uint64{10, 15, 5, 10})

	r = newRig(t, Settings{MaxBytes: 100})
	m := Message{Payload: make([]byte, 40)}
	res = r.publish(m, m, m)
	want(t, "bytes", res.Outcomes, []AppendOutcome{{Stored, 0}, {Stored, 1}, {Full, 0}})
	want(t, "room for a short one", []bool{r.refuses(m), r.refuses(text("x")), r.refuses(m, text("x"))}, []bool{true, false, false})

	var b Batch
	b.Begin(nil, &Settings{MaxMessageSize: 40}, 1)
	_, err := b.Add(&m)
	m.Topic = []byte("t")
	_, err2 := b.Add(&m)
	want(t, "message size", []any{err, errors.Is(err2, ErrTooLarge), b.Len()}, []any{nil, true, 1})
}

func TestLogRetention(t *testing.T) {
	r := newRig(t, Settings{Retention: RetainLog, MaxDepth: 6, MaxAge: 100})
	r.group("g")
	r.texts(0, 4)
	r.join("g", 1, 10)
	for _, d := range r.pump() {
		r.d.Ack(d.Token)
	}
	r.commit()
	want(t, "settled and kept", r.state(), []uint64{0, 4, 4, 0})
	r.now += 60
	r.texts(4, 4)
	want(t, "by count", r.state(), []uint64{2, 8, 6, 2})
	due, ok := r.d.NextDue()
	want(t, "due", []any{due - r.now, ok}, []any{41, true})
	r.now += 40
	r.commit()
	want(t, "not yet too old", r.state(), []uint64{2, 8, 6, 2})
	r.now++
	r.commit()
	want(t, "by age, without a publish", r.state(), []uint64{4, 8, 4, 4})

	r = newRig(t, Settings{Retention: RetainLog, MaxBytes: 1000})
	for range 100 {
		r.publish(Message{Payload: make([]byte, 96)})
	}
	want(t, "by bytes", r.state(), []uint64{90, 100, 10, 90})
	r.publish(Message{Payload: make([]byte, 2000)})
	want(t, "the newest stays", r.state(), []uint64{100, 101, 1, 100})
}

func TestDedup(t *testing.T) {
	r := newRig(t, Settings{DedupWindow: 100, DedupLimit: 3})
	id := func(s string) Message { return Message{Dedup: DedupOf([]byte(s))} }
	res := r.publish(id("a"), text("0"), id("b"), id("a"))
	want(t, "within a batch", res.Outcomes, []AppendOutcome{{Stored, 0}, {Stored, 1}, {Stored, 2}, {Duplicate, 0}})
	r.now += 99
	want(t, "within the window", r.publish(id("b"), id("c")).Outcomes, []AppendOutcome{{Duplicate, 2}, {Stored, 3}})
	want(t, "no room to remember", r.publish(id("d"), text("1")).Outcomes, []AppendOutcome{{Full, 0}, {Stored, 4}})
	r.apply(AppendPurge(nil, math.MaxUint64))
	want(t, "dropped, and known", r.publish(id("b")).Outcomes, []AppendOutcome{{Duplicate, 2}})
	r.now++
	res = r.publish(id("b"))
	want(t, "after the window", []any{res.Outcomes == nil, res.Value}, []any{true, 5})
	want(t, "a window of its own", r.publish(id("c")).Outcomes, []AppendOutcome{{Duplicate, 3}})
	r.apply(AppendConfigure(nil, &Settings{}))
	res = r.publish(id("c"))
	want(t, "turned off", []any{res.Outcomes == nil, res.Value}, []any{true, 6})
}

// A message with an origin is stored only once, regardless of the deduplication window, until its
// sender raises the lane's floor.
func TestOriginDeduplicatesRetries(t *testing.T) {
	r := newRig(t, Settings{MaxDepth: 4, DedupWindow: 10})
	from := func(lane uint32, seq, floor uint64) Message {
		return Message{Payload: []byte("x"), Origin: DedupOrigin{lane, seq, floor}}
	}
	res := r.publish(text("0"), from(1, 7, 7), from(1, 9, 7), from(2, 7, 1))
	want(t, "stored", []any{res.Err, res.Outcomes == nil, res.Value}, []any{nil, true, 0})
	want(t, "again, and one that was on its way", r.publish(from(1, 9, 7), from(1, 8, 7)).Outcomes, []AppendOutcome{{Duplicate, 2}, {Full, 0}})
	r.now += 1 << 40
	r.apply(AppendPurge(nil, math.MaxUint64))
	want(t, "long after, and gone", r.publish(from(1, 7, 7), from(2, 7, 7)).Outcomes, []AppendOutcome{{Duplicate, 1}, {Duplicate, 3}})
	res = r.publish(from(1, 8, 7))
	want(t, "what was refused is stored when it comes again", res.Outcome(0), AppendOutcome{Stored, 4})
	s := r.m.Snapshot(nil)
	m := New()
	want(t, "restored", m.Restore(9, s), nil)
	if !bytes.Equal(m.Snapshot(nil), s) {
		t.Error("the restored machine is another")
	}
	r.m = m
	want(t, "known after a restart", r.publish(from(1, 8, 8)).Outcomes, []AppendOutcome{{Duplicate, 4}})
	r.publish(from(1, 10, 10))
	want(t, "what does not come again is forgotten", m.origins, dedupOriginTable{1: {{10, 5}}, 2: {{7, 3}}})
	id := Message{Dedup: DedupOf([]byte("a"))}
	r.publish(id)
	id.Origin = DedupOrigin{3, 1, 1}
	want(t, "a repeat of another", r.publish(id).Outcomes, []AppendOutcome{{Duplicate, 6}})
	r.now += 1 << 40
	want(t, "is one when it comes again", r.publish(id).Outcomes, []AppendOutcome{{Duplicate, 6}})
	want(t, "partitions", []bool{r.key(from(1, 2, 1)) != r.key(from(1, 3, 1)), r.key(from(1, 2, 1)) == r.key(from(1, 2, 2)), r.key(text("")) == 0},
		[]bool{true, true, true})
}

// A stalled sender delivers message 7 after its successor has completed 7 and 8.
func TestFencedOriginBelowFloorIsDuplicate(t *testing.T) {
	r := newRig(t, Settings{})
	send := func(seq, floor uint64) AppendStatus {
		var b Batch
		b.Begin(nil, &Settings{}, r.now)
		b.FenceOrigins()
		b.Add(&Message{Payload: []byte("x"), Origin: DedupOrigin{1, seq, floor}})
		result := r.apply(b.Command())
		return result.Outcome(0).Status
	}
	want(t, "first copies", []any{send(7, 7), send(8, 8), send(10, 9)}, []any{Stored, Stored, Stored})
	restored := New()
	want(t, "restore", restored.Restore(3, r.m.Snapshot(nil)), nil)
	r.m = restored
	want(t, "late copy", send(7, 7), Duplicate)
	want(t, "late first copy", send(9, 9), Stored)
}

// Stored logs contain this encoding.
func TestFencedBatchFormat(t *testing.T) {
	var b Batch
	b.Begin(nil, &Settings{}, 1)
	b.FenceOrigins()
	b.Add(&Message{Payload: []byte("x"), Origin: DedupOrigin{1, 8, 7}})
	want(t, "batch", fmt.Sprintf("%x", b.Command()), "0101120001000000010000000000000000030000780100010801")
}

func (r *rig) key(m Message) KeyHash { return m.PartitionKey() }

func TestStartPoints(t *testing.T) {
	r := newRig(t, Settings{})
	for range 5 {
		r.texts(0, 2)
		r.now += 10
	}
	r.apply(AppendPurge(nil, 3))
	at := func(f StartPosition) uint64 { return r.m.Resolve(f) }
	first := uint64(r.now - 50)
	got := []uint64{
		at(StartPosition{}), at(StartPosition{Kind: Latest}), at(StartPosition{AtOffset, 1}), at(StartPosition{AtOffset, 7}), at(StartPosition{AtOffset, 99}),
		at(StartPosition{AtTime, 0}), at(StartPosition{AtTime, first + 10}), at(StartPosition{AtTime, first + 11}), at(StartPosition{AtTime, first + 99}),
	}
	want(t, "start points", got, []uint64{3, 10, 3, 7, 10, 3, 3, 4, 10})
}

func TestGroupLimit(t *testing.T) {
	r := newRig(t, Settings{MaxGroups: 2})
	r.group("a")
	r.group("b")
	want(t, "a third", r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "c"})).Err, ErrTooManyGroups)
	want(t, "one that is there", r.group("a"), 1)
	want(t, "no name", r.apply(AppendCreateGroup(nil, &GroupSpec{})).Err, ErrMalformed)
	want(t, "a stream of that name", r.apply(AppendCreateGroup(nil, &GroupSpec{Name: "a", Stream: true})).Err, ErrFilter)
	want(t, "nobody", []error{r.apply(AppendDeleteGroup(nil, "x")).Err, r.apply(AppendSeek(nil, "x", StartPosition{})).Err}, []error{ErrNoGroup, ErrNoGroup})
}

// A settle command is ignored if it predates a seek or the re-creation of its group.
func TestStaleSettleCommandsAreIgnored(t *testing.T) {
	for _, change := range [][]byte{AppendSeek(nil, "g", StartPosition{}), AppendDeleteGroup(nil, "g")} {
		r := newRig(t, Settings{Retention: RetainLog})
		r.group("g")
		r.join("g", 1, 10)
		r.texts(0, 3)
		r.d.Ack(r.pump()[0].Token)
		c, _ := r.d.Proposal(nil, r.now)
		r.apply(change)
		r.group("g")
		want(t, "settled", r.apply(c), CommandResult{})
		info, _ := r.m.Group("g")
		want(t, "unsettled", info.Unsettled, 3)
	}
}

func TestSettingsAreChecked(t *testing.T) {
	for _, s := range []Settings{
		{MaxAge: -1}, {MaxDepth: 1 << 61}, {Retention: 2}, {Overflow: 2}, {Dispatch: Random + 1}, {Retention: RetainLog, Overflow: DropOldest},
		{Backoff: 2, BackoffMax: 1},
	} {
		if s.Check() == nil {
			t.Errorf("%+v is good", s)
		}
		refusal := ErrMalformed
		if s.Retention > RetainLog || s.Overflow > DropOldest || s.Dispatch > KeyOrdered {
			refusal = ErrUnknown // a newer version may define the value
		}
		want(t, "configure", New().Apply(1, 0, AppendConfigure(nil, &s)).Err, refusal)
	}
	want(t, "good ones", (&Settings{MaxDepth: 1 << 60, Backoff: 2, BackoffMax: 2, Overflow: DropOldest}).Check(), nil)
}

// Settings stored by earlier versions must stay readable. A new setting must be numeric and come
// last in Settings.numbers.
func TestSettingsEncodingIsStable(t *testing.T) {
	all := Settings{
		Retention: RetainWork, Overflow: DropOldest, Dispatch: KeyOrdered, MaxAge: 1, MaxBytes: 2, MaxDepth: 3, MaxMessageSize: 4,
		Lease: 5, MaxDeliveries: 6, Backoff: 7, BackoffMax: 8, DeadLetters: true, DedupWindow: 9, DedupLimit: 10, MaxGroups: 11, Paused: true,
	}
	stored := []byte{1, 7, 0, 1, 1, 3, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}
	want(t, "written", AppendConfigure(nil, &all), stored)
	m := New()
	want(t, "configure", m.Apply(1, 0, stored), CommandResult{})
	want(t, "read", m.Settings(), all)
}

// A replica preserves settings that only a newer version defines.
func TestUnknownSettingsArePreserved(t *testing.T) {
	s := Settings{MaxDepth: 5}
	newer := append(AppendConfigure(nil, &s), 100, 7, 101, 8)
	m, restored := New(), New()
	want(t, "configure", m.Apply(1, 0, newer), CommandResult{})
	want(t, "known", m.Settings().MaxDepth, 5)
	want(t, "restore", restored.Restore(1, m.Snapshot(nil)), nil)
	got := restored.Settings()
	want(t, "kept", AppendConfigure(nil, &got), newer)
	for _, bad := range [][]byte{{100}, {100, 0}, {100, 7, 100, 7}, {101, 7, 100, 7}, {2, 7}} {
		want(t, "malformed", New().Apply(1, 0, append(AppendConfigure(nil, &s), bad...)).Err, ErrMalformed)
	}
}

// Two replicas produce identical snapshots even if one was restored along the way, and the restored
// replica keeps working.
func TestSnapshotOfALongBacklog(t *testing.T) {
	r := newRig(t, Settings{DedupWindow: 1 << 40})
	r.group("g")
	r.join("g", 1, 10_000)
	for i := range 3000 {
		r.now++
		m := text(fmt.Sprint(i))
		m.Dedup = DedupOf(m.Payload)
		r.publish(m, text("beside"))
	}
	for i, d := range r.pump() {
		if i%7 != 0 && (i < 1000 || i > 4000) {
			r.d.Ack(d.Token)
		}
	}
	r.commit()
	s := r.m.Snapshot(nil)
	m := New()
	if err := m.Restore(uint64(len(r.log)), s); err != nil {
		t.Fatal(err)
	}
	c := AppendPurge(nil, 2000)
	want(t, "purge", m.Apply(uint64(len(r.log))+1, 0, c), r.apply(c))
	want(t, "floor", m.Floor(), r.m.Floor())
	want(t, "bytes", m.Bytes(), r.m.Bytes())
	if a, b := m.Snapshot(nil), r.m.Snapshot(nil); !bytes.Equal(a, b) {
		t.Error("the restored machine has become another")
	}
	want(t, "refused", m.Restore(9, []byte{snapshotVersion}), ErrSnapshot)
	want(t, "newer", m.Restore(9, []byte{0xff}), ErrNewerSnapshot)
	if !bytes.Equal(m.Snapshot(nil), r.m.Snapshot(nil)) {
		t.Error("a snapshot that was refused left a trace")
	}
	want(t, "the empty state", m.Restore(0, nil), nil)
	want(t, "empty", m.Snapshot(nil), New().Snapshot(nil))
}

// Once the internal tables have grown, there are no allocations per message and few per batch.
func TestSteadyStateAllocatesNothing(t *testing.T) {
	for _, dispatch := range []DispatchMode{Shared, KeyOrdered} {
		y := newYard(t, 1, 64, Settings{Lease: 1000, MaxDepth: 1 << 20, Dispatch: dispatch}, 3, true)
		l := y.parts[0]
		turn := func() {
			l.apply(y.batch)
			if n := l.dequeue(); n != 3*64 {
				t.Fatalf("settled %d", n)
			}
		}
		for range 2000 {
			turn()
		}
		if n := testing.AllocsPerRun(500, turn); n > 1 {
			t.Errorf("dispatch %d: %v allocations per batch", dispatch, n)
		}
	}
}

func TestKeys(t *testing.T) {
	want(t, "no key", []any{KeyOf(nil), DedupOf(nil)}, []any{KeyHash(0), DedupID{}})
	// These hashes are stored in the logs of existing queues, so they must not change.
	want(t, "hash", KeyOf([]byte("customer-7")), KeyHash(11451578943781138446))
	per := make([]int, 10)
	for i := range 10_000 {
		per[KeyOf(fmt.Append(nil, i)).Partition(10)]++
	}
	for p, n := range per {
		if n < 800 || n > 1200 {
			t.Errorf("partition %d gets %d of 10,000 keys", p, n)
		}
	}
}

func TestRemoveKeepsOriginsWithTheirMessages(t *testing.T) {
	build := func(numbers ...byte) (b Batch) {
		b.Begin(nil, &Settings{}, 1)
		for _, n := range numbers {
			b.Add(&Message{Payload: []byte{n}, Origin: DedupOrigin{Seq: uint64(n)}})
		}
		return b
	}
	got, want := build(1, 2, 3, 4), build(2, 4)
	if got.Remove([]int{0, 2}); string(got.Command()) != string(want.Command()) {
		t.Errorf("got %x, want %x", got.b, want.b)
	}
}

// Without returns the same bytes as a batch built from the remaining messages.
func TestWithout(t *testing.T) {
	batch := func(payloads ...string) []byte {
		var b Batch
		b.Begin(nil, &Settings{}, 5)
		for _, p := range payloads {
			if _, err := b.Add(&Message{Payload: []byte(p)}); err != nil {
				t.Fatal(err)
			}
		}
		return b.Command()
	}
	whole := batch("a", "bb", "ccc", "dddd")
	if got, want := Without(whole, []int{0, 2}), batch("bb", "dddd"); string(got) != string(want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := Without(whole, []int{0, 1, 2, 3}); got != nil {
		t.Errorf("%q is left of nothing", got)
	}
}
