package queueing

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Deliver implements queues.DeliverySink. It offers a message to a consumer's session. It is called
// from Pump with the partition's lock held.
func (w *worker) Deliver(p *queues.Partition, dc *queues.Consumer, d *partition.Delivery) partition.OfferResult {
	cs := dc.Owner.(*consumer)
	m := &w.leased
	qm := &d.Message
	c := cs.client
	// A dead letter needs an acknowledgement, and a group's QoS 2 message would leave its backlog
	// before that.
	if (qm.QoS == 0 || qm.QoS == 2 && cs.isMember()) && !cs.stream && p.Queue().HoldsDeadLetters() {
		qm.QoS = 1
	}
	c.Lock()
	defer c.Unlock()
	cs.takeReservedTurn(w, p)
	if cs.leased == 0 && cs.isMember() && cs.window.restartIfIdle(w.Turn().Awake()) {
		cs.updateMemberWindow()
	}
	switch {
	case cs.awaitedSuback != 0:
		return partition.NoRoom
	case cs.isTooOld(p, d):
		return partition.Denied
	case !w.Ready(c), consumersOf(c).isPaused():
		return cs.block(p)
	case cs.leased >= cs.member.Window(), len(cs.waiting) > 0 && !cs.serves(p):
		cs.waiting = append(cs.waiting, p)
		return partition.NoRoom
	case !cs.serves(p) && cs.hasBlockedPartitions():
		return cs.block(p)
	case min(qm.QoS, cs.sub.QoS) == 2 && w.LacksSpaceForLease(c):
		cs.retryAfter(spaceRetryDelay)
		return partition.NoRoom
	case !cs.admitAlone(p, d):
		return partition.NoRoom
	case cs.isMember():
		return w.deliverToMember(cs, p, d)
	case p.Queue().HasTenantData() && c.IsOutsideTenants(): // marked after the SUBSCRIBE
		c.Connection().ReviewSoon()
		return partition.NoRoom
	}
	m.Topic, m.Payload, m.QoS, m.Expires = cs.topicOf(w, qm), qm.Payload, qm.QoS, qm.Expires
	m.Props = nil
	if c.Connection().Version() == mqtt.V5 {
		w.user = w.all.appendDeliveryProps(w.user[:0], c.Session().Tenant(), p, d)
		w.user = append(w.user, qm.Props...)
		m.Props = w.user
	}
	s := c.Session().Lease(w.Turn().Now(), m, &cs.sub.SubOptions, queues.PackToken(p, d.Token))
	if cs.stream { // a stream skips an undeliverable message, so report it as dropped
		w.Send(c, m, &s)
	} else {
		w.SendLeased(c, m, &s)
		w.noteDelivery(d, &s)
	}
	m.Return()
	switch {
	case s.Verdict != session.Dropped:
		w.Count(broker.QueueDelivered, 1)
		if s.QoS == 0 {
			return partition.Done
		}
		cs.leased++
		cs.remainingQuota--
		return partition.Leased
	case s.Reason == session.NoRoom:
		return cs.block(p)
	case s.Reason == session.TooLarge:
		return partition.Unfit
	}
	return queues.MessageExpired
}

// noteDelivery records the latency of d, unless it is a redelivery or the session has refused it.
func (w *worker) noteDelivery(d *partition.Delivery, s *session.Delivery) {
	if d.Count <= 1 && s.Verdict != session.Dropped {
		w.NoteQueuedDelivery(max(d.Time, d.Message.NotBefore))
	}
}

// topicOf returns the topic on which m is delivered, which always matches the consumer's filter.
// The result is valid until the next call with the same worker.
func (c *consumer) topicOf(w *worker, m *partition.Message) []byte {
	t := append(w.topic[:0], c.topic...)
	if len(m.Topic) > 0 && !c.omitSubtopic {
		t = append(append(t, '/'), m.Topic...)
	}
	w.topic = t
	return t
}

// appendDeliveryProps appends a delivery's metadata to dst as encoded user properties.
func (q *Queues) appendDeliveryProps(dst []byte, receiver tenant.ID, p *queues.Partition, d *partition.Delivery) []byte {
	dst = broker.AppendNumber(dst, "partition", uint64(p.Number))
	dst = broker.AppendNumber(dst, "offset", d.Offset)
	dst = broker.AppendNumber(dst, "timestamp", uint64(q.o.Clock.Date(d.Time).UnixMilli()))
	if d.Count > 1 {
		dst = broker.AppendNumber(dst, "delivery-count", uint64(d.Count))
	}
	name := p.Queue().Name
	if receiver != "" {
		_, name = tenant.SplitQueue(name)
	}
	switch m := &d.Message; {
	case m.Captured:
		dst = broker.AppendUser(dst, propSource, m.Topic)
	case len(m.Topic) > 0 && len(queues.Prefix)+len(name)+1+len(m.Topic) <= math.MaxUint16:
		// The full topic is $queue/<name>/<subtopic>, and the condition above checks that it fits
		// in a property. In a dead-letter queue it may not fit, because that queue's name is longer
		// than the original queue's. Append the property with an empty value, then append the topic
		// and correct the value's length.
		dst = broker.AppendUser(dst, propSource, nil)
		at := len(dst)
		dst = append(append(append(dst, queues.Prefix...), name...), '/')
		dst = append(dst, m.Topic...)
		binary.BigEndian.PutUint16(dst[at-2:], uint16(len(dst)-at))
	}
	return dst
}

// propSource is the user property with the topic that a message was published to.
const propSource = "source-topic"

// Overdue implements queues.DeliverySink.
//
// A client is assumed to process messages one at a time, in the order in which it must acknowledge
// them ([MQTT-4.6.0-2]). A message's lease therefore starts only when the previous message is
// settled.
//
// If the client stalls, the leases of all its messages expire, but only the message that it was
// processing is counted as a failed delivery. Further failures count against that same message,
// until the message is dead-lettered or the client settles any message.
func (w *worker) Overdue(p *queues.Partition, dc *queues.Consumer, o *partition.ExpiringLease, now int64) (until int64, begun bool) {
	cs := dc.Owner.(*consumer)
	c := cs.client
	c.Lock()
	defer c.Unlock()
	g := consumersOf(c)
	if g == nil {
		return now, false // the consumer is leaving
	}
	until = g.lastSettledAt + o.Lease
	if until > now && c.Connection() != nil {
		return until, false
	}
	if g.isResting(now) {
		return now + restPollMillis, false
	}
	oldest, known := c.Session().ExpireLease(cs, queues.PackToken(p, o.Token))
	at := blockedMessagePosition{p, o.Offset}
	begun = g.stuck == at || g.stuck.p == nil && oldest && (c.Connection() != nil || g.lost)
	if begun {
		g.stuck = at
		if o.Last {
			g.stuck = blockedMessagePosition{}
		}
	}
	if known {
		if g.stuck == at {
			cs.serveFirst(g, p)
		}
		cs.releaseSlot(g)
		g.scheduleFeed(w)
	}
	return now, begun
}

// LastSettledAt implements queues.DeliverySink.
func (w *worker) LastSettledAt(dc *queues.Consumer) int64 {
	c := dc.Owner.(*consumer).client
	c.Lock()
	defer c.Unlock()
	if g := consumersOf(c); g != nil && c.Connection() != nil {
		if now := w.Turn().Awake(); g.isResting(now) {
			return now
		}
		return g.lastSettledAt
	}
	return 0
}

// A due lease rests for at most maxRestMillis, and is checked every restPollMillis meanwhile.
const restPollMillis, maxRestMillis = 100, 300_000

// isResting reports whether the client's due leases must not expire, because the broker does not
// read its acknowledgements. The caller must hold the client's mutex.
func (c *clientConsumers) isResting(now int64) bool {
	if connection := c.client.Connection(); connection == nil || !connection.IsPaused() {
		return false
	}
	c.restingSince = cmp.Or(c.restingSince, now)
	return now < c.restingSince+maxRestMillis
}

// serveFirst moves p ahead of all waiting partitions, because the client is stuck on one of p's
// messages. That message must be redelivered until it reaches its delivery limit, and each
// redelivery needs a free slot in the consumer's window. A hung client frees no slots by
// acknowledging, so the message must get its slot before other partitions fill the window. The
// caller must hold the client's mutex.
func (c *consumer) serveFirst(g *clientConsumers, p *queues.Partition) {
	c.waiting = slices.DeleteFunc(c.waiting, func(o *queues.Partition) bool { return o == p })
	g.blocked = slices.Insert(g.blocked, 0, blockedConsumer{c, p})
}

// Settling implements broker.QueueLeaseSource.
func (c *consumer) Settling(oldest bool, now int64) {
	g := consumersOf(c.client)
	if g == nil { // the session has ended, but a member may have been returning the message
		c.leased--
		return
	}
	g.stuck, g.isolation.hasTimedOut, g.restingSince = blockedMessagePosition{}, false, 0
	if oldest {
		g.lastSettledAt, g.isolation.hasLastAttempt = now, false
	}
	if c.isMember() {
		c.window.recordAck(now)
		c.updateMemberWindow()
	}
	c.releaseSlot(g)
}

// releaseSlot records that the client holds one fewer unsettled message. The caller must hold the
// client's mutex.
func (c *consumer) releaseSlot(g *clientConsumers) {
	if c.leased--; c.isReturning && c.leased == 0 {
		c.isReturning = false
		c.all.joinSoon(c)
	}
	c.promoteWaiting(g)
}

// promoteWaiting moves the first waiting partition, if any, to g.blocked, the list of partitions
// that feed serves. It does so only if the consumer's window has space. The caller must hold the
// client's mutex.
func (c *consumer) promoteWaiting(g *clientConsumers) {
	if len(c.waiting) > 0 && c.leased < c.member.Window() {
		g.blocked = append(g.blocked, blockedConsumer{c, c.waiting[0]})
		c.waiting = c.waiting[1:]
	}
}

// The partitions of a queue take turns delivering to a consumer. One round over all partitions
// delivers about messagesPerRound messages. Each partition may deliver at least minPartitionShare,
// because switching partitions costs as much as several deliveries.
const (
	minPartitionShare = 16
	messagesPerRound  = 1 << 14
)

// serves reports whether p is the partition being served and may still deliver messages. The caller
// must hold the client's mutex.
func (c *consumer) serves(p *queues.Partition) bool { return c.serving == p && c.remainingQuota > 0 }

// hasBlockedPartitions reports whether any partition is waiting for the client to accept more
// messages, and may need the next free slot. The caller must hold the client's mutex.
func (c *consumer) hasBlockedPartitions() bool {
	g := consumersOf(c.client)
	return g != nil && (len(g.blocked) > 0 || g.reserved != nil && c.client.Session().FreeLeaseWindow() <= 1)
}

// Settled implements broker.QueueLeaseSource. It passes the client's acknowledgement or rejection
// of a delivery to the partition.
func (c *consumer) Settled(bw *broker.Worker, s session.SettledDelivery) {
	w := bw.Queues().(*worker)
	p, token := c.partition(s.Token)
	if p == nil {
		return
	}
	if c.isMember() {
		w.settleMember(c, p, token, s)
		return
	}
	how := queues.Done
	if s.Code.IsError() {
		nextStep := "the message will be redelivered"
		how = queues.Retry
		if s.Code == mqtt.PayloadFormatInvalid || s.Code == mqtt.TopicNameInvalid {
			how, nextStep = queues.Rejected, "the message will not be redelivered"
			if p.Queue().HoldsDeadLetters() {
				nextStep = "the message stays in the dead-letter queue"
			}
		}
		if c.stream {
			nextStep = "the stream continues with the next message"
		}
		bw.RecordRejection(c.client, queues.Prefix+p.Queue().Name, s.Code, nextStep)
	}
	w.Count(broker.QueueSettled, 1)
	now := w.Turn().Now()
	c.member.RecordSettlement(now)
	p.SettleWithCode(token, how, s.Code, now)
	w.pumpLater(p)
}

// block records that p has messages that the client cannot accept yet, and returns
// partition.NoRoom. The caller must hold the client's mutex.
func (c *consumer) block(p *queues.Partition) partition.OfferResult {
	if g := consumersOf(c.client); g != nil {
		g.blocked = append(g.blocked, blockedConsumer{c, p})
	}
	return partition.NoRoom
}

// spaceRetryDelay is the pause before a consumer that waits for disk space gets another offer.
const spaceRetryDelay = 5 * time.Millisecond

// retryAfter resumes delivery after a delay, unless that is scheduled already.
func (cs *consumer) retryAfter(delay time.Duration) {
	if cs.awaitsRetry.Swap(true) {
		return
	}
	member := cs.member
	time.AfterFunc(delay, func() { // fires once
		cs.awaitsRetry.Store(false)
		member.Resume()
	})
}
