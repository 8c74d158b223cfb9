package queues

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// remoteConsumers tracks the consumers on other nodes while this node leads the partition.
// remoteleader.go implements the consumers' side.
type remoteConsumers struct {
	slots   map[remoteConsumerID]int // index of each remote consumer in the partition's slots
	stalled bool                     // a send to a consumer failed and must be retried
}

// remoteConsumerID identifies a consumer on another node by the node and the slot number that the
// node assigned.
type remoteConsumerID struct{ node, number uint64 }

// remoteConsumer is the Owner of the local Consumer that represents a consumer on another node.
type remoteConsumer struct {
	remoteConsumerID
	p   *Partition
	out []partition.LeaseToken // unsettled deliveries, oldest first
	// settledAt is the time at which the consumer last settled a message, in milliseconds. It is
	// measured on the lease clock, which excludes the time during which the node was paused; see
	// partition.Dispatcher.SetLag.
	settledAt int64
	// askedAt is when the unanswered msgAskProgress was sent, and answeredAt is when the last
	// msgProgress arrived. Both are on the lease clock, and 0 if there is no such message.
	askedAt, answeredAt int64
	// stuck identifies a message whose lease expired while the consumer was processing it. The
	// value is the message's offset plus 1. It is 0 if no lease has expired in this way since the
	// consumer last settled a message.
	stuck uint64
	// payloadsUntil is the node time from which a stored message may be sent as a msgReference.
	payloadsUntil   int64
	readsReferences bool
	full            bool // the consumer has no room, and no msgJoin has resumed delivery yet
	barrierPending  bool // msgBarrier could not be sent and must be retried
}

// isRemote reports whether the slot's consumer is on another node. The window of such a consumer is
// set by its own node.
func (s *consumerSlot) isRemote() bool {
	_, ok := s.consumer.Owner.(*remoteConsumer)
	return ok
}

// handleConsumerMessage handles a peer message from a node that has consumers of this partition.
func (p *Partition) handleConsumerMessage(node uint64, kind byte, r *wire.Decoder) {
	at := remoteConsumerID{node, r.Uvarint()}
	switch kind {
	case msgJoin:
		window, group, filter, name, since := int(r.Uvarint()), r.Text(), r.Text(), r.Text(), int64(0)
		if len(r.Rest) > 0 {
			since = int64(r.Uvarint())
		}
		if !r.Bad {
			p.joinRemote(at, window, since, len(r.Rest) > 0, group, filter, name)
		}
	case msgDispatch:
		p.handleDispatch(partition.KeyHash(at.number), r)
	case msgLeave:
		p.leaveRemote(at)
	case msgProgress:
		p.mu.Lock()
		if i, ok := p.mu.remotes.slots[at]; ok {
			g, now := p.mu.slots[i].consumer.Owner.(*remoteConsumer), p.set.clock.Now()-p.set.clock.Lag()
			if idle := int64(r.Uvarint()); !r.Bad {
				g.settledAt, g.askedAt, g.answeredAt = max(g.settledAt, now-idle), 0, now
			}
		}
		p.mu.Unlock()
	case msgSettle:
		p.mu.Lock()
		if i, ok := p.mu.remotes.slots[at]; ok && p.mu.dispatcher != nil {
			p.handleSettlement(i, r)
		}
		p.mu.Unlock()
		p.Wake()
	}
}

// joinRemote allocates a slot for a remote consumer, or updates its window if it already has one.
func (p *Partition) joinRemote(at remoteConsumerID, window int, since int64, readsReferences bool, group, filter, name string) {
	p.mu.Lock()
	if i, ok := p.mu.remotes.slots[at]; ok {
		c := p.mu.slots[i].consumer
		g := c.Owner.(*remoteConsumer)
		g.full = g.full && window == 0
		c.SetWindow(window, true)
		c.SetSince(since)
		joined := p.join(i)
		p.mu.Unlock()
		p.Wake()
		if !joined {
			// The consumer group does not exist on the leader. This can also happen to a new group,
			// if the consumer's node has applied the command that creates the group and the leader
			// has not yet.
			g.sendGroupLost()
		}
		return
	}
	p.mu.Unlock()
	g := &remoteConsumer{remoteConsumerID: at, p: p, readsReferences: readsReferences, payloadsUntil: p.set.clock.Now() + payloadMillis}
	c := &Consumer{Queue: p.queue, Group: group, filter: filter, Name: name, Owner: g}
	// A member of a shared subscription counts as a subscriber only on its own node.
	if !p.queue.IsBacklog() {
		c.Subscribe()
	}
	c.SetWindow(window, true)
	c.SetSince(since)
	p.mu.Lock()
	g.sendBarrier(p)
	p.mu.Unlock()
	i, ok := p.attach(c, -1)
	p.mu.Lock()
	if p.mu.remotes.slots == nil {
		p.mu.remotes.slots = map[remoteConsumerID]int{}
	}
	p.mu.remotes.slots[at] = i
	if p.mu.closed {
		p.dropRemotes()
	}
	p.mu.Unlock()
	if !ok {
		g.sendGroupLost()
	}
}

// leaveRemote removes a remote consumer, or all consumers of the node if at.number is 0.
func (p *Partition) leaveRemote(at remoteConsumerID) {
	p.mu.Lock()
	var list []int
	for s, i := range p.mu.remotes.slots {
		if s.node == at.node && (at.number == 0 || s.number == at.number) {
			delete(p.mu.remotes.slots, s)
			list = append(list, i)
		}
	}
	consumers := make([]*Consumer, len(list))
	for n, i := range list {
		consumers[n] = p.mu.slots[i].consumer
	}
	p.mu.Unlock()
	for n, i := range list {
		p.detach(i, false)
		consumers[n].Unsubscribe()
	}
}

// dropRemotes removes all consumers on other nodes after this replica has lost leadership or was
// closed. They register again with the next leader. The caller must hold p.mu.
func (p *Partition) dropRemotes() {
	for s, i := range p.mu.remotes.slots {
		p.mu.slots[i].consumer.Unsubscribe()
		p.freeSlot(i)
		delete(p.mu.remotes.slots, s)
	}
}

// handleSettlement handles a msgSettle from the remote consumer in slot i. The caller must hold
// p.mu.
func (p *Partition) handleSettlement(i int, r *wire.Decoder) {
	s, d := &p.mu.slots[i], p.mu.dispatcher
	g := s.consumer.Owner.(*remoteConsumer)
	term, t, how := r.Uvarint(), partition.LeaseToken(r.Uvarint()), Settlement(r.Uvarint())
	code := mqtt.ReasonCode(r.Uvarint())
	if r.Bad || term != p.mu.leads.Term {
		return
	}
	g.removeLease(t)
	now := p.set.clock.Now()
	switch how {
	case noPayload:
		g.payloadsUntil = now + payloadMillis
		fallthrough
	case noRoom:
		if s.member != nil {
			d.Resize(s.member, 0)
		}
		if !g.full {
			g.full = true
			g.sendBarrier(p)
		}
		how = Released
	case Done, Retry, Rejected:
		g.settledAt, g.stuck = now-p.set.clock.Lag(), 0
	}
	p.settleLocal(t, how, code, now)
}

func (c *remoteConsumer) removeLease(t partition.LeaseToken) (oldest bool) {
	i := slices.Index(c.out, t)
	if i == 0 { // common case, which needs no copying
		c.out = c.out[1:]
	} else if i > 0 {
		c.out = slices.Delete(c.out, i, i+1)
	}
	return i == 0
}

// deliver sends a message to the consumer's node. The caller must hold p.mu.
func (c *remoteConsumer) deliver(p *Partition, d *partition.Delivery) partition.OfferResult {
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	var b []byte
	if c.mayRefer(p, d) {
		b = appendReference(p.appendHeader(buf[:0], msgReference, c.number, p.mu.leads.Term, uint64(d.Token), d.Offset), d)
	} else {
		b = p.appendHeader(buf[:0], msgMessage, c.number, p.mu.leads.Term, uint64(d.Token), d.Offset)
		b = appendDelivery(slices.Grow(b, d.Message.Size()+32), d)
	}
	if c.barrierPending || !p.peers().Post(c.node, b) {
		p.scheduleResend()
		return partition.NoRoom
	}
	c.out = append(c.out, d.Token)
	return partition.Leased
}

// sendBarrier sends msgBarrier, which signals to the consumer's node that all earlier deliveries
// have arrived. The caller must hold p.mu.
func (c *remoteConsumer) sendBarrier(p *Partition) {
	c.barrierPending = !p.peers().Post(c.node, p.header(msgBarrier, c.number))
	if c.barrierPending {
		p.scheduleResend()
	}
}

// overdue handles an expiring lease with the same policy that the broker uses for local clients. If
// the consumer is still settling messages, the lease is extended. Otherwise the lease expires. The
// delivery then counts as an attempt only if the consumer was processing this message. The caller
// must hold p.mu.
func (c *remoteConsumer) overdue(p *Partition, o *partition.ExpiringLease, now int64) (until int64, begun bool) {
	until = c.settledAt + o.Lease
	if until > now {
		return until, false
	}
	if c.awaitsProgress(p, now, o.Lease) {
		return now + progressPollInterval, false
	}
	last := byte(0)
	if o.Last {
		last = 1
	}
	p.peers().Post(c.node, append(p.header(msgLeaseExpired, c.number, p.mu.leads.Term, uint64(o.Token), o.Offset), last))
	oldest := c.removeLease(o.Token)
	begun = c.stuck == o.Offset+1 || c.stuck == 0 && oldest
	if begun {
		c.stuck = o.Offset + 1
		if o.Last {
			c.stuck = 0
		}
	}
	return now, begun
}

// progressPollInterval is how often a due lease is checked again while the leader waits for a
// msgProgress, in milliseconds. A response stays valid for two intervals, so that each such lease
// sees it.
const progressPollInterval = 50

// awaitsProgress reports whether a due lease must wait for a msgProgress, and requests one if
// necessary. Only the consumer's node knows whether the client is busy with the messages of other
// leaders. The wait ends after one more lease. The caller must hold p.mu.
func (c *remoteConsumer) awaitsProgress(p *Partition, now, lease int64) bool {
	if c.answeredAt != 0 && now <= c.answeredAt+2*progressPollInterval {
		return false
	}
	if c.askedAt == 0 {
		if !p.peers().Post(c.node, p.header(msgAskProgress, c.number)) {
			return false
		}
		c.askedAt = now
	}
	return now < c.askedAt+lease
}

// sendGroupLost notifies the consumer's node that the consumer group does not exist.
func (c *remoteConsumer) sendGroupLost() {
	c.p.peers().Post(c.node, c.p.header(msgGroupMissing, c.number))
}

// scheduleResend schedules a wakeup to retry after a send to another node has failed. The caller
// must hold p.mu.
func (p *Partition) scheduleResend() {
	p.mu.remotes.stalled = true
	p.wakeAt(p.set.clock.Now() + retryPause)
}

// resumeStalled resends pending msgBarrier messages and resumes delivery to remote consumers after
// a failed send. The caller must hold p.mu.
func (c *remoteConsumers) resumeStalled(p *Partition) {
	if !c.stalled {
		return
	}
	c.stalled = false
	for _, i := range c.slots {
		if g := p.mu.slots[i].consumer.Owner.(*remoteConsumer); g.barrierPending {
			g.sendBarrier(p)
		}
		if m := p.mu.slots[i].member; m != nil {
			p.mu.dispatcher.Unblock(m)
		}
	}
}
