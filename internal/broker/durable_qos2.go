package broker

import (
	"bytes"
	"errors"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// qos2OutboxEntry is a message of QoS 2, or a will, that is being put into the outbox. It is a
// sessionstore.CommitWaiter, and its mail goes to the loop that its lane is routed by. The shard
// decides about the messages of a lane in the order of their places, and tells each of them by
// itself, so that they are routed in that order whatever else their clients wait for.
type qos2OutboxEntry struct {
	d      *durableSession
	m      *message.Message // kept, to be routed
	origin sessionstore.OutboxOrigin
	sid    uint64 // of the session that has its packet identifier
	id     uint16
	s      *pendingAck // whom to tell; nil for a will
	err    error       // it was refused
}

// publishOnce publishes a message of the client. One of QoS 2 from a durable session is stored
// before anything that is kept comes of it; then receivers is -1 if it is routed later.
func (c *Connection) publishOnce(p *Publication, id uint16) (receivers int, err error) {
	client := c.client
	if p.m.QoS < 2 || !client.is(isDurable) {
		return p.publish()
	}
	// on other nodes there may be some
	if p.m.Retain || p.captured || p.w.b.sessions.Shared() || p.mayReach(1) {
		if p.post(client, id) {
			return -1, nil
		}
		return p.publish()
	}
	client.mu.Lock()
	d := client.durable
	if d == nil || d.ending {
		client.mu.Unlock()
		return p.publish()
	}
	d.gen = d.shard.Take(sessionstore.CommitWaiters{First: d, Second: p.waiter()}, d.sid, id)
	client.mu.Unlock()
	p.w.MarkDirty()
	p.waits = false // nobody else waits for the disk
	return p.publish()
}

// Post has a message for a queue go through the outbox, where that is what makes it exactly once:
// of QoS 2, from a durable session. Then to is told; false when it is another.
func (p *Publication) Post(l *Connection, to AckTarget) bool {
	if p.m.QoS < 2 || !to.client.is(isDurable) {
		return false
	}
	if p.w.b.sessions.Full(p.w.turn.Now()) {
		p.w.Acknowledge(to, RefusedWith(sessionstore.ErrFull))
		return true
	}
	p.waits = true
	if !p.post(to.client, to.ticket.PacketID()) {
		return false
	}
	l.ackWhenSaved(p, p.unsaved(), to, session.PublishAck{})
	return true
}

// post puts a message of QoS 2 into the outbox, to be routed when it is on disk; false when the
// session is not durable. p.pending is told how that ended.
func (p *Publication) post(c *Client, id uint16) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.durable
	if d == nil || d.ending {
		return false
	}
	p.waiter().Expect()
	t := d.newEntry(p.m, p.w.index)
	t.sid, t.id, t.s = d.sid, id, p.pending
	t.origin.Seq, d.gen = d.shard.Post(sessionstore.CommitWaiters{First: d, Second: t}, d.sid, id, t.origin.Lane, t.m)
	p.m.Return()
	p.posted = true
	p.w.MarkDirty()
	if p.w.peers != nil {
		p.w.peers.Pace()
	}
	return true
}

// newEntry begins to put a message into the outbox, in the lane of a loop. The caller holds the
// client's mutex.
func (d *durableSession) newEntry(m *message.Message, loop int) *qos2OutboxEntry {
	if d.routing.Load() == 0 { // else it would overtake those before it
		d.lane = loop
	}
	d.routing.Add(1)
	return &qos2OutboxEntry{d: d, m: m.Keep(), origin: d.shard.Origin(uint16(d.lane), 0)}
}

// Expect implements sessionstore.CommitWaiter.
func (*qos2OutboxEntry) Expect() {}

// Done implements sessionstore.CommitWaiter.
func (t *qos2OutboxEntry) Done(_ uint64, err error) (again bool) {
	t.err = err
	t.d.b.loops[t.origin.Lane].Post(t)
	return false
}

// Mail routes the message, which is on disk unless it was refused.
func (t *qos2OutboxEntry) Mail(turn *netpoll.Turn) {
	w, d := t.d.b.worker(turn), t.d
	if t.err == nil {
		w.relay(&qos2OutboxRouting{b: w.b, loop: turn.Loop(), shard: d.shard, m: t.m, origin: t.origin, sid: t.sid, id: t.id, s: t.s, from: d}, false)
	} else {
		defer d.routing.Add(-1)
		d.shard.Vacate(t.origin.Lane, t.origin.Seq)
		if t.s != nil {
			t.s.Done(0, t.err)
		} else if !errors.Is(t.err, sessionstore.ErrLost) { // else the next owner finds it
			w.publishLast(d.c.id(), t.m, nil)
		}
		t.m.Release()
	}
}

// qos2OutboxRouting is a message of the outbox while it is routed. The publisher is told when all
// the queues that are to have it have answered; the sessions that are to have it will, since it is
// in the outbox.
type qos2OutboxRouting struct {
	b      *Broker
	loop   *netpoll.Loop       // that it is stored in queues by
	shard  *sessionstore.Shard // whose outbox it is
	m      *message.Message    // kept
	origin sessionstore.OutboxOrigin
	sid    uint64 // of the session that it is from
	id     uint16
	s      *pendingAck     // whom to tell; nil for a will, and when the node starts
	from   *durableSession // keeps its lane until queues have the message; nil when the node starts
	ended  func()          // what follows in place of telling

	arrival *pendingAck // waits until it is on disk wherever it belongs
}

// relay routes a message of the outbox, and has it taken out when it is on disk wherever it
// belongs. It is delivered by this loop alone, whatever the number of receivers, so that it is at
// once in all the shards. One that finds no room to be retained is refused, and nobody gets it; but
// one that was in the outbox before this node had it is delivered all the same.
func (w *Worker) relay(o *qos2OutboxRouting, old bool) {
	var r PublishResult
	o.arrival = newPendingAck(w.b, nil) // it ends in finish
	o.arrival.then = o.arrived
	if !bytes.HasPrefix(o.m.Topic, queuePrefix) {
		p := o.begin(w)
		p.again, p.old, p.answered = p.again || old, old, o.s != nil
		n, err := p.publish()
		switch {
		case err != nil:
			w.b.o.Log.Warn("message not retained", "topic", string(o.m.Topic), "error", err)
			if p.answered {
				r = RefusedWith(err)
			}
		case n == 0:
			r.Answer.Code = mqtt.NoMatchingSubscribers
		}
	}
	o.origin.Arrive(o.waiter)
	w.MarkDirty()
	switch {
	case w.queues == nil || r.Answer.Code.IsError():
		o.conclude(w, r)
	case w.turn.Loop() != o.loop:
		o.loop.Post(o)
	default:
		o.enqueue(w, r)
	}
}

// begin puts the message on its way to sessions. In a cluster it may come to any of them again, and
// waits for all.
func (o *qos2OutboxRouting) begin(w *Worker) *Publication {
	p := w.Begin(o.m)
	if p.origin = &o.origin; w.b.sessions.Shared() {
		o.origin.Floor = o.shard.Floor(o.origin.Lane)
		p.again, p.waits, p.pending = true, true, o.arrival
	}
	return p
}

// arrived lets the outbox forget the message. It runs on any goroutine. An error only comes when
// this node ends: then the next owner of the publisher's session routes it again. Or the log of
// some session takes no message of that length, and never will.
func (o *qos2OutboxRouting) arrived(err error) {
	if !o.b.sessions.Shared() {
		o.shard.Sent(&o.origin)
		return
	}
	if err == nil || errors.Is(err, sessionstore.ErrTooLarge) {
		o.shard.Sent(&o.origin)
	}
	o.m.Release()
}

// waiter gives who waits until the message is on disk in a shard of this node.
func (o *qos2OutboxRouting) waiter(s *sessionstore.Shard) sessionstore.CommitWaiter {
	if o.b.peers == nil || !s.Shared() {
		return o.arrival
	}
	return &outboxShardDelivery{o, s.Index()}
}

// outboxShardDelivery is a message of the outbox on its way into a shard that other nodes may lead.
// It is a sessionstore.CommitWaiter. When the shard is lost the message goes to its next owner, in
// its order.
type outboxShardDelivery struct {
	*qos2OutboxRouting
	to int // the shard
}

// Expect implements sessionstore.CommitWaiter.
func (c *outboxShardDelivery) Expect() { c.arrival.Expect() }

// Done implements sessionstore.CommitWaiter.
func (c *outboxShardDelivery) Done(generation uint64, err error) (again bool) {
	if !errors.Is(err, sessionstore.ErrLost) {
		return c.arrival.Done(generation, err)
	}
	c.b.peers.Requeue(c.to, c.m, c.origin.Copy(), c.arrival)
	return false
}

// Mail stores the message in its queues.
func (o *qos2OutboxRouting) Mail(t *netpoll.Turn) { o.enqueue(o.b.worker(t), PublishResult{}) }

// enqueue stores the message in the queue that it is published to, or in those that capture it. A
// queue that has it by now knows it by its place in the outbox. r is the answer if there is none.
func (o *qos2OutboxRouting) enqueue(w *Worker, r PublishResult) {
	from := partition.DedupOrigin{
		Lane: uint32(o.origin.Shard)<<16 | uint32(o.origin.Lane), Seq: o.origin.Seq,
		Floor: o.shard.Floor(o.origin.Lane),
	}
	if !w.queues.Relay(o.m, from, AckTarget{relay: o}) {
		o.conclude(w, r)
	}
}

// conclude takes what became of the message: it is told, once the outbox is right. Of a message
// that is refused, the client may use the packet identifier again, so that the disk must have that
// before.
func (o *qos2OutboxRouting) conclude(w *Worker, r PublishResult) {
	if !r.Answer.Code.IsError() {
		o.finish(r)
		w.MarkDirty()
		return
	}
	if o.s == nil {
		w.b.forgetReceived(o)
	}
	o.shard.Free(sessionstore.CommitWaiters{First: &removalWaiter{func() { o.finish(r) }}}, o.sid, o.id)
	w.MarkDirty()
}

// finish lets the outbox forget the message, and tells. It runs on any goroutine.
func (o *qos2OutboxRouting) finish(r PublishResult) {
	if o.from != nil {
		o.from.routing.Add(-1)
	}
	if !o.b.sessions.Shared() { // else arrived does
		o.m.Release()
	}
	o.arrival.Done(0, nil)
	if o.s != nil {
		o.s.answer = r.Answer
		o.s.Done(0, nil)
	}
	if o.ended != nil {
		o.ended()
	}
}

// forgetReceived lets the session that a message was from use its packet identifier again.
func (b *Broker) forgetReceived(o *qos2OutboxRouting) {
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if d := c.durable; d != nil && d.sid == o.sid && d.shard.Index() == o.origin.Shard {
			c.sess.Pubrel(o.id)
		}
	})
}

// removalWaiter is a sessionstore.CommitWaiter for commands that remove something.
type removalWaiter struct{ then func() }

// Expect implements sessionstore.CommitWaiter.
func (*removalWaiter) Expect() {}

// Done implements sessionstore.CommitWaiter.
func (w *removalWaiter) Done(_ uint64, err error) (again bool) {
	if err == nil {
		w.then()
	}
	return err != nil
}
