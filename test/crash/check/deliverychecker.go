package check

import "sync"

// DeliverySettings holds the queue settings that deliveries are checked against.
type DeliverySettings struct {
	// MaxDeliveries is the maximum number of deliveries of a message to a group under one leader; 0
	// means no limit.
	MaxDeliveries int
	// KeyOrdered requires that a group has at most one message per key in flight, and receives the
	// messages of a key in offset order.
	KeyOrdered bool
}

// DeliveryOutcome describes how a delivery ended.
type DeliveryOutcome uint8

// DeliveryOutcome values.
const (
	Settled    DeliveryOutcome = iota // acknowledged; must not be redelivered
	Nacked                            // rejected temporarily; may be redelivered
	Rejected                          // rejected permanently
	LeaseEnded                        // not acknowledged before the lease expired
	// Disconnected means that the consumer disconnected cleanly or had not started on the message.
	// The delivery does not count.
	Disconnected
	Lost // the consumer lost its connection while processing the message
)

// DeliveryChecker checks the deliveries that consumers receive. It is safe for concurrent use. The
// events of a message are checked in the order in which they are recorded.
type DeliveryChecker struct {
	rules DeliverySettings
	mu    struct {
		sync.Mutex
		violations
		published map[uint64]publishedMessage
		groups    map[string]*groupDeliveries
		from      map[int]uint64 // first retained offset, by partition
		term      map[int]int    // number of failovers, by partition
	}
}

type publishedMessage struct {
	at  MessagePosition
	key string
}

type groupDeliveries struct {
	got map[uint64]*messageDeliveries
	key map[partitionKey]*keyDeliveryState
}

type partitionKey struct {
	key       string
	partition int
}

// keyDeliveryState tracks the last delivered message of a key and the highest offset delivered for
// it.
type keyDeliveryState struct {
	out     uint64
	some    bool
	highest uint64
	begun   bool
}

type messageDeliveries struct {
	term    int // term of the leader that made the last delivery
	count   int // number of deliveries in that term
	out     bool
	settled bool
	final   bool // the settlement is committed
	dead    bool // dead-lettered in the current term
	stored  bool // the dead letter is stored
	last    DeliveryOutcome
	// If a message's first crash or timeout ends its last attempt, that attempt may be repeated
	// once, because another message of the consumer may have been the cause.
	isSuspect, mayRepeat bool
}

// NewDeliveries returns a DeliveryChecker that expects each of the given groups to receive every
// message.
func NewDeliveries(r DeliverySettings, groups ...string) *DeliveryChecker {
	d := &DeliveryChecker{rules: r}
	d.mu.published, d.mu.groups = map[uint64]publishedMessage{}, map[string]*groupDeliveries{}
	d.mu.from, d.mu.term = map[int]uint64{}, map[int]int{}
	for _, g := range groups {
		d.mu.groups[g] = &groupDeliveries{got: map[uint64]*messageDeliveries{}, key: map[partitionKey]*keyDeliveryState{}}
	}
	return d
}

// Published records that the broker acknowledged a message to its producer, with the given
// position. key is "" if the message has no key.
//
// Delivering a message for which Published was not called is not a violation, because the broker
// may have stored the message without the producer learning the outcome. Messages that were never
// sent are detected by LogChecker.
func (d *DeliveryChecker) Published(id uint64, at MessagePosition, key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.published[id] = publishedMessage{at, key}
}

// Delivered records that a consumer in group received a message. count is the delivery count that
// came with the message, or 0 if there was none. Pass an empty key for a delayed message, because
// it is exempt from key ordering.
func (d *DeliveryChecker) Delivered(group string, id uint64, at MessagePosition, key string, count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	a := d.mu.groups[group]
	if a == nil {
		d.mu.add("unexpected group %q received message %d", group, id)
		return
	}
	if p, ok := d.mu.published[id]; ok && p.at.differs(at) {
		d.mu.add("group %s received message %d from %v, but it was acknowledged at %v", group, id, at, p.at)
	}
	r, term := a.got[id], d.mu.term[at.Partition]
	fresh := r == nil
	if fresh {
		r = &messageDeliveries{term: term}
		a.got[id] = r
	} else {
		d.checkRedelivery(group, id, r, term, count)
	}
	if !r.mayRepeat {
		r.count++
	}
	r.out, r.mayRepeat = true, false
	if count > 0 && count != r.count {
		d.mu.add("group %s received message %d %d times from this leader, but the reported delivery count is %d", group, id, r.count, count)
	}
	if limit := d.rules.MaxDeliveries; limit > 0 && r.count > limit {
		d.mu.add("group %s received message %d %d times, but only %d deliveries are allowed", group, id, r.count, limit)
	}
	if d.rules.KeyOrdered && key != "" {
		d.checkKeyOrder(group, a, id, at, key, r, fresh)
	}
}

// checkRedelivery reports a violation if the message should not have been redelivered.
func (d *DeliveryChecker) checkRedelivery(group string, id uint64, r *messageDeliveries, term, count int) {
	switch {
	case r.final:
		d.mu.add("group %s received message %d again after its settlement was committed", group, id)
	case r.dead && r.term == term:
		d.mu.add("group %s received message %d, which is in the dead-letter queue", group, id)
	case r.term != term:
		// After a failover, redelivery is expected for messages that were in flight, and for
		// messages whose settlement or dead-lettering was not committed.
		r.term = term
		r.count = min(r.count, max(0, count-1)) // the last failures may not have been committed
		r.settled, r.dead, r.isSuspect, r.mayRepeat = false, false, false, false
	case r.settled:
		d.mu.add("group %s received a redelivery of message %d, which it has settled", group, id)
	case r.out:
		d.mu.add("group %s received message %d again while it is in flight", group, id)
	case r.last == Rejected:
		d.mu.add("group %s received a redelivery of message %d, which it has rejected", group, id)
	}
}

// checkKeyOrder reports a violation if a delivery breaks key ordering. fresh is true for the first
// delivery of the message to the group.
func (d *DeliveryChecker) checkKeyOrder(group string, a *groupDeliveries, id uint64, at MessagePosition, key string, r *messageDeliveries, fresh bool) {
	k := a.key[partitionKey{key, at.Partition}]
	if k == nil {
		k = &keyDeliveryState{}
		a.key[partitionKey{key, at.Partition}] = k
	}
	if other := a.got[k.out]; k.some && k.out != id && other.out && other.term == r.term {
		d.mu.add("group %s received message %d of key %q while message %d is still in flight", group, id, key, k.out)
	}
	if at.Offset == UnknownOffset {
		at.Offset = k.highest
	}
	if k.begun && at.Offset < k.highest && fresh && r.term == 0 {
		d.mu.add("group %s received message %d of key %q at %v out of order, after offset %d", group, id, key, at, k.highest)
	}
	k.out, k.some, k.begun, k.highest = id, true, true, max(k.highest, at.Offset)
}

// Ended records the outcome of a delivery.
func (d *DeliveryChecker) Ended(group string, id uint64, how DeliveryOutcome) {
	d.mu.Lock()
	defer d.mu.Unlock()
	a := d.mu.groups[group]
	if a == nil || a.got[id] == nil {
		d.mu.add("group %s ended a delivery of message %d, which it never received", group, id)
		return
	}
	r := a.got[id]
	r.out, r.last = false, how
	if how == Disconnected {
		r.count--
	}
	isCrash := how == Lost || how == LeaseEnded
	r.mayRepeat = isCrash && !r.isSuspect && r.count == d.rules.MaxDeliveries
	r.isSuspect = r.isSuspect || isCrash
	r.settled = r.settled || how == Settled
}

// Committed records that a group's settlement of a message is durable, so the message must not be
// redelivered even after a failover. A test that cannot observe this does not need to call it.
func (d *DeliveryChecker) Committed(group string, id uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if a := d.mu.groups[group]; a != nil && a.got[id] != nil {
		a.got[id].final = true
	}
}

// DeadLetter records that a message was stored in the dead-letter queue for a group.
func (d *DeliveryChecker) DeadLetter(group string, id uint64) { d.deadLetter(group, id, true) }

// DeadLetterBefore records that a message was dead-lettered under a previous leader. The message
// may still be redelivered, because that leader may have failed before settling it.
func (d *DeliveryChecker) DeadLetterBefore(group string, id uint64) { d.deadLetter(group, id, false) }

func (d *DeliveryChecker) deadLetter(group string, id uint64, now bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	a := d.mu.groups[group]
	if a == nil {
		d.mu.add("message %d was dead-lettered for unexpected group %q", id, group)
		return
	}
	r := a.got[id]
	if r == nil {
		r = &messageDeliveries{} // never delivered, because it was too large for every member
		a.got[id] = r
	}
	if r.stored {
		d.mu.add("message %d appears twice in the dead-letter queue for group %s", id, group)
	}
	r.stored = true
	if now {
		r.dead, r.out = true, false
	}
}

// Failover records that a partition has a new leader. Messages in flight may be redelivered once,
// and a delivery count may omit the latest attempts.
func (d *DeliveryChecker) Failover(partition int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.term[partition]++
}

// Dropped records that retention or a purge dropped all messages of a partition below the given
// offset.
func (d *DeliveryChecker) Dropped(partition int, before uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.from[partition] = max(before, d.mu.from[partition])
}

// Left returns the number of successfully published messages that are neither settled nor
// dead-lettered, summed over all consumer groups. Its cost is linear in the number of recorded
// messages.
func (d *DeliveryChecker) Left() (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, a := range d.mu.groups {
		for id, p := range d.mu.published {
			if r := a.got[id]; p.at.Offset >= d.mu.from[p.at.Partition] && (r == nil || !r.settled && !r.stored) {
				n++
			}
		}
	}
	return n
}

// Done returns the violations found, or nil if there are none. Call it at the end of the test, when
// all messages are expected to have been consumed.
func (d *DeliveryChecker) Done() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, a := range d.mu.groups {
		for id, p := range d.mu.published {
			if p.at.Offset < d.mu.from[p.at.Partition] {
				continue
			}
			switch r := a.got[id]; {
			case r == nil:
				d.mu.add("group %s never received message %d, which was acknowledged at %v", name, id, p.at)
			case !r.settled && !r.stored:
				d.mu.add("group %s has not settled message %d, which was acknowledged at %v", name, id, p.at)
			}
		}
	}
	return d.mu.done()
}
