package broker

import (
	"bytes"
	"errors"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// qos2OutboxEntry is a QoS 2 message or a will message that is being written to the outbox. The
// outbox stores such messages on disk until they have been routed. It has one lane (an ordered
// sequence of messages) per event loop.
//
// The entry implements sessionstore.CommitWaiter: once the message is committed, the entry posts
// itself as a task to its lane's event loop. The shard reports the commits of a lane's entries one
// at a time and in order, so the entries are also routed in order.
type qos2OutboxEntry struct {
	d        *durableSession
	m        *message.Message          // holds a reference until the message is routed
	origin   sessionstore.OutboxOrigin // the client's mutex guards origin.Seq and sid
	sid      uint64                    // session that holds the packet identifier
	id       uint16
	s        *pendingAck // the publisher's acknowledgement; nil for a will
	err      error       // set if the write failed
	reserved *reservedSpace
	resend   *expectedResend // see AckTarget; nil unless a queue may reject the message

	version    uint64                   // see Publication.rankAhead
	disconnect message.DisconnectWindow // set for a retained will

	// The client's mutex guards these fields; see followOutbox.
	followers []outboxFollower
	isRouted  bool
}

// outboxFollower is a message that waits behind an outbox message; see followOutbox.
type outboxFollower struct {
	m       *message.Message // holds a reference
	version uint64           // see Publication.rankAhead
}

// rankAhead assigns the version of a retained message that was just read but is routed later. It
// returns 0 if the message needs no version. The version cannot be assigned during routing, because
// the client may by then have retained a newer message through another node.
func (p *Publication) rankAhead() uint64 {
	if !p.m.Retain || p.w.peers == nil || bytes.HasPrefix(p.m.Topic, queuePrefix) {
		return 0
	}
	return p.w.b.peers.Rank(p.m, p.connection)
}

// awaitsEarlierPublishes reports whether a PUBLISH must stay unread until the client's earlier ones
// are acknowledged, so that all of them take effect in the order sent. That is the case when the
// client changes to or from QoS 2. A later message could overtake a QoS 2 message that waits in the
// outbox. In the other direction, an earlier QoS 1 message that is repeated after a failure would
// arrive after the QoS 2 message, which is not repeated.
//
// A connection that is about to end cannot wait; see followOutbox. The caller must hold the
// client's mutex, and must treat true like session.ErrQuota.
func (c *Connection) awaitsEarlierPublishes(w *Worker, qos byte) bool {
	client := c.client
	if client.durable == nil || client.hasFlag(sentQoS2) == (qos == 2) {
		return false
	}
	waits := w.closing != c && client.sess.AwaitAcks()
	if c.ensureRare().awaitsOrder = waits; !waits {
		client.setFlag(sentQoS2, qos == 2)
	}
	return waits
}

// followOutbox queues a QoS 0 or 1 message behind the connection's last outbox message, and returns
// true. It returns false if the outbox message is already routed. A queued message gets no
// acknowledgement, so the connection must be about to end.
func (c *Connection) followOutbox(p *Publication) bool {
	version := p.rankAhead()
	c.client.mu.Lock()
	defer c.client.mu.Unlock()
	e := c.ensureRare().lastOutboxEntry
	if e == nil || e.isRouted {
		return false
	}
	e.followers = append(e.followers, outboxFollower{p.m.Keep(), version})
	p.m.Return()
	return true
}

// routeFollowers routes the messages from followOutbox.
func (e *qos2OutboxEntry) routeFollowers(w *Worker) {
	c := e.d.c
	c.mu.Lock()
	followers, user := e.followers, c.user()
	e.followers, e.isRouted = nil, true
	c.mu.Unlock()
	for _, f := range followers {
		m := f.m
		if !w.b.isQueueTopic(m.Topic) {
			w.setTimestamp(m)
			w.recordMessage(c.id(), user, m, -1)
		}
		w.routeOwn(&reliableRouting{m: m, clientID: c.id(), origin: w.b.Wills.newWillOrigin(), version: f.version}, firstRouting)
		m.Release()
	}
}

// isRouting reports whether a message of the client is in the outbox, and has not been routed.
func (c *Client) isRouting() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.durable != nil && c.durable.routing.Load() > 0
}

// publishExactlyOnce publishes a QoS 2 message from a durable session. The message is recorded on
// disk before any destination stores a durable copy of it. A message that goes through the outbox
// is routed later; publishExactlyOnce then returns -1 as the number of receivers.
func (c *Connection) publishExactlyOnce(p *Publication, id uint16, capture QueueCapture) (receivers int, err error) {
	client := c.client
	if p.needsOutbox(client) || client.isRouting() && c.b.sessions.Fits(p.m.Size()) {
		if p.reserved, err = p.reserveSpace(capture); err != nil {
			return 0, err
		}
		if p.appendToOutbox(client, id, nil) {
			return -1, nil
		}
		defer p.reserved.release()
		return p.publish()
	}
	client.mu.Lock()
	d := client.durable
	if d == nil || d.ending {
		client.mu.Unlock()
		return p.publish()
	}
	d.gen = d.shard.StorePacketID(sessionstore.CommitWaiters{First: d, Second: p.waiter()}, d.sid, id)
	client.mu.Unlock()
	p.w.MarkDirty()
	p.waits = false // the acknowledgement waits only for the packet identifier to be stored
	return p.publish()
}

// SendViaOutbox routes a queue message through the outbox if it is a QoS 2 message from a durable
// session. Exactly-once delivery requires this. In that case SendViaOutbox returns true, and the
// outcome is reported to the AckTarget. For any other message it does nothing and returns false.
func (p *Publication) SendViaOutbox(connection *Connection, to AckTarget) bool {
	if p.m.QoS < 2 || !to.client.hasFlag(isDurable) {
		return false
	}
	if p.w.b.sessions.Full() {
		p.w.Acknowledge(to, RefusedWith(sessionstore.ErrFull))
		return true
	}
	p.waits = true
	if !p.appendToOutbox(to.client, to.ticket.PacketID(), to.resend) {
		return false
	}
	connection.ackWhenSaved(p, p.unsaved(), to, session.PublishAck{})
	return true
}

// appendToOutbox writes a QoS 2 message to the outbox, to be routed once it is committed. The
// result is reported to the publication's pending acknowledgement. appendToOutbox returns false if
// the session is not durable.
func (p *Publication) appendToOutbox(c *Client, id uint16, resend *expectedResend) bool {
	version := p.rankAhead()
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.durable
	if d == nil || d.ending {
		return false
	}
	p.waiter().Expect()
	t := d.newEntry(p.m, p.w.index)
	t.sid = d.sid
	t.id = id
	t.s = p.pending
	t.reserved = p.reserved
	t.resend = resend
	t.version = version
	if c.activeConn != nil && c.activeConn == p.w.reading {
		c.activeConn.ensureRare().lastOutboxEntry = t
	}
	t.origin.Seq, d.gen = d.shard.Post(sessionstore.CommitWaiters{First: d, Second: t}, d.sid, id, t.origin.Lane, t.m, version)
	p.m.Return()
	p.inOutbox = true
	p.w.MarkDirty()
	if p.w.peers != nil {
		p.w.peers.Pace()
	}
	return true
}

// newEntry returns an outbox entry for m, to be routed by the given event loop. If earlier messages
// of the session are still being routed, the event loop that routes those messages is used instead,
// to preserve the order. The caller must hold the client's mutex.
func (d *durableSession) newEntry(m *message.Message, loop int) *qos2OutboxEntry {
	if d.routing.Load() == 0 { // switching loops while messages are being routed could reorder them
		d.lane = uint16(loop)
	}
	d.routing.Add(1)
	return &qos2OutboxEntry{d: d, m: m.Keep(), origin: d.shard.Origin(d.lane, 0)}
}

// Expect implements sessionstore.CommitWaiter.
func (*qos2OutboxEntry) Expect() {}

// Done implements sessionstore.CommitWaiter.
func (e *qos2OutboxEntry) Done(_ uint64, err error) (again bool) {
	e.err = err
	e.d.b.loops[e.origin.Lane].Post(e)
	return false
}

// RunTask routes the committed message, or handles the failure to store it.
func (e *qos2OutboxEntry) RunTask(turn *netpoll.Turn) {
	w, d := e.d.b.worker(turn), e.d
	// The entry can be committed before appendToOutbox has stored origin.Seq. The writer holds the
	// client's mutex until then, so read the fields under that mutex.
	d.c.mu.Lock()
	origin, sid := e.origin, e.sid
	d.c.mu.Unlock()
	if e.s == nil {
		defer d.unroutedWills.Add(-1)
	} else {
		defer e.routeFollowers(w)
	}
	if e.err == nil {
		w.routeReliably(&reliableRouting{
			b: w.b, loop: turn.Loop(), shard: d.shard, m: e.m, origin: origin, sid: sid, id: e.id, s: e.s, from: d, reserved: e.reserved, resend: e.resend,
			isWill: e.s == nil, disconnect: e.disconnect, version: e.version,
		}, firstRouting)
	} else {
		defer d.routing.Add(-1)
		d.shard.Vacate(origin.Lane, origin.Seq)
		e.reserved.release()
		switch lost := errors.Is(e.err, sessionstore.ErrLost); {
		case e.s != nil && lost:
			e.s.Done(0, e.err)
		case e.s != nil: // the message was not routed, so it can still be rejected
			e.s.answer = RefusedWith(e.err).Answer
			e.s.Done(0, nil)
		case !lost: // a will message; if the shard was lost, its next owner publishes it instead
			w.routeOwn(&reliableRouting{m: e.m, clientID: d.c.id(), origin: w.b.Wills.newWillOrigin(), isWill: true, disconnect: e.disconnect}, firstRouting)
		}
		e.m.Release()
	}
}
