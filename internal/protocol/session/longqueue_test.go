package session

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// mapJournal is a Journal that can read its messages back.
type mapJournal struct {
	last   uint64
	stored map[uint64]SnapshotMessage
}

func (j *mapJournal) Keep(o *SnapshotMessage) uint64 {
	j.last++
	kept := *o
	kept.Message, kept.Number = o.Message.Keep(), j.last
	j.stored[j.last] = kept
	return j.last
}
func (j *mapJournal) Assign(uint64, uint16)                {}
func (j *mapJournal) Received(uint64, uint16)              {}
func (j *mapJournal) Drop(number uint64, _ uint16, _ bool) { delete(j.stored, number) }

// longRig is an offline durable session, and the list of what its queue must hold.
type longRig struct {
	*rig
	journal *mapJournal
	queued  []uint64
}

func newLongRig(t *testing.T) *longRig {
	r := &longRig{rig: newRig(t), journal: &mapJournal{stored: map[uint64]SnapshotMessage{}}}
	r.limits.IsMaxQueuedAuto, r.limits.IsMaxQueuedBytesAuto, r.limits.ReadAhead = true, true, new(atomic.Int64)
	r.limits.ReadAhead.Store(4096)
	r.connect(kinds["5.0"](receiveMaximum(1)))
	r.SetJournal(r.journal, new(JournalStorage))
	r.Close(r.now, Lost)
	return r
}

func (r *longRig) add(m *message.Message, o SubOptions) {
	if d := r.Deliver(r.now, m, &o, false); d.Verdict != Queued || d.Evicted != 0 {
		r.Fatalf("message %d: %+v", len(r.queued), d)
	}
	m.Return()
	r.queued = append(r.queued, r.journal.last)
}

func (r *longRig) addReading(device int) {
	m := &message.Message{
		Topic: fmt.Appendf(nil, "meters/%d/power", device), Payload: []byte("12.5"), QoS: 1, Sender: SenderOf(fmt.Sprint(device)),
		Author: fmt.Sprint("user=fleet;client=meter-", device), Stamp: message.StampOf(1, r.now),
	}
	r.add(m, SubOptions{QoS: 1})
}

// receive takes up to n messages as a connected client, and returns their journal numbers.
func (r *longRig) receive(n int) (got []uint64) {
	r.connect(kinds["5.0"](receiveMaximum(1)))
	defer func() { r.Close(r.now, Lost); r.PageOut() }()
	for len(got) < n {
		d, m, ok := r.Next(r.now)
		if ok && m != nil {
			got = append(got, r.DescribeDelivery(d.PacketID).Number)
			if _, err := r.Puback(d.PacketID, mqtt.Success); err != nil {
				r.Fatal(err)
			}
		}
		numbers, _ := r.BeginPageIn()
		if !ok && len(numbers) == 0 {
			break
		}
		read := map[uint64]*message.Message{}
		for _, number := range numbers {
			read[number] = r.journal.stored[number].Message
		}
		r.EndPageIn(read)
	}
	return got
}

func formatQueued(o SnapshotMessage) string {
	m := o.Message
	return fmt.Sprintln(o.Number, o.QoS, o.Retain, o.ID, o.More, string(m.Topic), m.Author, m.Sender, m.QoS, m.Retain, m.Expires, m.Stamp, m.FullSize(), m.Checksum())
}

func (r *longRig) check(step string) {
	r.Helper()
	waiting, bytes := r.Snapshot().Waiting, 0
	if len(waiting) != len(r.queued) || len(r.journal.stored) != len(r.queued) {
		r.Fatalf("%s: %d queued and %d stored, want %d", step, len(waiting), len(r.journal.stored), len(r.queued))
	}
	for i, number := range r.queued {
		stored := r.journal.stored[number]
		if got, want := formatQueued(waiting[i]), formatQueued(stored); got != want {
			r.Fatalf("%s: message %d is\n%swant\n%s", step, i, got, want)
		}
		bytes += stored.Message.Size()
	}
	if n, size := r.Backlog(); n != len(r.queued) || size != bytes || r.Load() != n || n == 0 && r.QueueMemory() != 0 {
		r.Fatalf("%s: backlog of %d messages and %d bytes, want %d and %d", step, n, size, len(r.queued), bytes)
	}
}

// A packed queue behaves like a list under all operations, and loses no field of a message.
func TestLongQueueMatchesList(t *testing.T) {
	for seed := range uint64(6) {
		r, random := newLongRig(t), rand.New(rand.NewPCG(seed, 0))
		remove := func(matches func(*message.Message) bool) {
			r.queued = slices.DeleteFunc(r.queued, func(n uint64) bool { return matches(r.journal.stored[n].Message) })
		}
		for step := range 60 {
			r.now += 5000
			remove(func(m *message.Message) bool { return m.Expired(r.now) })
			if r.out != nil {
				r.scanForExpired(r.now, maxExpiryStep)
			}
			n, kind := random.IntN(len(r.queued)/2+1), random.IntN(8)
			switch kind {
			case 0:
				want(t, "received", r.receive(n), r.queued[:n])
				r.queued = r.queued[n:]
			case 1:
				refused := func(m *message.Message) bool { return m.Sender%16 == uint64(n%16) }
				remove(refused)
				r.DropUnauthorized(func(m *message.Message) bool { return !refused(m) })
			case 2:
				r.queued = r.queued[r.Trim(20*n, DropOldest, drop.SessionShareFull):]
			case 3:
				r.queued = r.queued[:len(r.queued)-r.Trim(20*n, DropNewest, drop.SessionShareFull)]
			default:
				for range random.IntN(600) {
					r.add(randomMessage(random, r.now))
				}
			}
			r.check(fmt.Sprintf("seed %d, step %d of kind %d", seed, step, kind))
		}
	}
}

func randomMessage(random *rand.Rand, now int64) (*message.Message, SubOptions) {
	device := random.IntN(3) * random.IntN(1000)
	m := &message.Message{
		Topic: fmt.Appendf(nil, "a/%d/%s", device, strings.Repeat("a", random.IntN(3))), Payload: fmt.Append(nil, random.Int()),
		QoS: byte(1 + random.IntN(2)), Retain: random.IntN(2) == 0, Sender: uint64(1 + device), Author: strings.Repeat("ab", device%5),
		Stamp: message.StampOf(3, now-random.Int64N(100)),
	}
	o := SubOptions{QoS: 1, ID: uint32(random.IntN(2) * 1000), RetainAsPublished: true}
	switch random.IntN(20) {
	case 0:
		o.More = &RareSubOptions{IDs: []uint32{1, 2}}
	case 1:
		m.Expires = now + 1 + random.Int64N(50_000)
	}
	return m, o
}

// A queued message takes little memory, even if each has another publisher and topic.
func TestLongQueueIsSmall(t *testing.T) {
	const messages = 50_000
	r := newLongRig(t)
	for i := range messages {
		r.addReading(i * 7919 % 100_000)
	}
	if waiting, _ := r.Footprint(); waiting > 36*messages {
		t.Errorf("a message takes %d bytes", waiting/messages)
	}
}

// restoreWithUnloaded replaces the session with one that has left all but its first messages on
// disk.
func (r *longRig) restoreWithUnloaded(loaded int) {
	n := r.SnapshotFront(loaded)
	n.Unloaded = NumberRange{r.queued[loaded], r.journal.last}
	r.Session = new(New(&r.limits, "client"))
	r.Restore(r.now, n)
	r.SetJournal(r.journal, new(JournalStorage))
}

func (r *longRig) loadUpTo(last uint64) {
	p, rest := new(PackedQueue), r.Unloaded()
	for ; rest.First <= last; rest.First++ {
		p.Add(new(r.journal.stored[rest.First]))
	}
	if rest.First > rest.Last {
		rest = NumberRange{}
	}
	r.AddLoaded(p, rest)
}

// No message overtakes those that are still loading, and those are purged and reviewed too.
func TestQueueThatIsStillLoading(t *testing.T) {
	r := newLongRig(t)
	for i := range 1000 {
		r.addReading(i % 4)
	}
	r.restoreWithUnloaded(100)
	for i := range 20 {
		r.addReading(i % 4)
	}
	isNot := func(device int) func(*message.Message) bool {
		return func(m *message.Message) bool { return m.Sender != SenderOf(fmt.Sprint(device)) }
	}
	r.DropUnauthorized(isNot(1))
	r.ReviewQueue(isNot(2))
	expected := slices.DeleteFunc(r.queued, func(number uint64) bool { return number%4 >= 2 })
	want(t, "before the load", r.receive(2000), expected[:50])
	r.loadUpTo(500)
	want(t, "during the load", r.receive(2000), expected[50:250])
	r.loadUpTo(1000)
	want(t, "after the load", r.receive(2000), expected[250:])
	want(t, "left", r.Load()+len(r.journal.stored), 0)
}

// The default limits apply only to a session that is not stored, and an explicit one to all.
func TestAutoLimitsExemptOnlyDurableSessions(t *testing.T) {
	l := Limits{MaxQueued: 5, MaxQueuedBytes: 100, IsMaxQueuedAuto: true}
	want(t, "clean", fmt.Sprint(l.QueueLimits(false)), "5 100")
	want(t, "durable", fmt.Sprint(l.QueueLimits(true)), fmt.Sprint(Unlimited, 100))
}
