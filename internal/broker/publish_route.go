package broker

import (
	"fmt"
	"sync"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/telemetry"
	"github.com/millrace-mq/millrace/mqtt"
)

// spreadFrom is the number of receivers from which a message is shared out over the
// loops, each writing to its own connections. Below, waking another loop costs more than
// the writes that it would do.
const spreadFrom = 128

// match finds the subscriptions to its topic, once, and which shards were served here at that
// moment: the router has all that their sessions subscribe to.
func (p *Publication) match() {
	if p.matched {
		return
	}
	for b := p.w.b; !p.matched; {
		s := b.serving.Load()
		if p.memory == nil || !p.recall() {
			b.router.Match(p.m.Topic, &p.matches)
		}
		p.here, p.matched = s.shards, b.serving.Load() == s
	}
	if p.matches.Steps >= worthRemembering {
		p.remember()
	}
}

// publish keeps the message if it is to be retained, routes it, and gives the number of
// subscriptions that matched. The error tells that the store of retained messages has no room. Then
// nobody gets a message that the publisher may send again; any other is routed all the same.
func (p *Publication) publish() (receivers int, err error) {
	defer p.m.Return()
	if p.m.Retain {
		p.w.retaining.Add(1)
		defer p.w.retaining.Add(1)
		err = p.retain()
		p.w.b.arrivals.stored(p.m)
		if err != nil {
			p.w.Count(RetainedRefused, 1)
			if p.answered && p.m.QoS > 0 {
				return 0, err
			}
		}
	}
	if receivers = p.route(); receivers == 0 {
		p.w.Count(PublishUnmatched, 1)
	}
	if p.w.traced() {
		p.w.noteMessage(nil, "matched", "", p.m, fmt.Sprint(receivers, " subscriptions"))
	}
	return receivers, err
}

// retain puts the message into the store of retained messages, and into the state.
func (p *Publication) retain() error {
	b, m, set := p.w.b, p.m, p.w.b.setRetained
	own := message.Reserved(m.Topic) // it is said again soon, and by each node of itself
	if b.peers != nil && !own {
		set = p.setNewest
	}
	if b.sessions == nil || own {
		_, err := set(m)
		return err
	}
	shard := b.retainedState.Shard(sessionstore.TopicShard(m.Topic))
	if p.wasHere(shard) {
		return nil
	}
	var waiter sessionstore.CommitWaiter
	if m.QoS > 0 { // else nobody waits
		waiter = p.waiter()
	}
	_, err := shard.Retain(sessionstore.CommitWaiters{First: waiter}, m, p.origin, set)
	p.w.MarkDirty()
	return err
}

// A message for durable sessions is written down by each of their shards. It is written once for
// all of them (sessionstore.MessageBlob) where that spares blobGain bytes or more, and from
// blobSize bytes on in any case, as blobs are written in pieces, and others need not wait for the
// whole. Below blobLeast a reference spares nothing worth its own entry in the log.
const (
	blobLeast = 1 << 10
	blobGain  = 64 << 10
	blobSize  = 256 << 10
)

// storeOnce stores the message for all sessions together if that is worth it.
func (p *Publication) storeOnce() {
	size := len(p.m.Payload)
	if p.w.b.sessions == nil || p.m.QoS == 0 || size < blobLeast {
		return
	}
	many := 1
	if size < blobSize {
		many += (blobGain + size - 1) / size
	}
	if p.mayReach(many) {
		p.blob = p.w.b.sessions.Blob(p.m)
	}
}

// full tells whether the message must be refused because the disk is full: it would have to be
// stored. One that clears what is retained makes room.
func (p *Publication) full() bool {
	b, m := p.w.b, p.m
	if b.sessions == nil || m.QoS == 0 || m.Retain && len(m.Payload) == 0 || !b.sessions.Full(p.w.turn.Now()) {
		return false
	}
	return m.Retain || p.mayReach(1)
}

// mayReach tells whether so many subscriptions to its topic are of durable sessions, at QoS 1 or 2.
func (p *Publication) mayReach(many int) bool {
	p.match()
	p.missing = many
	for _, set := range p.matches.Sets {
		if set.Each(p.isDurable); p.missing == 0 {
			return true
		}
	}
	for _, g := range p.matches.Groups {
		if g.Members.Each(p.isDurable); p.missing == 0 {
			return true
		}
	}
	return false
}

// countDurable looks for durable sessions, until it has found enough.
func (p *Publication) countDurable(s *subscription) bool {
	if s.QoS > 0 && owner(s).is(isDurable) {
		p.missing--
	}
	return p.missing > 0
}

// wasHere tells whether a message of an outbox has been in a shard before.
func (p *Publication) wasHere(s *sessionstore.Shard) bool { return p.again && s.Repeated(p.origin) }

// localDeliveryState says whether clients of this node whose sessions are not durable have had a
// message.
type localDeliveryState uint8

const (
	unclear localDeliveryState = iota
	anew
	before
)

// wasDelivered tells whether clients of this node whose sessions are not durable have had a message
// of an outbox: from the owner that its publisher had before, which may have left it there.
func (p *Publication) wasDelivered() bool {
	if !p.again {
		return false
	}
	if p.delivered == unclear {
		if p.delivered = before; p.w.b.delivered.Add(p.origin) {
			p.delivered = anew
		}
	}
	return p.delivered == before
}

// route delivers the message to everybody who subscribed to its topic, and gives the number of
// subscriptions that matched.
//
// Order: messages of one publisher reach a subscriber in the order of publishing. A
// publisher's messages all pass through its loop, and a loop either writes to a client
// itself or mails to the client's loop; lanes see to it that it does not write past
// its own mail.
func (p *Publication) route() int {
	p.match()
	p.storeOnce()
	groups := p.matches.Groups
	if p.durableOnly {
		groups = nil
	}
	n, moved := len(groups)+p.routeSets(), uint64(0)
	if p.w.peers != nil {
		var nodes int
		nodes, groups, moved = p.w.peers.Forward(p, groups)
		n, p.forwarded = n+nodes, p.forwarded || nodes > 0
	}
	for _, g := range groups {
		if s := p.pick(g); s != nil {
			p.deliverToMember(s)
		} else if p.w.peers != nil {
			p.w.peers.ForwardToMember(p, KeyOf(g))
		}
	}
	p.end()
	p.w.work.work += n + len(p.matches.Sets) + p.matches.Steps
	if moved != 0 {
		p.shards, p.durableOnly, p.version, p.matched = moved, true, 0, false
		n += p.route()
	}
	return n
}

// routeSets delivers the message to those who do not share it with others.
func (p *Publication) routeSets() int {
	switch sets := p.matches.Sets; len(sets) {
	case 0:
		return 0
	case 1:
		n := sets[0].Len()
		if p.spreads(n) {
			sets[0].Each(p.bucket)
			p.spread()
		} else {
			sets[0].Each(p.deliver)
		}
		return n
	default:
		return p.routeMerged()
	}
}

// spreads tells whether the message is shared out over the loops. One of an outbox is not, whatever
// the number of receivers, so that it is at once in all the shards.
func (p *Publication) spreads(receivers int) bool {
	return receivers >= spreadFrom && len(p.buckets) > 1 && p.origin == nil
}

// end lets go of what was stored for all sessions together.
func (p *Publication) end() {
	p.blob.Release()
	p.blob = nil
}

// deliverTo gives the message to one receiver: now, or by the mail of the loop
// that has earlier mail for it.
func (p *Publication) deliverTo(s *subscription) bool {
	if w := p.w; w.index != outside && p.origin == nil {
		if to := int(owner(s).loop.Load()); to != w.index && w.b.lane(w.index, to).Load() > 0 {
			p.buckets[to] = append(p.buckets[to], s)
			p.mail(to)
			return true
		}
	}
	p.deliverToClient(s)
	return true
}

func (p *Publication) bucketOf(s *subscription) bool {
	to := int(owner(s).loop.Load())
	p.buckets[to] = append(p.buckets[to], s)
	return true
}

// spread mails the other loops their receivers and then serves its own.
func (p *Publication) spread() {
	own := p.w.index
	for to := range p.buckets {
		if to != own && len(p.buckets[to]) > 0 {
			p.mail(to)
		}
	}
	if own == outside || own >= len(p.buckets) {
		return
	}
	for _, s := range p.buckets[own] {
		p.deliverToClient(s)
	}
	clear(p.buckets[own])
	p.buckets[own] = p.buckets[own][:0]
}

// deliverToMember gives the message to the member of a group that was chosen for it, wherever
// others get it.
func (p *Publication) deliverToMember(s *subscription) {
	p.shards, p.here, p.durableOnly = allShards, allShards, false
	from, ok := sharedSource(s)
	if p.origin == nil && !p.last || p.w.peers == nil || !ok {
		p.deliverTo(s)
		return
	}
	with := SharedGroupKey{from.group, from.filter}
	if p.origin == nil {
		p.deliverOrMove(s, with, sessionstore.OutboxOrigin{})
		return
	}
	place, again, had, of := p.origin, p.again, p.delivered, p.origin.OfGroup(from.whole)
	p.origin, p.again, p.delivered = &of, true, unclear
	if p.seeks {
		p.deliverTo(s)
		p.arrive()
	} else {
		p.deliverOrMove(s, with, place.Copy())
	}
	p.origin, p.again, p.delivered = place, again, had
}

// deliverOrMove gives the message to a member, and to another one if that one's shard is lost
// before the message is in it.
func (p *Publication) deliverOrMove(s *subscription, with SharedGroupKey, place sessionstore.OutboxOrigin) {
	to := p.waiter()
	if to != nil {
		to.Expect()
	}
	pending, waits, last := p.pending, p.waits, p.last
	p.pending, p.waits, p.last = p.w.b.moving(p.m.Keep(), with, place, to), true, false
	p.deliverTo(s)
	p.arrive()
	p.pending.Done(0, nil)
	p.pending, p.waits, p.last = pending, waits, last
}

// crossLoopDelivery is a message for several clients of one loop.
type crossLoopDelivery struct {
	b           *Broker
	m           *message.Message
	from, to    int
	receivers   []*subscription
	pending     *pendingAck // who waits for what is stored, nil for nobody
	shards      uint64      // see Publication
	durableOnly bool
	last        bool
	blob        *sessionstore.MessageBlob // nil unless it is stored
}

var crossLoopDeliveries = sync.Pool{New: func() any { return new(crossLoopDelivery) }}

// mail sends the message, with the receivers of bucket to, to that loop.
func (p *Publication) mail(to int) {
	w, l := p.w, crossLoopDeliveries.Get().(*crossLoopDelivery)
	l.b, l.m, l.from, l.to = w.b, p.m.Keep(), w.index, to
	l.receivers, p.buckets[to] = p.buckets[to], l.receivers[:0]
	if p.waits && p.m.QoS > 0 && w.b.sessions != nil {
		p.waiter().Expect()
		l.pending = p.pending
	}
	p.blob.Hold()
	l.blob, l.shards, l.durableOnly, l.last = p.blob, p.shards&p.here, p.durableOnly, p.last
	if w.index != outside {
		w.b.lane(w.index, to).Add(1)
	}
	w.b.loops[to].Post(l)
}

// Mail delivers the message on the loop that it was for.
func (l *crossLoopDelivery) Mail(t *netpoll.Turn) {
	p := l.b.worker(t).Begin(l.m)
	p.waits, p.pending, p.blob = l.pending != nil, l.pending, l.blob
	p.shards, p.here, p.durableOnly, p.last = l.shards, l.shards, l.durableOnly, l.last
	for _, s := range l.receivers {
		p.deliverToClient(s)
	}
	p.end()
	if l.pending != nil {
		l.pending.Done(0, nil)
	}
	l.m.Release()
	if l.from != outside {
		l.b.lane(l.from, l.to).Add(-1)
	}
	clear(l.receivers)
	l.m, l.b, l.pending, l.blob, l.receivers = nil, nil, nil, nil, l.receivers[:0]
	crossLoopDeliveries.Put(l)
}

// deliverToClient puts the message into one client's session and, if it is to be sent now, onto its
// connection.
func (p *Publication) deliverToClient(s *subscription) {
	w, c := p.w, owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := c.durable
	switch {
	case s.Reach != session.ReachAll && !c.mayHave(s.Reach, p.m.Topic):
		if w.traced() {
			w.noteMessage(nil, "denied", c.id(), p.m, "the client may not have it")
		}
		return
	case !p.isFor(c), kept != nil && p.wasHere(kept.shard), kept == nil && p.wasDelivered():
		return
	case kept != nil:
		if p.m.QoS > 0 && s.QoS > 0 {
			// else Origin.Arrive says who waits
			if kept.place, kept.blob = p.origin, p.blob; p.origin == nil {
				kept.waiter = p.waiterIn(kept.shard)
			}
		}
		w.MarkDirty()
	}
	if r := rewindOf(s); r != nil {
		r.arrive(w, p.m)
		return
	}
	d := c.sess.Deliver(w.turn.Now(), p.m, &s.SubOptions, w.Ready(c))
	if kept != nil {
		kept.waiter, kept.place, kept.blob = nil, nil, nil
	}
	w.apply(c, p.m, &d, &p.plain)
	if len(p.burst.rest) > 0 {
		p.sendRest(c, s, &d)
	}
	if p.m.Retain && d.Verdict != session.Dropped {
		c.has().news.note(w.b, p.m.Topic)
	}
}

// isFor tells whether a client is among those that the message is for. One whose shard comes to
// this node, or leaves it, gets it from the shard's owner. The caller holds c.mu.
func (p *Publication) isFor(c *Client) bool {
	if c.durable == nil {
		return !p.durableOnly
	}
	return p.shards&p.here>>c.durable.shard.Index()&1 != 0
}

// Send does what a session decided about a message that nobody else gets now. The caller holds the
// client's mutex.
func (w *Worker) Send(c *Client, m *message.Message, d *session.Delivery) { w.apply(c, m, d, nil) }

// Ready tells whether a client is connected and reads what it is sent. The caller holds its mutex.
func (w *Worker) Ready(c *Client) bool { return c.ready(w.b.limits.Load().MaxOutboundBuffer) }

// apply does what a session decided about a message. same is what was encoded of it for others, nil
// where nobody else gets it now. The caller holds c.mu.
func (w *Worker) apply(c *Client, m *message.Message, d *session.Delivery, same *encodedPublishCache) {
	if w.traced() && m != nil {
		w.noteDelivery(c, m, d)
	}
	if w.b.o.Tracer != nil && m != nil && len(m.Props) > telemetry.ContextSize {
		w.spanOfDelivery(c, m, d)
	}
	switch d.Verdict {
	case session.Send:
		if x := w.b.topTalkers.running.Load(); x != nil {
			x.count(w, c, m, false)
		}
		w.send(c.link, m, d, same)
	case session.SendPubrel:
		c.link.sendAck(w, mqtt.PUBREL, d.PacketID, mqtt.Success)
	case session.Held:
		c.durable.later(afterCommitAction{kind: actRelease, id: d.PacketID, number: d.Number})
		w.MarkDirty()
	case session.Dropped:
		w.dropped(c, m, d.Reason, 1)
		w.recordDrop(c, m, d.Reason)
	}
	if d.Lapsed > 0 {
		w.dropped(c, m, session.Expired, int(d.Lapsed))
	}
	if d.Evicted > 0 {
		w.dropped(c, m, session.QueueFull, int(d.Evicted))
	}
}

// send encodes one delivery and hands it to the connection.
func (w *Worker) send(l *Connection, m *message.Message, d *session.Delivery, same *encodedPublishCache) {
	w.Count(PublishSent0+Counter(d.QoS), 1)
	w.Count(PublishBytesSent, len(m.Payload))
	w.Count(PacketsSent, 1)
	if same != nil && d.Plain() {
		l.putNow(w, same.segment(w, l.version, m, d))
		return
	}
	l.putNow(w, w.encode(l.version, m, d))
}

func (w *Worker) encode(v mqtt.Version, m *message.Message, d *session.Delivery) netpoll.ArenaSlice {
	h := d.Head()
	name := m.Topic
	if d.OmitTopic {
		name = nil
	}
	buf := w.turn.Begin(mqtt.PublishSize(v, h, len(name), len(m.Props), len(m.Payload)))
	return w.turn.End(mqtt.AppendPublish(buf, v, h, name, m.Props, m.Payload))
}

// encodedPublishCache holds a message as encoded for receivers that all get the
// same bytes: QoS 0, no subscription identifier, no alias. One per version and retain flag.
type encodedPublishCache struct {
	set      [4]bool
	segments [4]netpoll.ArenaSlice
}

func (p *encodedPublishCache) reset() { p.set = [4]bool{} }

func (p *encodedPublishCache) segment(w *Worker, v mqtt.Version, m *message.Message, d *session.Delivery) netpoll.ArenaSlice {
	i := 0
	if v == mqtt.V5 {
		i |= 1
	}
	if d.Retain {
		i |= 2
	}
	if !p.set[i] {
		p.segments[i], p.set[i] = w.encode(v, m, d), true
	}
	return p.segments[i]
}
