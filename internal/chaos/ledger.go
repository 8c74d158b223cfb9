package chaos

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// deliveryGuarantee is what a broker owes to those who are to get messages.
type deliveryGuarantee int

const (
	stored    deliveryGuarantee = iota // of a queue: once, in order, and delivered once at least
	atLeast                            // delivered once at least, and in order at first: of QoS 1
	exactly                            // delivered once, in order: of QoS 2
	newest                             // whoever asks gets the last one: of retained messages
	connected                          // to who is connected, in order: see subscriberConnection
	anyone                             // delivered to one of a group at least: of QoS 1
	oneAlone                           // and to no other, nor twice: of QoS 2
	statuses                           // see presenceLoad
)

// toOne tells whether one of the receivers is to get a message, and not all.
func (p deliveryGuarantee) toOne() bool { return p == anyone || p == oneAlone }

// Ledger records what publishers and receivers saw. Its methods may be called by any goroutine. It
// takes 24 bytes per message.
type Ledger struct {
	name       string // of this kind of messages; "": a queue
	owed       deliveryGuarantee
	receivers  int // that each message is for, 8 at most
	partitions int // or whatever else takes messages by itself
	began      time.Time

	mu       sync.Mutex
	lanes    []*orderedKeyStream // guarded by mu, as what follows
	outages  []*Outage           // in the order in which they began
	counts   MessageCounts
	wrong    violations
	refusals map[string]int // by reason, some of them
	troubled bool           // something was done to the cluster, and it has not been whole since
	told     chan struct{}  // nil, or closed when the next message is acknowledged or delivered
	recent   latencies
}

// MessageCounts are numbers of messages, at one moment.
type MessageCounts struct {
	Sent         int `json:"sent"`         // once each, however often it took
	Acknowledged int `json:"acknowledged"` // and so stored, as the broker says
	Refused      int `json:"refused"`      // answers that said no; the message was sent again
	Delivered    int `json:"delivered"`    // once each
	Redelivered  int `json:"redelivered"`  // deliveries of what had come before
	// connections of subscribers without a durable session that ended, and told them so that they
	// may have missed something
	Ended int `json:"ended"`
}

// orderedKeyStream is a row of messages with one key, of which each is sent when the one before it
// was acknowledged: so they are stored in their order.
type orderedKeyStream struct {
	partition int // -1: no answer has said it yet
	messages  []messageRecord
	whole     int    // so many of the first were delivered
	highest   [8]int // number of the last message that a receiver got for the first time
}

// messageRecord is one of a lane, whose name is "LANE/NUMBER".
type messageRecord struct {
	offset    uint64
	delivered time.Duration // since the beginning, at first; 0: not yet to all receivers
	placed    bool          // offset is known
	acked     bool
	got       uint8  // a bit for each receiver
	via       uint8  // the last bits of the number of its publisher's connection
	after     uint32 // milliseconds from the beginning to the acknowledgement
}

// where says where a message is stored, if that is known.
func (l *orderedKeyStream) where(m *messageRecord) string {
	if !m.placed {
		return ""
	}
	return fmt.Sprintf(" in partition %d at %d", l.partition, m.offset)
}

// missedBy says which of several receivers did not get a message.
func (r *Ledger) missedBy(m *messageRecord) (text string) {
	for i := 0; r.receivers > 1 && !r.owed.toOne() && i < r.receivers; i++ {
		if m.got&(1<<i) == 0 {
			text += fmt.Sprintf(" to receiver %d", i)
		}
	}
	return text
}

// Outage is something that was done to a cluster, and how long each partition took no messages
// after it.
type Outage struct {
	Cause string // such as "kill node 2"
	At    time.Time

	// by partition, from At to the acknowledgement of a message that was sent after it
	back map[int]time.Duration
	over chan struct{} // closed when all partitions are back
}

// Over is closed when each partition has taken a message that was sent after the outage began.
func (o *Outage) Over() <-chan struct{} { return o.over }

// Took is how long the outage was, after Over.
func (o *Outage) Took() (d time.Duration) {
	for _, took := range o.back {
		d = max(d, took)
	}
	return d
}

// NewLedger makes an empty one, for a queue of so many partitions.
func NewLedger(partitions int) *Ledger { return newLedger(stored, partitions, 1) }

func newLedger(owed deliveryGuarantee, partitions, receivers int) *Ledger {
	return &Ledger{owed: owed, receivers: receivers, partitions: partitions, began: time.Now(), refusals: map[string]int{}}
}

// Counts gives those of now.
func (r *Ledger) Counts() MessageCounts {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts
}

// Outage notes that something is done to the cluster now.
func (r *Ledger) Outage(cause string) *Outage {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &Outage{Cause: cause, At: time.Now(), back: map[int]time.Duration{}, over: make(chan struct{})}
	r.outages = append(r.outages, o)
	r.troubled = true
	return o
}

// quiet notes that nothing is being done to the cluster, and that it is whole.
func (r *Ledger) quiet() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.troubled = false
}

// latest is the last outage.
func (r *Ledger) latest() *Outage {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.outages[len(r.outages)-1]
}

// newLane gives the number of a new one.
func (r *Ledger) newLane() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lanes = append(r.lanes, &orderedKeyStream{partition: -1})
	return len(r.lanes) - 1
}

// next gives the name of a lane's next message, which is to be sent.
func (r *Ledger) next(of int) (number int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.lanes[of]
	l.messages = append(l.messages, messageRecord{})
	r.counts.Sent++
	return len(l.messages) - 1
}

func nameOf(lane, number int) string { return strconv.Itoa(lane) + "/" + strconv.Itoa(number) }

// refused notes an answer that said no.
func (r *Ledger) refused(why string) {
	const most = 20 // reasons
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.Refused++
	if _, ok := r.refusals[why]; ok || len(r.refusals) < most {
		r.refusals[why]++
	}
}

// acknowledged notes that a message is stored, as the broker says, and when it was sent last.
func (r *Ledger) acknowledged(of, number, partition int, offset uint64, sent time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.lanes[of]
	m := &l.messages[number]
	if !m.acked {
		m.acked, m.after = true, uint32(time.Since(r.began).Milliseconds())
		r.counts.Acknowledged++
	}
	r.recent.add(time.Since(sent))
	if r.owed == stored {
		r.place(of, number, partition, offset)
	}
	for _, o := range slices.Backward(r.outages) {
		if len(o.back) == r.partitions {
			break // those before it are over too, or never will be
		}
		if _, ok := o.back[partition]; !ok && sent.After(o.At) {
			if o.back[partition] = time.Since(o.At); len(o.back) == r.partitions {
				close(o.over)
			}
		}
	}
	r.tell()
}

// delivered notes that a consumer got a message of a queue, and where it is stored.
func (r *Ledger) delivered(name string, partition int, offset uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if of, number, ok := r.find(name); ok {
		r.place(of, number, partition, offset)
		r.take(of, number, 0)
	}
}

// received notes that one of the receivers got a message.
func (r *Ledger) received(name string, receiver int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if of, number, ok := r.find(name); ok {
		r.take(of, number, receiver)
	}
}

// find reads the name of a message that came.
func (r *Ledger) find(name string) (of, number int, ok bool) {
	first, second, _ := strings.Cut(name, "/")
	of, err := strconv.Atoi(first)
	number, err2 := strconv.Atoi(second)
	if err != nil || err2 != nil || of < 0 || of >= len(r.lanes) || number < 0 || number >= len(r.lanes[of].messages) {
		r.wrong.note(&r.wrong.Unsent, "%q came, which nobody sent", name)
		return 0, 0, false
	}
	return of, number, true
}

// take counts a message that a receiver got: for the first time, or again.
func (r *Ledger) take(of, number, receiver int) {
	l := r.lanes[of]
	m, now := &l.messages[number], max(time.Since(r.began), 1)
	bit, before := uint8(1)<<receiver, m.got
	m.got |= bit
	if before&bit == 0 && (before == 0 || !r.owed.toOne()) {
		if last := l.highest[receiver]; number < last && (r.owed == atLeast || r.owed == exactly) {
			r.wrong.note(&r.wrong.Reordered, "message %s came to receiver %d after the later %s, at %.1f s", nameOf(of, number), receiver, nameOf(of, last), now.Seconds())
		}
		l.highest[receiver] = max(l.highest[receiver], number)
		if r.owed.toOne() || m.got == 1<<r.receivers-1 {
			m.delivered = now
			r.counts.Delivered++
			r.tell()
		}
		return
	}
	if r.owed == newest { // who asks again gets it again
		return
	}
	switch r.counts.Redelivered++; {
	case r.owed == oneAlone && before&bit == 0:
		r.wrong.note(&r.wrong.Doubled, "message %s came to member %d at %.1f s, and another one had it at %.1f s", nameOf(of, number), receiver, now.Seconds(), m.delivered.Seconds())
	case r.owed == exactly || r.owed == oneAlone:
		r.wrong.note(&r.wrong.Doubled, "message %s came to receiver %d again, at %.1f s", nameOf(of, number), receiver, now.Seconds())
	case r.owed == stored && !r.excused(m.delivered, now):
		r.wrong.Unexplained++
	}
}

// place notes where a message is. Two places are one too many.
func (r *Ledger) place(of, number, partition int, offset uint64) {
	l := r.lanes[of]
	m := &l.messages[number]
	if l.partition < 0 {
		l.partition = partition
	}
	if l.partition != partition || m.placed && m.offset != offset {
		r.wrong.note(&r.wrong.Doubled, "message %s is stored in partition %d at %d, and in partition %d at %d", nameOf(of, number), l.partition, m.offset, partition, offset)
		return
	}
	m.offset, m.placed = offset, true
}

// settleTime is how long before an outage a message may have been settled that comes again after
// it: what consumers settle is written together now and then.
const settleTime = 5 * time.Second

// noticeTime is how long nodes may take to notice an outage: until then the leader of before may
// hand out messages that the next one does not know to be settled.
const noticeTime = 500 * time.Millisecond

// excused tells whether something was done to the cluster that explains a second delivery.
func (r *Ledger) excused(first, again time.Duration) bool {
	return slices.ContainsFunc(r.outages, func(o *Outage) bool {
		at := o.At.Sub(r.began)
		return first > at-settleTime && at < again && first < at+max(noticeTime, r.longest(o))
	})
}

// longest is how long an outage took, or has taken so far.
func (r *Ledger) longest(o *Outage) time.Duration {
	if len(o.back) < r.partitions {
		return time.Since(o.At)
	}
	return o.Took()
}

func (r *Ledger) tell() {
	if r.told != nil {
		close(r.told)
		r.told = nil
	}
}

// Until waits until the counts are as they should be.
func (r *Ledger) Until(ctx context.Context, enough func(MessageCounts) bool) error {
	for {
		r.mu.Lock()
		c := r.counts
		if r.told == nil {
			r.told = make(chan struct{})
		}
		told := r.told
		r.mu.Unlock()
		if enough(c) {
			return nil
		}
		select {
		case <-told:
		case <-ctx.Done():
			return fmt.Errorf("%w: %+v", context.Cause(ctx), c)
		}
	}
}

// violations are what must not be.
type violations struct {
	Lost, Doubled, Reordered, Unsent, Unexplained, Forgotten int
	examples                                                 []string
}

func (w *violations) note(count *int, format string, args ...any) {
	const most = 10 // of each kind
	if *count++; *count <= most {
		w.examples = append(w.examples, fmt.Sprintf(format, args...))
	}
}
