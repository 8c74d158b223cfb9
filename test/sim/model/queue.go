package model

import (
	"slices"
	"strings"
	"time"
)

// The model has one durable queue and its dead-letter queue; see docs/messaging/queues.md.
const (
	QueueName    = "jobs"
	QueueTopic   = "$queue/" + QueueName
	StreamTopic  = "$stream/" + QueueName
	DeadLetters  = QueueTopic + ".dlq"
	defaultGroup = "default"
)

// QueueSettings holds the settings that decide what consumers receive.
type QueueSettings struct {
	Log           bool   // retention: log
	KeyOrdered    bool   // dispatch: key_ordered
	Capture       string // a topic filter, or ""
	MaxAge        time.Duration
	MaxDeliveries int
	Lease         time.Duration
	Backoff       time.Duration // also max_backoff
}

type queue struct {
	settings register[QueueSettings]
	paused   register[bool]
	// removals drop messages for all groups. They include the deletions.
	removals, deletions, redrives []*Operation
	groups                        []*consumerGroup
	letters                       []position // the dead letters that were received
	letterLeases                  []*Lease   // their deliveries, which have no group
}

// position identifies a stored copy of a message.
type position struct {
	partition, offset int
	isKnown           bool
	payload           string
}

// consumerGroup is a consumer group, or the stream cursor of a session.
type consumerGroup struct {
	name   string
	reader *session // nil unless it is a stream cursor
	joins  []write[Subscription]
	// skips are the operations that drop messages for the group, and rewinds are those that repeat
	// messages. Deleting the group does both.
	skips, rewinds, seeks, deletions []*Operation
	leases                           []*Lease
	deadLetters                      map[*Message]time.Duration // when the last one was received
	// busyAt is the last time at which a lease or a backoff may have begun.
	busyAt time.Duration
	// earlierBusyAt holds the previous values of busyAt. They still matter, because the lease or
	// backoff settings may have been longer then.
	earlierBusyAt []time.Duration
}

func (g *consumerGroup) noteBusy(now time.Duration) {
	g.earlierBusyAt, g.busyAt = append(g.earlierBusyAt, g.busyAt), now
}

// A Lease is a delivery from the queue.
type Lease struct {
	position
	message           *Message
	group             *consumerGroup
	conn              *Connection
	received, settled time.Duration
	result            Result
	isAlone           bool // it is the last attempt of a suspect
}

// Result is a consumer's response to a message.
type Result uint8

// The responses of a consumer.
const (
	Withheld Result = iota
	Acknowledged
	Failed   // the message is retried
	Poisoned // the message is dead-lettered at once
)

func (q *queue) findGroup(name string, reader *session) *consumerGroup {
	i := slices.IndexFunc(q.groups, func(g *consumerGroup) bool { return g.name == name && g.reader == reader })
	if i < 0 {
		i, q.groups = len(q.groups), append(q.groups, &consumerGroup{name: name, reader: reader, deadLetters: map[*Message]time.Duration{}})
	}
	return q.groups[i]
}

// groupOf returns the group that a filter of session s joins, or nil.
func (q *queue) groupOf(s *session, filter string) *consumerGroup {
	group, rest := splitShared(filter)
	switch {
	case strings.HasPrefix(rest, StreamTopic+"/"):
		return q.findGroup("stream", s)
	case !strings.HasPrefix(rest, QueueTopic+"/"):
		return nil
	case group == "":
		group = defaultGroup
	}
	return q.findGroup(group, nil)
}

func (b *Broker) noteJoin(op *Operation, sub Subscription) {
	if g := b.queue.groupOf(op.conn.session, sub.Filter); g != nil {
		g.joins = append(g.joins, write[Subscription]{op, sub})
		if g.reader != nil { // a SUBSCRIBE may move a stream cursor
			g.rewinds = append(g.rewinds, op)
		}
	}
}

// noteDeparture records that the session may leave messages behind.
func (b *Broker) noteDeparture(s *session) {
	for _, filter := range s.filters {
		if g := b.queue.groupOf(s, filter); g != nil {
			g.noteBusy(b.now())
		}
	}
}

// ConfigureQueue begins to create or alter the queue.
func (b *Broker) ConfigureQueue(settings QueueSettings) *Operation {
	op := b.start(nil)
	b.queue.settings.set(op, settings)
	return op
}

// PauseQueue begins to pause or resume delivery.
func (b *Broker) PauseQueue(paused bool) *Operation {
	op := b.start(nil)
	b.queue.paused.set(op, paused)
	return op
}

// PurgeQueue begins to drop all messages.
func (b *Broker) PurgeQueue() *Operation {
	op := b.start(nil)
	b.queue.removals = append(b.queue.removals, op)
	return op
}

// DeleteQueue begins to delete the queue. A client can create it again, with the given defaults.
func (b *Broker) DeleteQueue(defaults QueueSettings) *Operation {
	op := b.PurgeQueue()
	b.queue.deletions = append(b.queue.deletions, op)
	b.queue.settings.set(op, defaults)
	return op
}

// Redrive begins to move the dead letters back.
func (b *Broker) Redrive() *Operation {
	op := b.start(nil)
	b.queue.redrives = append(b.queue.redrives, op)
	return op
}

// Seek begins to move a group to the oldest stored message, or past the newest one.
func (b *Broker) Seek(group string, toEarliest bool) *Operation {
	op, g := b.start(nil), b.queue.findGroup(group, nil)
	if toEarliest {
		g.rewinds, g.seeks = append(g.rewinds, op), append(g.seeks, op)
	} else {
		g.skips = append(g.skips, op)
	}
	return op
}

// DeleteGroup begins to delete a consumer group.
func (b *Broker) DeleteGroup(group string) *Operation {
	op, g := b.Seek(group, false), b.queue.findGroup(group, nil)
	g.rewinds, g.deletions = append(g.rewinds, op), append(g.deletions, op)
	return op
}

// levels returns the topic levels of a message after the queue's name.
func (m *Message) levels() string { return strings.TrimPrefix(m.Topic, QueueTopic+"/") }

// isStoredBy reports whether a queue with the given settings stores the message.
func (m *Message) isStoredBy(s QueueSettings) bool {
	return m.from.Tenant == "" && (m.levels() != m.Topic || s.Capture != "" && matches(s.Capture, m.Topic))
}

// selectsStored reports whether a subscription to the queue selects a stored message.
func (sub Subscription) selectsStored(m *Message) bool {
	_, rest := splitShared(sub.Filter)
	return sub.exists() && matches(strings.SplitN(rest, "/", 3)[2], m.levels())
}

// receiveFromQueue checks a delivery from the queue, its stream or its dead-letter queue.
func (b *Broker) receiveFromQueue(c *Connection, m *Message, d Delivery) *Lease {
	q, s := &b.queue, c.session
	at := position{d.Partition, d.Offset, !c.V311, m.Payload}
	if !q.settings.may(m.begin, m.end, m.isStoredBy) {
		b.violate(RuleUnexpected, "%s receives %s from the queue, which does not capture it", c.Client, m.Payload)
	}
	if strings.HasPrefix(d.Topic, DeadLetters) {
		if !slices.Contains(q.letters, at) || len(q.deletions) > 0 {
			q.letters = append(q.letters, at)
			q.findGroup(d.DeadLetterGroup, nil).deadLetters[m] = b.now()
		}
		return b.receiveDeadLetter(c, m, at, d)
	}
	var g *consumerGroup // a client is in one group at most
	var causes []string
	for _, filter := range s.filters {
		_, rest := splitShared(filter)
		if matches(rest, d.Topic) && s.subscriptions[filter].may(b.idleBefore(min(m.begin, c.begin)), never, Subscription.exists) {
			g, causes = q.groupOf(s, filter), append(causes, filter)
		}
	}
	if g == nil {
		b.violate(RuleUnexpected, "%s receives %s on %s without a subscription", c.Client, m.Payload, d.Topic)
		return nil
	}
	if len(causes) == 1 {
		b.checkSuback(s, causes[0], m)
		b.checkQoS0Consumer(c, g, causes[0], m)
	}
	l := &Lease{position: at, message: m, group: g, conn: c, received: b.now()}
	if g.reader == nil && !m.losesOptions && m.Delay > 0 && l.received < m.begin+m.Delay-expirySlack {
		b.violate(RuleUnexpected, "%s receives %s before its delay has passed", c.Client, m.Payload)
	}
	if at.isKnown && !d.Dup && !anyMayFollow(q.redrives, m.begin) {
		b.checkRedelivery(l, d.Count)
		b.checkPosition(m, at)
		b.checkIsolation(l, d.Count)
	}
	g.leases = append(g.leases, l)
	return l
}

// Settle records a consumer's response to a lease, which may be nil.
func (b *Broker) Settle(l *Lease, result Result) {
	if l == nil {
		return
	}
	l.result, l.settled = result, b.now()
	if result != Acknowledged && l.group != nil {
		l.group.noteBusy(l.settled)
	}
}

// isRecorded reports whether the broker has certainly stored the consumer's response, and the lease
// was still valid.
func (b *Broker) isRecorded(l *Lease) bool {
	i, _ := slices.BinarySearch(b.idleAt, l.settled)
	if l.result == Withheld || i == len(b.idleAt) || l.settled-l.received > time.Millisecond {
		return false
	}
	s := l.conn.session
	isLeaving := func(filter string) bool { // an UNSUBSCRIBE ends its leases
		return b.queue.groupOf(s, filter) == l.group && slices.ContainsFunc(s.subscriptions[filter].writes, func(w write[Subscription]) bool {
			return !w.value.exists() && w.begin < l.settled && w.end > l.received
		})
	}
	if slices.ContainsFunc(s.filters, isLeaving) {
		return false
	}
	isDuring := func(f *Operation) bool { return f.end > l.received && f.begin < b.idleAt[i] }
	return l.conn.closed > b.idleAt[i] && !slices.ContainsFunc(b.faults, isDuring)
}

// clockSlack is the difference between the clocks of two nodes, which count milliseconds.
const clockSlack = 5 * time.Millisecond

// checkRedelivery checks a delivery against the earlier responses to the same stored message; see
// queues.md, "Acknowledgements, retries and redelivery". count is its delivery-count.
func (b *Broker) checkRedelivery(l *Lease, count int) {
	q, m, name := &b.queue, l.message, l.conn.Client
	for _, purge := range q.removals {
		if purge.outcome == Accepted && m.end < purge.begin && purge.end < b.idleBefore(l.received) {
			b.violate(RuleUnexpected, "%s receives %s, which was purged", name, m.Payload)
		}
	}
	failures := 0
	for _, old := range l.group.leases {
		if old.position != l.position || !b.isRecorded(old) || anyMayFollow(slices.Concat(l.group.rewinds, l.group.skips, q.deletions), b.idleBefore(old.received)) {
			continue
		}
		isEarly := func(s QueueSettings) bool { return l.received+clockSlack < old.settled+s.Backoff }
		switch {
		case old.result != Failed && !b.hadFault(old.received):
			b.violate(RuleTwice, "%s receives %s, which its group has settled", name, m.Payload)
		case old.result == Failed && q.settings.must(old.received, never, isEarly):
			b.violate(RuleRetries, "%s receives %s before its backoff has passed", name, m.Payload)
		case old.result == Failed:
			failures++
		}
	}
	if count <= failures || q.settings.must(m.begin, never, func(s QueueSettings) bool { return failures >= s.MaxDeliveries }) {
		b.violate(RuleRetries, "%s receives %s with the delivery-count %d after %d failures", name, m.Payload, count, failures)
	}
}

// checkPosition checks that the queue stores a connection's messages on one topic in order, and
// once unless they may repeat.
func (b *Broker) checkPosition(m *Message, at position) {
	if anyMayFollow(b.queue.deletions, m.begin) || m.isWill || b.mayRepeat(m, 2) && (!m.HasDedupID || m.losesOptions) {
		return
	}
	if m.offset.isKnown && m.offset != at {
		b.violate(RuleTwice, "the queue has stored %s twice", m.Payload)
	}
	m.offset, m.isStoredInOrder = at, m.isStoredInOrder || !b.mayRepeat(m, 2)
	for _, other := range b.messages {
		isComparable := m.isStoredInOrder && other.isStoredInOrder && other.from == m.from && other.Topic == m.Topic && !anyMayFollow(b.queue.deletions, other.begin)
		if isComparable && (other.begin < m.begin) != (other.offset.offset < at.offset) {
			b.violate(RuleOrder, "the queue has stored %s and %s in the wrong order", m.Payload, other.Payload)
		}
	}
}

// QueueDelay returns the time until all leases, backoffs and delays that have begun have passed.
func (b *Broker) QueueDelay() (longest time.Duration) {
	for _, g := range b.queue.groups {
		longest = max(longest, b.findDelay(g))
	}
	return longest
}

func (b *Broker) findDelay(g *consumerGroup) (longest time.Duration) {
	for _, m := range b.messages {
		if m.Delay > 0 {
			longest = max(longest, min(m.end, b.now())+m.Delay+expirySlack-b.now())
		}
	}
	for _, at := range append(g.earlierBusyAt, g.busyAt) {
		for _, s := range b.queue.settings.values(at, never) {
			if at > 0 {
				longest = max(longest, at+max(s.Lease, s.Backoff)+time.Second-b.now())
			}
		}
	}
	return longest
}

// hasConsumer reports whether a client that can receive is subscribed to a matching filter, and no
// such client withholds acknowledgements.
func (b *Broker) hasConsumer(selects func(s *session, filter string) bool) (found bool) {
	for _, s := range b.sessions {
		for _, filter := range s.filters {
			if s.ended || !s.conn.isOpen() || !selects(s, filter) {
				continue
			}
			if s.conn.withholds {
				return false
			}
			found = found || s.subscriptions[filter].must(b.now(), never, Subscription.exists)
		}
	}
	return found
}

// checkQueue checks that each group with a consumer has acknowledged or dead-lettered its messages.
func (b *Broker) checkQueue() {
	q := &b.queue
	if q.paused.may(b.idleBefore(b.now()), never, func(paused bool) bool { return paused }) {
		return
	}
	b.checkRejectedDeadLetters()
	seesDeadLetters := b.hasConsumer(func(_ *session, filter string) bool { return strings.HasPrefix(filter, DeadLetters) })
	for _, g := range q.groups {
		if b.findDelay(g) > 0 || b.hasRivalFilters(g) || !b.hasConsumer(func(s *session, filter string) bool { return q.groupOf(s, filter) == g }) {
			continue
		}
		for _, m := range b.messages {
			mayBeDeadLetter := g.busyAt > m.begin || b.hadFault(m.begin) || b.mayExclude(g, m, never)
			isDue := b.isOwed(g, m) && !b.mayBeUnmatched(g, m) || b.isKeptFor(g, m)
			if isDue && !b.mayBeWithheld(g, m) && !b.isFinished(g, m) && (seesDeadLetters || !mayBeDeadLetter) {
				b.violate(RuleLost, "the group %s has neither acknowledged nor dead-lettered %s", g.name, m.Payload)
			}
		}
	}
}

// isJoined reports whether the subscription of a join may have existed since the given time.
func isJoined(join write[Subscription], since time.Duration) bool {
	s := join.conn.session
	return (slices.Contains(s.sessions, s) || s.conn.closed > since) && s.subscriptions[join.value.Filter].may(since, never, Subscription.exists)
}

// hasRivalFilters reports whether members with different filters may be taking turns with a group.
func (b *Broker) hasRivalFilters(g *consumerGroup) bool {
	filters := map[string]bool{}
	for _, join := range g.joins {
		if isJoined(join, b.idleBefore(b.now())) {
			filters[join.value.Filter] = true
		}
	}
	return len(filters) > 1
}

// mayExclude reports whether the group may have had a filter that excludes a message, at some time
// between its publish and until; see queues.md, "Consumer group filters".
func (b *Broker) mayExclude(g *consumerGroup, m *Message, until time.Duration) bool {
	return slices.ContainsFunc(g.joins, func(join write[Subscription]) bool {
		replaces := func(next write[Subscription]) bool {
			return next.outcome == Accepted && next.value.selectsStored(m) && join.end < next.begin && next.end < m.begin && !isJoined(join, b.idleBefore(next.begin))
		}
		return join.outcome != Rejected && join.begin < until && !join.value.selectsStored(m) && !slices.ContainsFunc(g.joins, replaces)
	})
}

// CheckDrops checks that the broker has counted at least as many drops as there are messages that
// the queue has accepted and no group has received. Groups without a filter must have consumed the
// queue.
func (b *Broker) CheckDrops(counted int) {
	q := &b.queue
	if q.settings.may(0, never, func(s QueueSettings) bool { return s.Log }) {
		return // a log need not have readers
	}
	var missing []string
	for _, m := range b.messages {
		isHandled := slices.ContainsFunc(q.groups, func(g *consumerGroup) bool {
			return g.reader == nil && (g.deadLetters[m] > 0 || slices.ContainsFunc(g.leases, func(l *Lease) bool { return l.message == m }))
		})
		if m.outcome == Accepted && m.QoS > 0 && !isHandled && q.settings.must(m.begin, m.end, m.isStoredBy) && !anyMayFollow(q.deletions, m.begin) {
			missing = append(missing, m.Payload)
		}
	}
	if counted < len(missing) && !b.hadFault(0) { // a restart resets the counters
		b.violate(RuleLost, "no group has received %v, but only %d drops are counted", missing, counted)
	}
}

// isOwed reports whether the queue must deliver a message to a group.
func (b *Broker) isOwed(g *consumerGroup, m *Message) bool {
	q := &b.queue
	if m.outcome != Accepted || m.Payload == "" || m.Expiry > 0 || !q.settings.must(m.begin, m.end, m.isStoredBy) ||
		q.settings.may(m.begin, never, func(s QueueSettings) bool { return s.MaxAge > 0 }) || anyMayFollow(slices.Concat(q.removals, g.skips), m.begin) {
		return false
	}
	// A QoS 0 message is settled when it is sent, even to a connection that its client has left.
	if (m.QoS == 0 || g.hasHadQoS0Member()) && (g.busyAt > b.idleBefore(m.begin) || b.hadFault(m.begin)) {
		return false
	}
	isLog := q.settings.must(m.begin, never, func(s QueueSettings) bool { return s.Log })
	for _, join := range g.joins {
		s, selects := join.conn.session, func(sub Subscription) bool { return sub.selectsStored(m) }
		// A change of the group's filter dead-letters the excluded messages of a work queue, and
		// skips those of a log.
		if join.outcome != Accepted || !selects(join.value) || b.mayExclude(g, m, max(m.end, join.end)) || isLog && b.mayExclude(g, m, never) {
			continue
		}
		// A group outlives its members, and a subscription outlives the queue.
		isSubscribed := s.subscriptions[join.value.Filter].must(m.begin, never, selects) && s.isReceiving() && !anyMayFollow(g.deletions, join.begin)
		// After a deletion of the group, it is not owed the messages that were published before a
		// member joined again.
		isSubscribed = isSubscribed && (join.end < m.begin || len(g.deletions) == 0)
		exists := !anyMayFollow(slices.Concat(q.deletions, g.deletions), join.begin)
		isFirst := !slices.ContainsFunc(q.groups, func(other *consumerGroup) bool {
			return other != g && other.reader == nil && len(other.joins) > 0 && other.joins[0].begin < join.end
		})
		if g.reader != nil && isLog && isSubscribed || g.reader == nil && (isSubscribed || exists && (join.end < m.begin || isLog || isFirst)) {
			return true
		}
	}
	return false
}

// isFinished reports whether a group has acknowledged a message, or has dead-lettered it after its
// last delivery. In a log, only what followed the last seek counts.
func (b *Broker) isFinished(g *consumerGroup, m *Message) bool {
	var since, lastDelivery time.Duration
	for _, seek := range g.seeks {
		if seek.outcome == Accepted && m.end < seek.begin && b.queue.settings.must(m.begin, never, func(s QueueSettings) bool { return s.Log }) {
			since = seek.begin
		}
	}
	for _, l := range g.leases {
		if l.message == m && l.result == Acknowledged && l.settled > since {
			return true
		}
		if l.message == m {
			lastDelivery = l.received
		}
	}
	// After a fault, a message can be delivered again although its dead letter is stored.
	letter, ok := g.deadLetters[m]
	return ok && (letter > max(since, lastDelivery) || b.hadFault(b.idleBefore(letter)))
}
