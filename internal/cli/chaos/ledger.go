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

// deliveryGuarantee is the guarantee that a Ledger checks for one kind of message.
type deliveryGuarantee int

const (
	// Queue messages are stored once and in order, and delivered at least once.
	stored      deliveryGuarantee = iota
	atLeastOnce                   // QoS 1: at least once, first deliveries in order
	exactlyOnce                   // QoS 2: exactly once, in order
	// A new subscriber receives the latest retained message of each topic.
	newest
	connected         // clean session: in order and without gaps on each connection
	sharedAtLeastOnce // shared subscription, QoS 1: at least once, to any member
	sharedExactlyOnce // shared subscription, QoS 2: exactly once, to one member
	statuses          // presence updates and wills; see presenceLoad
)

// isShared reports whether each message goes to one of the receivers instead of all of them.
func (g deliveryGuarantee) isShared() bool { return g == sharedAtLeastOnce || g == sharedExactlyOnce }

// Ledger records the messages that were sent, acknowledged and delivered. It is safe for concurrent
// use and needs 24 bytes per message.
type Ledger struct {
	name       string // workload name; empty for the queue
	guarantee  deliveryGuarantee
	receivers  int // receivers per message, at most 8
	partitions int // queue partitions or topics; recovery is timed for each
	began      time.Time

	mu         sync.Mutex
	lanes      []*orderedKeyStream // this and the following fields are guarded by mu
	outages    []*Outage           // in order of start time
	counts     MessageCounts
	violations violations
	refusals   map[string]int // rejections by reason, for up to 20 reasons
	degraded   bool           // a fault was injected and the cluster has not recovered yet
	progress   chan struct{}  // if not nil, closed at the next acknowledgement or delivery
	recent     latencies
}

// MessageCounts is a snapshot of a ledger's counters.
type MessageCounts struct {
	Sent         int `json:"sent"`         // distinct messages, not counting retries
	Acknowledged int `json:"acknowledged"` // messages that the broker accepted
	Refused      int `json:"refused"`      // publish attempts that the broker rejected
	Delivered    int `json:"delivered"`    // distinct messages delivered
	Redelivered  int `json:"redelivered"`  // repeated deliveries
	// Ended counts how often subscribers with a clean session lost their connection. A lost
	// connection is not a violation, because it signals to the subscriber that it may have missed
	// messages.
	Ended int `json:"ended"`
}

// orderedKeyStream is a sequence of messages with the same key, called a lane in this package. Each
// message is sent after the previous one was acknowledged, so they must be stored in order.
type orderedKeyStream struct {
	partition       int // -1 until the broker reports it
	messages        []messageRecord
	deliveredPrefix int    // length of the fully delivered prefix of messages
	highest         [8]int // highest message number received, per receiver
}

// messageRecord is the state of one published message. A message is named "LANE/NUMBER", after the
// index of its orderedKeyStream and its position in that stream.
type messageRecord struct {
	offset     uint64
	delivered  time.Duration // time from ledger start until all receivers had it; 0 until then
	placed     bool          // offset is known
	acked      bool
	receivedBy uint8  // bit i is set once receiver i has the message
	via        uint8  // low 8 bits of the publisher's connection number
	ackedAt    uint32 // milliseconds from ledger start to the acknowledgement
}

// describePosition formats the partition and offset of m for an error message. It returns "" if
// they are unknown.
func (s *orderedKeyStream) describePosition(m *messageRecord) string {
	if !m.placed {
		return ""
	}
	return fmt.Sprintf(" in partition %d at offset %d", s.partition, m.offset)
}

// missedBy lists the receivers that did not receive m, for an error message. It returns "" if the
// message needs only one receiver.
func (ledger *Ledger) missedBy(m *messageRecord) (text string) {
	for i := 0; ledger.receivers > 1 && !ledger.guarantee.isShared() && i < ledger.receivers; i++ {
		if m.receivedBy&(1<<i) == 0 {
			text += fmt.Sprintf(" to receiver %d", i)
		}
	}
	return text
}

// Outage records an injected fault and how long each partition was unavailable after it.
type Outage struct {
	Cause string // such as "kill node 2"
	At    time.Time

	// recovery holds the recovery time of each partition. The time starts when the fault is
	// injected (the At field). It ends when the partition first acknowledges a message that was
	// sent after the fault was injected.
	recovery map[int]time.Duration
	over     chan struct{} // closed when all partitions have recovered
}

// Over returns a channel that is closed once every partition has acknowledged a message sent after
// the outage began.
func (o *Outage) Over() <-chan struct{} { return o.over }

// Took returns the duration of the outage. It must be called only after the Over channel is closed.
func (o *Outage) Took() (d time.Duration) {
	for _, took := range o.recovery {
		d = max(d, took)
	}
	return d
}

// NewLedger returns an empty ledger for a queue with the given number of partitions.
func NewLedger(partitions int) *Ledger { return newLedger(stored, partitions, 1) }

func newLedger(owed deliveryGuarantee, partitions, receivers int) *Ledger {
	return &Ledger{guarantee: owed, receivers: receivers, partitions: partitions, began: time.Now(), refusals: map[string]int{}}
}

// Counts returns the current message counts.
func (ledger *Ledger) Counts() MessageCounts {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	return ledger.counts
}

// Outage records that a fault is being injected now.
func (ledger *Ledger) Outage(cause string) *Outage {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	o := &Outage{Cause: cause, At: time.Now(), recovery: map[int]time.Duration{}, over: make(chan struct{})}
	ledger.outages = append(ledger.outages, o)
	ledger.degraded = true
	return o
}

// markRecovered records that no fault is active and the cluster has fully recovered.
func (ledger *Ledger) markRecovered() {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	ledger.degraded = false
}

// latest returns the most recent outage. There must be at least one.
func (ledger *Ledger) latest() *Outage {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	return ledger.outages[len(ledger.outages)-1]
}

// newLane adds an empty ordered message sequence (a lane) and returns its index.
func (ledger *Ledger) newLane() int {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	ledger.lanes = append(ledger.lanes, &orderedKeyStream{partition: -1})
	return len(ledger.lanes) - 1
}

// next appends a message to the lane (message sequence) with the given index, counts it as sent and
// returns its number.
func (ledger *Ledger) next(of int) (number int) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	l := ledger.lanes[of]
	l.messages = append(l.messages, messageRecord{})
	ledger.counts.Sent++
	return len(l.messages) - 1
}

func nameOf(lane, number int) string { return strconv.Itoa(lane) + "/" + strconv.Itoa(number) }

// recordRejection records that the broker rejected a publish.
func (ledger *Ledger) recordRejection(why string) {
	const limit = 20 // maximum number of distinct reasons
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	ledger.counts.Refused++
	if _, ok := ledger.refusals[why]; ok || len(ledger.refusals) < limit {
		ledger.refusals[why]++
	}
}

// recordAck records that the broker acknowledged a message. The sent argument is the time of the
// last send attempt.
func (ledger *Ledger) recordAck(of, number, partition int, offset uint64, sent time.Time) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	l := ledger.lanes[of]
	m := &l.messages[number]
	if !m.acked {
		m.acked, m.ackedAt = true, uint32(time.Since(ledger.began).Milliseconds())
		ledger.counts.Acknowledged++
	}
	ledger.recent.add(time.Since(sent))
	if ledger.guarantee == stored {
		ledger.recordPosition(of, number, partition, offset)
	}
	for _, o := range slices.Backward(ledger.outages) {
		if len(o.recovery) == ledger.partitions {
			break // earlier outages have also ended, or never will
		}
		if _, ok := o.recovery[partition]; !ok && sent.After(o.At) {
			o.recovery[partition] = time.Since(o.At)
			if len(o.recovery) == ledger.partitions {
				close(o.over)
			}
		}
	}
	ledger.notifyProgress()
}

// recordQueueDelivery records that a consumer received a queue message from the given partition and
// offset.
func (ledger *Ledger) recordQueueDelivery(name string, partition int, offset uint64) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	if of, number, ok := ledger.find(name); ok {
		ledger.recordPosition(of, number, partition, offset)
		ledger.checkDelivery(of, number, 0)
	}
}

// recordDelivery records that a receiver received the named message.
func (ledger *Ledger) recordDelivery(name string, receiver int) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	if of, number, ok := ledger.find(name); ok {
		ledger.checkDelivery(of, number, receiver)
	}
}

// find parses the name of a received message, "LANE/NUMBER", into its two numbers. It records a
// violation if no such message was sent. It must be called with mu held.
func (ledger *Ledger) find(name string) (of, number int, ok bool) {
	first, second, _ := strings.Cut(name, "/")
	of, err := strconv.Atoi(first)
	number, err2 := strconv.Atoi(second)
	if err != nil || err2 != nil || of < 0 || of >= len(ledger.lanes) || number < 0 || number >= len(ledger.lanes[of].messages) {
		ledger.violations.record(&ledger.violations.Unsent, "message %q was received but never published", name)
		return 0, 0, false
	}
	return of, number, true
}

// checkDelivery counts a first or repeated delivery and checks it against the ledger's guarantee.
// It must be called with mu held.
func (ledger *Ledger) checkDelivery(of, number, receiver int) {
	l := ledger.lanes[of]
	m, now := &l.messages[number], max(time.Since(ledger.began), 1)
	bit, before := uint8(1)<<receiver, m.receivedBy
	m.receivedBy |= bit
	if before&bit == 0 && (before == 0 || !ledger.guarantee.isShared()) {
		if last := l.highest[receiver]; number < last && (ledger.guarantee == atLeastOnce || ledger.guarantee == exactlyOnce) {
			ledger.violations.record(&ledger.violations.Reordered, "message %s reached receiver %d out of order, after %s, at %.1f s", nameOf(of, number), receiver, nameOf(of, last), now.Seconds())
		}
		l.highest[receiver] = max(l.highest[receiver], number)
		if ledger.guarantee.isShared() || m.receivedBy == 1<<ledger.receivers-1 {
			m.delivered = now
			ledger.counts.Delivered++
			ledger.notifyProgress()
		}
		return
	}
	if ledger.guarantee == newest { // every new subscription receives the retained message again
		return
	}
	ledger.counts.Redelivered++
	switch {
	case ledger.guarantee == sharedExactlyOnce && before&bit == 0:
		ledger.violations.record(&ledger.violations.Duplicated, "message %s was delivered to shared subscription member %d at %.1f s, but another member had received it at %.1f s", nameOf(of, number), receiver, now.Seconds(), m.delivered.Seconds())
	case ledger.guarantee == exactlyOnce || ledger.guarantee == sharedExactlyOnce:
		ledger.violations.record(&ledger.violations.Duplicated, "message %s was delivered to receiver %d again at %.1f s", nameOf(of, number), receiver, now.Seconds())
	case ledger.guarantee == stored && !ledger.explainedByOutage(m.delivered, now):
		ledger.violations.Unexplained++
	}
}

// recordPosition records the partition and offset of a message. A second, different position means
// that the message was stored twice. It must be called with mu held.
func (ledger *Ledger) recordPosition(of, number, partition int, offset uint64) {
	l := ledger.lanes[of]
	m := &l.messages[number]
	if l.partition < 0 {
		l.partition = partition
	}
	if l.partition != partition || m.placed && m.offset != offset {
		ledger.violations.record(&ledger.violations.Duplicated, "message %s was stored twice: in partition %d at offset %d, and in partition %d at offset %d", nameOf(of, number), l.partition, m.offset, partition, offset)
		return
	}
	m.offset, m.placed = offset, true
}

// settleTime is how long a consumer's acknowledgement may take to become durable, because the
// broker persists acknowledgements in periodic batches. A message that was delivered within this
// period before an outage may be redelivered.
const settleTime = 5 * time.Second

// noticeTime is how long nodes may take to detect an outage. Until then, the old leader may deliver
// messages whose acknowledgements never reach the new leader.
const noticeTime = 500 * time.Millisecond

// explainedByOutage reports whether an outage can explain the redelivery of a message. The two
// arguments are the time of the first delivery and the time of the redelivery. Both are measured
// from the creation of the ledger.
func (ledger *Ledger) explainedByOutage(first, again time.Duration) bool {
	return slices.ContainsFunc(ledger.outages, func(o *Outage) bool {
		at := o.At.Sub(ledger.began)
		return first > at-settleTime && at < again && first < at+max(noticeTime, ledger.outageDuration(o))
	})
}

// outageDuration returns how long an outage lasted, or the time elapsed so far if it has not ended.
func (ledger *Ledger) outageDuration(o *Outage) time.Duration {
	if len(o.recovery) < ledger.partitions {
		return time.Since(o.At)
	}
	return o.Took()
}

func (ledger *Ledger) notifyProgress() {
	if ledger.progress != nil {
		close(ledger.progress)
		ledger.progress = nil
	}
}

// WaitUntil blocks until enough(counts) returns true for the ledger's current message counts. It
// returns an error if ctx is done first.
func (ledger *Ledger) WaitUntil(ctx context.Context, enough func(MessageCounts) bool) error {
	for {
		ledger.mu.Lock()
		c := ledger.counts
		if ledger.progress == nil {
			ledger.progress = make(chan struct{})
		}
		progress := ledger.progress
		ledger.mu.Unlock()
		if enough(c) {
			return nil
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return fmt.Errorf("%w: %+v", context.Cause(ctx), c)
		}
	}
}

// violations counts the guarantee violations by kind and keeps some examples.
type violations struct {
	Lost, Duplicated, Reordered, Unsent, Unexplained, SessionsLost int
	examples                                                       []string
}

func (v *violations) record(count *int, format string, args ...any) {
	const limit = 10 // maximum examples per kind
	*count++
	if *count <= limit {
		v.examples = append(v.examples, fmt.Sprintf(format, args...))
	}
}
