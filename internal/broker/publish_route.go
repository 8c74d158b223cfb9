package broker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/telemetry"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// match finds the subscriptions that match the message's topic, unless it has already done so. It
// also records in p.localShards which shards this node served throughout the lookup. The router
// then holds their matching subscriptions, except for the shards in p.unloaded.
func (p *Publication) match() {
	if p.matched {
		return
	}
	for b := p.w.b; !p.matched; {
		s := b.Shards.serving.Load()
		if shards := b.Shards.loader.incomplete.Load() & s.shards & p.shards; shards != 0 {
			p.loadSubscribers(shards)
		}
		p.premerged = p.cache != nil && p.loadCachedMatches()
		if !p.premerged {
			b.router.Match(p.m.Topic, &p.matches)
		}
		p.localShards, p.matched = s.shards, b.Shards.serving.Load() == s
	}
	if p.matches.Steps >= minCachedSteps {
		p.cacheMatches()
	}
}

// publish retains the message if its retain flag is set, routes it, and returns the number of
// matching subscriptions.
//
// An error means that the retained store is full. In that case a QoS 1 or 2 message that the
// publisher can resend is not routed. Any other message is routed anyway.
func (p *Publication) publish() (receivers int, err error) {
	defer p.m.Return()
	if p.m.Retain && (p.routing == nil || !p.routing.alreadyRetained) {
		p.w.retaining.Add(1)
		defer p.w.retaining.Add(1)
		err = p.retain(true)
		if err == ErrOlder { // it is delivered, but the newer retained message stays
			p.version, err = 0, nil
		} else {
			p.w.b.Retained.bridged.onRetained(p.m)
		}
		if err != nil {
			p.w.Count(RetainedRefused, 1)
			if p.sender == senderClient && p.m.QoS > 0 {
				return 0, err
			}
			p.reportNotRetained()
			if isTenantLimit(err) { // peers do not check these limits, and would store a will
				p.version = 0
			}
		}
	}
	receivers = p.route()
	if receivers == 0 {
		p.w.Count(PublishUnmatched, 1)
	}
	if p.w.traced() {
		p.w.traceMessage(nil, "matched", "", p.m, fmt.Sprint(receivers, " subscriptions"))
	}
	return receivers, err
}

// retain stores the message in the in-memory retained store and, if storage is enabled, on disk.
// isNew is false for a copy of a message that another node already retains.
func (p *Publication) retain(isNew bool) error {
	b, set := p.w.b, p.setVersioned
	m := b.Retained.storedForm(p.m, isNew)
	own := message.Reserved(m.Topic) // the broker's own topics are per node and are not persisted
	if own {
		set = p.setRetained
	}
	isStatus := presence.IsTopic(m.Topic)
	if b.Retained.shards == nil || own || b.sessions == nil && !isStatus {
		_, err := set(m)
		return err
	}
	shard := b.Retained.shards.Shard(sessionstore.TopicShard(m.Topic))
	origin := p.origin
	if origin.IsWill() { // a repeated will has a new version, which every node must get
		origin = nil
	} else if p.isDuplicateIn(shard) {
		return nil
	}
	if isStatus && !p.writesAhead {
		_, err := shard.Retain(sessionstore.CommitWaiters{MayDelay: true}, m, nil, set)
		p.w.MarkDirty()
		return ignoreDeferred(err)
	}
	var waiter sessionstore.CommitWaiter
	if m.QoS > 0 { // QoS 0 has no acknowledgement to defer
		waiter = p.waiter()
	}
	// A will cannot be rejected, so it may use the disk reserve.
	if waiter == nil && p.sender == senderGone {
		waiter = absentWaiter{}
	}
	// Replaceable lets the store skip the write if a later message replaces this one. Allow that
	// only for a QoS 0 message that is not a will. A will must be written promptly, because its
	// session deletes the will as soon as it is published.
	_, err := shard.Retain(sessionstore.CommitWaiters{First: waiter, Replaceable: m.QoS == 0 && p.sender != senderGone}, m, origin, set)
	p.w.MarkDirty()
	return ignoreDeferred(err)
}

func ignoreDeferred(err error) error {
	if err == errWriteDeferred {
		return nil
	}
	return err
}

// setVersioned is like setRetained, but returns ErrOlder if the topic has a newer message.
func (p *Publication) setVersioned(m *message.Message) (version uint64, err error) {
	b := p.w.b
	if p.will != nil {
		if err := p.will.rankWill(); err != nil {
			return 0, err
		}
		p.version = p.will.version
	}
	given := p.version
	if b.peers != nil {
		version, err = p.setRetainedIfNewest(m)
	} else {
		_, err = p.setRetained(m)
	}
	if ignoreDeferred(err) != nil {
		return version, err
	}
	if _, watched := b.Wills.topics.find(m.Topic); watched {
		version = cmp.Or(version, given, b.Retained.nextVersion())
		b.Wills.topics.update(m.Topic, version)
	}
	return version, err
}

// setRetained puts m into the store of retained messages, using the space reserved for it, if any.
func (p *Publication) setRetained(m *message.Message) (version uint64, err error) {
	if p.reserved != nil {
		return 0, p.reserved.retained.Set(m)
	}
	err = p.admitRetained(m)
	if err != nil {
		return 0, err
	}
	return p.w.b.Retained.setRetained(m)
}

// admitRetained returns an error if the retained store must not grow for m. A peer has already
// decided that for its messages.
func (p *Publication) admitRetained(m *message.Message) error {
	switch {
	case p.will != nil && p.w.b.Retained.store.Has(string(m.Topic)):
		return p.w.b.Tenants.admitReplacingWill(m)
	case p.will != nil || p.sender == senderClient && p.origin == nil:
		return p.w.b.Tenants.admitRetained(m)
	}
	return nil
}

// These constants determine when a message for durable sessions is stored as a blob
// (sessionstore.MessageBlob), a single copy that all shards share. Without a blob, each shard
// writes its own copy. The choice depends on the size of the message:
//   - Below blobLeast bytes, a blob is never used, because the saving would not justify an extra
//     log entry.
//   - From blobSize bytes, a blob is always used. A blob is written in pieces, so it does not delay
//     other writes.
//   - In between, a blob is used if it saves at least blobGain bytes.
//
// In a cluster, each shard needs a copy anyway, and a blob costs an extra commit. It is used from
// clusterBlobLeast bytes, if a copy per receiver would take more than clusterBlobTotal bytes.
const (
	clusterBlobLeast = 16 << 10
	clusterBlobTotal = 1 << 20

	blobLeast = 1 << 10
	blobGain  = 64 << 10
	blobSize  = 256 << 10
	// blobReceivers is the number of receivers above which a blob is written without checking
	// whether any of them has a durable session. That check would take too long for one turn.
	blobReceivers = 16 << 10
)

// storeBlob stores the message as a blob shared by all durable sessions, if its size and number of
// receivers justify it.
func (p *Publication) storeBlob() {
	size := p.m.Size()
	if p.w.b.sessions == nil || p.m.QoS == 0 || size < blobLeast {
		return
	}
	many := 1
	switch {
	case p.w.b.sessions.Shared() && p.origin != nil:
		// A shard stores all copies of an outbox message in one proposal, which cannot be split.
		many += max(1, p.w.b.sessions.Headroom()/size)
	case p.w.b.sessions.Shared() && size < clusterBlobLeast:
		return
	case p.w.b.sessions.Shared():
		many += max(1, clusterBlobTotal/size)
	case size < blobSize:
		many += (blobGain + size - 1) / size
	}
	if p.countMatches() > blobReceivers || p.matchesDurable(many) {
		p.blob = p.w.b.sessions.Blob(p.m)
	}
}

// matchesDurable reports whether the message matches enough QoS 1 or 2 subscriptions of durable
// sessions. The parameter many is the minimum number of such subscriptions.
func (p *Publication) matchesDurable(many int) bool {
	p.match()
	if p.unloaded != 0 {
		return true
	}
	p.missing = many
	for _, set := range p.matches.Sets {
		set.Each(p.isDurable)
		if p.missing == 0 {
			return true
		}
	}
	return false
}

// countDurable is the iteration callback of matchesDurable. It returns false once enough durable
// subscriptions have been found.
func (p *Publication) countDurable(s *subscription) bool {
	if s.QoS > 0 && owner(s).hasFlag(isDurable) {
		p.missing--
	}
	return p.missing > 0
}

// isDuplicateIn reports whether the message is an outbox message that shard s has already received.
func (p *Publication) isDuplicateIn(s *sessionstore.Shard) bool {
	return p.repeat != firstRouting && s.Repeated(p.origin)
}

// localDeliveryState records whether an outbox message was already delivered to this node's
// non-durable sessions.
type localDeliveryState uint8

const (
	deliveryUnchecked localDeliveryState = iota
	deliveryFirst
	deliveryRepeated
)

// wasDelivered reports whether this node's non-durable sessions have already received this outbox
// message. That can happen if the previous owner of the publisher's shard routed the message but
// did not remove it from the outbox. The first call also marks the message as delivered for later
// publications.
func (p *Publication) wasDelivered() bool {
	if p.repeat == firstRouting {
		return false
	}
	if p.delivered == deliveryUnchecked {
		p.delivered = deliveryRepeated
		if p.w.b.delivered.Add(p.origin) {
			p.delivered = deliveryFirst
		}
	}
	return p.delivered == deliveryRepeated
}

// route delivers the message to all subscribers of its topic and returns the number of matching
// subscriptions.
//
// Messages from one publisher reach each subscriber in publish order. Before the next message is
// routed, this one has either been delivered or become a broadcast. A broadcast is delivered later,
// but has a sequence number that fixes its place in the order.
func (p *Publication) route() int {
	p.match()
	p.keepOrder()
	p.storeBlob()
	n := p.postponeForUnloaded()
	groups := p.matches.Groups
	if p.durableOnly {
		groups = nil
	} else if len(p.backlogs) > 0 {
		n, groups = n+len(p.backlogs), slices.DeleteFunc(groups, func(g *SharedGroup) bool { return p.HasBacklog(KeyOf(g)) })
	}
	n += len(groups) + p.routeSets()
	var moved uint64
	if p.w.peers != nil {
		var nodes int
		nodes, groups, moved = p.w.peers.Forward(p, groups)
		n, p.forwarded = n+nodes, p.forwarded || nodes > 0
	}
	for _, g := range groups {
		switch {
		case p.deliverToMember(g) || p.storeInBacklog(KeyOf(g)):
		case p.w.peers != nil:
			p.w.peers.ForwardToMember(p, KeyOf(g))
		default:
			p.w.ReportDrop(drop.Event{Reason: drop.NoGroupMember, To: drop.SharedGroup(g.Name), Message: p.m})
		}
	}
	p.end()
	p.w.work.work += len(p.matches.Groups) + len(p.matches.Sets) + p.matches.Steps
	if moved != 0 {
		n += p.routeToShards(moved)
	}
	return n
}

// routeToShards routes the message again, only to the durable sessions of the shards in the bit
// mask.
func (p *Publication) routeToShards(shards uint64) int {
	p.shards = shards
	p.durableOnly = true
	p.version = 0
	p.matched = false
	return p.route()
}

// routeSets delivers the message to the matching non-shared subscriptions and returns their number.
// For a broadcast, a client's overlapping subscriptions count separately.
func (p *Publication) routeSets() int {
	n := p.countMatches()
	switch sets := p.matches.Sets; {
	case len(sets) == 0 || n >= p.w.b.o.BroadcastFrom && p.startBroadcast(n):
		return n
	case len(sets) == 1:
		sets[0].Each(p.deliver)
	default:
		n = p.routeMerged()
	}
	p.w.work.work += n
	return n
}

// end releases the publication's references to its shard writes and its shared blob, if any.
func (p *Publication) end() {
	clear(p.writes)
	p.writes = p.writes[:0]
	p.blob.Release()
	p.blob = nil
}

// deliverTo delivers the message to one subscription, after any earlier broadcasts. It returns true
// so that it can serve as an iteration callback.
func (p *Publication) deliverTo(s *subscription) bool {
	c := owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.isRecipient(c) {
		p.w.deliverBroadcasts(c)
	}
	p.deliverLocked(c, s, &p.plain)
	return true
}

// deliverLocked passes the message to the session that owns s and, if the session can send it now,
// writes it to the connection. The caller must hold c.mu.
func (p *Publication) deliverLocked(c *Client, s *subscription, same *encodedPublishCache) {
	w := p.w
	kept := c.durable
	switch {
	case s.Reach != session.ReachAll && !c.mayReceive(s.Reach, p.m.Topic):
		if w.traced() {
			w.traceMessage(nil, "denied", c.id(), p.m, "the client is not authorized to receive this topic")
		}
		w.recordDenial(c, p.m)
		return
	case !p.isRecipient(c), kept != nil && p.isDuplicateIn(kept.shard), kept == nil && p.wasDelivered():
		return
	case kept != nil:
		kept.requestReattach()
		if p.m.QoS > 0 && s.QoS > 0 && s.Shared() && w.b.queues != nil {
			s = atQoS0(s)
		} else if p.m.QoS > 0 && s.QoS > 0 {
			// Set the waiter that is notified when the session has stored the message. An outbox
			// message needs none here, because recordOutboxArrival registers its waiter.
			delivery := kept.beginDelivery(w)
			delivery.origin, delivery.blob = p.origin, p.blob
			if p.origin == nil {
				delivery.waiter = p.waiterIn(kept.shard, s)
			}
		}
		w.MarkDirty()
	}
	if rewindOf(s) != nil || len(c.readRare().rewinding) > 0 {
		p.deliverWithReplay(c, s)
		return
	}
	if kept != nil && p == w.broadcast.p {
		kept.beginDelivery(w).inBroadcast = true
	}
	d := c.sess.Deliver(w.turn.Now(), p.m, &s.SubOptions, w.Ready(c))
	if kept != nil {
		kept.endDelivery()
		if d.Reason == session.ClientOffline && kept.mayReattach() {
			d = w.b.Shards.parkedMessages.hold(w.b, c, p.m, s)
		}
	}
	w.apply(c, p.m, &d, same)
	if d.Verdict == session.Send {
		p.noteDeliveries(1)
	}
	if len(p.burst.rest) > 0 {
		p.sendRest(c, s, &d)
	}
	if p.m.Retain && d.Verdict != session.Dropped {
		c.readRare().sentDuringReplay.add(w.b, p.m.Topic)
	}
}

// isRecipient reports whether this publication should deliver to client c. A client whose shard is
// moving to or from this node receives the message through the shard's owner instead. The caller
// must hold c.mu.
func (p *Publication) isRecipient(c *Client) bool {
	if c.durable == nil {
		return !p.durableOnly
	}
	return p.shards&p.localShards>>c.durable.shard.Index()&1 != 0 && !p.postponed.includes(c.durable)
}

// Send carries out a session's delivery decision for a message that has a single receiver. The
// caller must hold the client's mutex.
func (w *Worker) Send(c *Client, m *message.Message, d *session.Delivery) { w.apply(c, m, d, nil) }

// Ready reports whether a client is connected and its outbound buffer is below the limit. The
// caller must hold the client's mutex.
func (w *Worker) Ready(c *Client) bool { return c.ready(w.b.limits.Load().MaxOutboundBuffer) }

// apply carries out a session's delivery decision. The cache parameter lets the message's other
// receivers reuse the encoded packet, and is nil if there is only one receiver. The caller must
// hold c.mu.
func (w *Worker) apply(c *Client, m *message.Message, d *session.Delivery, cache *encodedPublishCache) {
	if w.traced() && m != nil {
		w.traceDelivery(c, m, d)
	}
	if w.b.o.Tracer != nil && m != nil && len(m.Props) > telemetry.ContextSize {
		w.recordDeliverySpan(c, m, d)
	}
	switch d.Verdict {
	case session.Send:
		if w.b.topTalkers.Running() != nil {
			w.countTraffic(c, m, false)
		}
		if d.QoS == 1 && c.activeConn.tracking != untracked {
			c.activeConn.describeDelivery(w, c.sess.DescribeDelivery(d.PacketID))
		}
		w.send(c, m, d, cache)
	case session.SendPubrel:
		c.activeConn.sendAck(w, mqtt.PUBREL, d.PacketID, mqtt.Success)
	case session.Held:
		c.durable.runAfterCommit(afterCommitAction{kind: actRelease, id: d.PacketID, number: d.Number, wasQueued: d.WasQueued})
		w.MarkDirty()
	case session.Queued:
		if m.Expires != 0 {
			w.b.messageExpiry.schedule(w.turn.Now(), c)
		}
		if m.IsWatched() && c.activeConn == nil && !c.durable.mayReattach() {
			w.b.Events.announceDelivery(c.id(), m, delivery.Queued, "")
		}
	case session.Dropped:
		// If m is nil, the session had accepted the message earlier and has already reported the
		// drop.
		if reason, lost := d.Reason.Loss(); lost && m != nil {
			w.reportClientDrop(c, m, reason)
		}
	}
}

// send encodes one delivery and writes it to the client's connection.
func (w *Worker) send(c *Client, m *message.Message, d *session.Delivery, same *encodedPublishCache) {
	w.countSent(c.tenant(), d.QoS, 1, len(m.Payload))
	if same != nil && d.Plain() {
		c.activeConn.writeNow(w, same.segment(w, c, m, d))
		return
	}
	if d.QoS > 0 && len(m.Payload) >= message.MinUnpooledSize {
		w.sendLarge(c, m, d)
		return
	}
	c.activeConn.writeNow(w, w.encode(c, m, d))
}

// sendLarge writes a delivery without copying its payload, so that slow receivers share it.
func (w *Worker) sendLarge(c *Client, m *message.Message, d *session.Delivery) {
	kept := m.Keep() // the session has made this copy
	defer kept.Release()
	v, h := c.activeConn.version, d.Head()
	name, props := w.selectFields(c, m, d)
	buf := w.turn.Begin(mqtt.PublishSize(v, h, len(name), len(props), len(m.Payload)) - len(m.Payload))
	header := w.turn.End(mqtt.AppendPublishHeader(buf, v, h, name, props, len(m.Payload)))
	c.activeConn.writeWithPayload(w, header, kept.Payload)
}

// selectFields returns the topic and the properties of m that a delivery to c contains. They are
// valid until the next call.
func (w *Worker) selectFields(c *Client, m *message.Message, d *session.Delivery) (name, props []byte) {
	name, props = m.Topic, m.Props
	if d.Path == session.HidePath {
		w.visible = message.AppendWithoutPath(w.visible[:0], props)
		props = w.visible
	}
	if t := c.tenant(); t != "" {
		name = t.LocalTopic(name)
		if len(props) > 0 {
			w.localProps = t.AppendLocalProps(w.localProps[:0], props)
			props = w.localProps
		}
	}
	if d.OmitTopic {
		name = nil
	}
	return name, props
}

func (w *Worker) encode(c *Client, m *message.Message, d *session.Delivery) netpoll.ArenaSlice {
	v, h := c.activeConn.version, d.Head()
	name, props := w.selectFields(c, m, d)
	buf := w.turn.Begin(mqtt.PublishSize(v, h, len(name), len(props), len(m.Payload)))
	return w.turn.End(mqtt.AppendPublish(buf, v, h, name, props, m.Payload))
}

// clientVariants is the number of values that encodingVariant returns.
const clientVariants = 4

// encodingVariant numbers the kinds of connected clients that get different bytes for one message.
// All receivers of a message that have a tenant have the same one.
func (c *Client) encodingVariant() (i int) {
	if c.activeConn.version == mqtt.V5 {
		i |= 1
	}
	if c.tenant() != "" {
		i |= 2
	}
	return i
}

// encodedPublishCache caches a message's encoding for receivers that get identical bytes: QoS 0, no
// subscription identifier and no topic alias. It has one entry per combination of encodingVariant
// and retain flag.
type encodedPublishCache struct {
	set      [2 * clientVariants]bool
	segments [2 * clientVariants]netpoll.ArenaSlice
	shared   *sharedEncodings // used instead if it is not nil
}

func (p *encodedPublishCache) reset() { clear(p.set[:]) }

func (p *encodedPublishCache) segment(w *Worker, c *Client, m *message.Message, d *session.Delivery) netpoll.ArenaSlice {
	i := c.encodingVariant()
	if d.Retain {
		i += clientVariants
	}
	if p.shared != nil {
		return p.shared.encodeVariant(i, w, c, m, d)
	}
	if !p.set[i] {
		p.segments[i], p.set[i] = w.encode(c, m, d), true
	}
	return p.segments[i]
}
