package broker

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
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

// rankAhead returns the version of a retained message that was just read and is routed later, or 0
// if it needs none. By then, the client may have retained a newer message through another node.
func (p *Publication) rankAhead() uint64 {
	if !p.m.Retain || p.w.peers == nil || bytes.HasPrefix(p.m.Topic, queuePrefix) {
		return 0
	}
	return p.w.b.peers.Rank(p.m, p.connection)
}

// awaitsEarlierPublishes reports whether a PUBLISH must stay unread until the client's earlier ones
// are acknowledged, so that all of them take effect in the order sent. That is the case when the
// client changes to or from QoS 2. A QoS 2 message waits for the outbox, where a later message
// could overtake it. After a failure, it is also not repeated, whereas an earlier QoS 1 message is.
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

// publishOnce publishes a message from the client. A QoS 2 message from a durable session is
// recorded on disk before any destination stores a durable copy of the message. A message that goes
// through the outbox is routed later; publishOnce then returns -1 as the number of receivers.
func (c *Connection) publishOnce(p *Publication, id uint16, capture QueueCapture) (receivers int, err error) {
	client := c.client
	if p.m.QoS < 2 || !client.hasFlag(isDurable) {
		return p.publish()
	}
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
	// The entry can be committed before its writer, which holds the mutex, has stored these.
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

// reliableRouting is a message that the broker repeats until every destination has it, because no
// client would resend it: an outbox message, a will or an event.
//
// The publisher of an outbox message is acknowledged once all destination queues have responded.
// The acknowledgement does not wait for the subscribers' sessions, because the outbox guarantees
// delivery to those sessions.
type reliableRouting struct {
	b      *Broker
	loop   *netpoll.Loop             // event loop that writes the message to queues
	shard  *sessionstore.Shard       // shard whose outbox holds the message; nil if it is in none
	m      *message.Message          // holds a reference
	origin sessionstore.OutboxOrigin // zero if destinations do not detect duplicates
	sid    uint64                    // the publisher's session
	id     uint16
	s      *pendingAck // the publisher's acknowledgement; nil for a will or a recovered message
	// The from field is the publisher's session, or nil for a message recovered from disk. Until
	// the queues have responded to this message, the session's later messages are routed by the
	// same event loop.
	from *durableSession
	// restored is the publisher's session if the message was recovered from disk and that session
	// still exists. Otherwise it is nil.
	restored *durableSession
	ended    func() // called when routing of a recovered message ends; may be nil

	reserved *reservedSpace
	resend   *expectedResend
	backlogs []*queues.Queue // see publicationState.backlogs
	arrival  *pendingAck     // completes when all destinations have stored the message

	// These fields are for a will.
	isWill     bool
	guarded    bool                     // see GuardedWill
	arrived    bool                     // all destinations have the will
	repeats    uint8                    // see repeatNewerRetained
	disconnect message.DisconnectWindow // zero unless the will is retained
	rankedAt   uint64                   // the current version at the last call of rankWill

	// version is that of a retained message, or 0 if it gets one when it is routed. It is also 0
	// for a will that is older than the topic's retained message.
	version uint64

	// These fields are for a message that is in no outbox.
	clientID        string
	alreadyRetained bool         // this node need not store the retained message
	withheld        bool         // skip queues and durable sessions; see status.Routing
	onArrival       func()       // called, from any goroutine, when arrival completes; may be nil
	attempt         queueAttempt // owned by loop

	mu         sync.Mutex       // the event loops deliver a broadcast concurrently
	deliveries []*shardDelivery // guarded by mu
}

// queueAttempt is the progress of a will or an event toward its queues. The first attempt shares
// the batches of client messages, so that the client's next message does not overtake it.
type queueAttempt uint8

const (
	firstAttempt   queueAttempt = iota
	failedAttempt               // a queue was unavailable
	orderedAttempt              // repeated until it succeeds, like an outbox message
)

// retriesAfter reports whether a queue's failure r leads to another attempt. o may be nil.
func (o *reliableRouting) retriesAfter(r PublishResult) bool {
	final := r == RefusedWith(partition.ErrFull) || r == RefusedWith(partition.ErrTooLarge)
	if o == nil || o.shard != nil || o.attempt == orderedAttempt || final || o.b.Wills.unroutedBytes.Load() > maxUnroutedBytes {
		return false
	}
	o.attempt = failedAttempt
	return true
}

// maxUnroutedBytes limits the wills and events that wait for a queue without a leader. Above the
// limit, further ones get a single attempt, and a failure is reported as a drop.
const maxUnroutedBytes = 64 << 20

// routeOwn routes a will or an event that is in no outbox. o.m may be borrowed.
func (w *Worker) routeOwn(o *reliableRouting, repeat repeatKind) {
	defer o.m.Return()
	o.m = o.m.Keep()
	o.b, o.loop = w.b, cmp.Or(w.turn.Loop(), w.b.loops[0])
	w.b.Wills.unroutedBytes.Add(unroutedSize(o.m))
	w.routeReliably(o, repeat)
}

// unroutedSize returns what m counts toward maxUnroutedBytes.
func unroutedSize(m *message.Message) int64 {
	const overhead = 512
	return int64(m.Size() + overhead)
}

// routeReliably routes a message, and calls onStored once all destinations have stored it. repeat
// is maybeInherited if the message was recovered from disk or from a failed node.
//
// If the retained store is full, a client's new message is rejected and not delivered. Any other
// message is still delivered.
func (w *Worker) routeReliably(o *reliableRouting, repeat repeatKind) {
	var r PublishResult
	// Space was reserved for the message when it entered the outbox. Release that space only on
	// return, by which time the queues have reserved their own.
	defer o.reserved.release()
	o.arrival = newPendingAck(w.b, nil) // held open until the finish method calls Done
	o.arrival.done = o.onStored
	if o.isWill {
		w.b.Wills.inFlight.add(o.m.Sender)
		if w.peers != nil {
			w.b.Wills.inFlight.add(o.m.Sender)
			defer w.b.Wills.awaitReceipts(o.m.Sender)
		}
	}
	if !bytes.HasPrefix(o.m.Topic, queuePrefix) {
		if o.s != nil { // the message history requires the timestamp of the current turn
			w.setTimestamp(o.m)
		}
		if w.queues != nil && !o.withheld {
			o.backlogs = w.queues.MatchBacklogs(o.m, nil)
		}
		p := o.begin(w, repeat)
		p.backlogs = o.backlogs
		n, err := p.publish()
		switch {
		case err != nil:
			w.b.o.Log.Warn("failed to store retained message", "topic", string(o.m.Topic), "error", err)
			if p.sender == senderClient {
				r = RefusedWith(err)
			}
		case n == 0:
			r.Answer.Code = mqtt.NoMatchingSubscribers
		}
		if o.s != nil && err == nil {
			c := o.from.c
			c.mu.Lock()
			user := c.user()
			c.mu.Unlock()
			w.recordMessage(c.id(), user, o.m, n)
			// A message recovered from disk is not added to the history, and the shard's previous
			// owner may not have added it either. Record a gap in that case.
		} else if h := w.b.history.recorder; repeat == maybeInherited && o.shard != nil && h != nil {
			h.AddGap(w.turn.Now(), o.m.Topic)
		}
	}
	o.origin.Arrive(o.waiter)
	w.MarkDirty()
	switch {
	case w.queues == nil || o.withheld || r.Answer.Code.IsError():
		o.handleResult(w, r)
	case w.turn.Loop() != o.loop:
		o.loop.Post(o)
	default:
		o.enqueue(w, r)
	}
}

// begin starts the publication to subscribers. In a cluster, the message stays in the outbox until
// all sessions have stored it. It may then reach a session more than once, so the shards
// deduplicate it.
func (o *reliableRouting) begin(w *Worker, repeat repeatKind) *Publication {
	p := w.Begin(o.m)
	p.repeat, p.reserved = repeat, o.reserved
	if o.disconnect.Latest != 0 {
		p.will = o
	}
	if o.s != nil {
		p.sender = senderClient
	}
	if o.m.Retain {
		p.version = o.version
	}
	switch {
	case o.shard == nil:
		p.sender, p.routing = senderGone, o
		if o.withheld {
			p.shards = 0
		}
	case w.b.sessions.Shared():
		o.origin.Floor = o.shard.Floor(o.origin.Lane)
	default:
		p.origin = &o.origin
		return p
	}
	p.waits, p.pending = true, o.arrival
	if o.origin.Seq != 0 {
		p.setOrigin(&o.origin)
	}
	return p
}

// onStored is called, from any goroutine, once all destinations have reported a result.
func (o *reliableRouting) onStored(err error) {
	if err == nil && o.mayFollowNewer() {
		o.arrived = true
		o.b.Wills.late.add(o)
		return
	}
	o.complete(err)
}

// complete ends the routing. It removes the message from the outbox if err is nil, or if err is
// ErrTooLarge, for which a retry would fail again.
//
// Any other error means that this node is stopping. The message then stays in the outbox, and the
// next owner of the publisher's session routes it again.
func (o *reliableRouting) complete(err error) {
	defer o.m.Release()
	switch {
	case o.shard == nil:
		if o.onArrival != nil {
			o.onArrival()
		}
		o.b.Wills.unroutedBytes.Add(-unroutedSize(o.m))
	case err == nil || errors.Is(err, sessionstore.ErrTooLarge) || !o.b.sessions.Shared():
		o.shard.Sent(&o.origin)
	}
}

// waiter returns the CommitWaiter for writing the message to the local shard s.
func (o *reliableRouting) waiter(s *sessionstore.Shard) sessionstore.CommitWaiter {
	if o.b.peers == nil || !s.Shared() {
		return o.arrival
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	i := slices.IndexFunc(o.deliveries, func(d *shardDelivery) bool { return d.to == s })
	if i < 0 {
		i, o.deliveries = len(o.deliveries), append(o.deliveries, &shardDelivery{reliableRouting: o, to: s})
	}
	return o.deliveries[i]
}

// shardDelivery is the sessionstore.CommitWaiter for writing a message to a replicated shard. If
// this node loses the shard, the message is requeued for the next owner, in its original order.
type shardDelivery struct {
	*reliableRouting
	to       *sessionstore.Shard
	requeued atomic.Bool // once is enough, because the next owner delivers to the whole shard
}

// Expect implements sessionstore.CommitWaiter.
func (d *shardDelivery) Expect() { d.arrival.Expect() }

// Done implements sessionstore.CommitWaiter.
func (d *shardDelivery) Done(generation uint64, err error) (again bool) {
	if !errors.Is(err, sessionstore.ErrLost) {
		return d.arrival.Done(generation, err)
	}
	if d.requeued.Swap(true) {
		return d.arrival.Done(generation, nil)
	}
	d.b.peers.Requeue(d.to.Index(), RequeuedMessage{Message: d.m, Origin: d.origin.Copy(), Waiter: d.arrival})
	return false
}

// RunTask stores the message in its queues.
func (o *reliableRouting) RunTask(t *netpoll.Turn) { o.enqueue(o.b.worker(t), PublishResult{}) }

// enqueue stores the message in the queue that it is addressed to, or in the queues that capture
// its topic. Queues detect duplicates by the message's outbox position. If the message goes to no
// queue, r is reported as the result.
func (o *reliableRouting) enqueue(w *Worker, r PublishResult) {
	var from partition.DedupOrigin
	to := AckTarget{relay: o, resend: o.resend, admitted: !o.rejectable()}
	if o.shard != nil {
		from = partition.DedupOrigin{
			Lane: uint32(o.origin.Shard)<<16 | uint32(o.origin.Lane), Seq: o.origin.Seq,
			Floor: o.shard.Floor(o.origin.Lane),
		}
	}
	if !w.queues.Relay(o.m, o.backlogs, o.findPublisher(), from, to) {
		o.handleResult(w, r)
	}
}

// findPublisher returns the identity of the publisher, as far as it is still known.
func (o *reliableRouting) findPublisher() queues.Publisher {
	d := cmp.Or(o.from, o.restored)
	if d == nil {
		return queues.Publisher{ClientID: o.clientID}
	}
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	return queues.Publisher{ClientID: d.c.id(), Username: d.c.user()}
}

// rejectable reports whether a queue may still reject the message.
func (o *reliableRouting) rejectable() bool {
	recovered := o.from == nil && o.shard != nil
	if !bytes.HasPrefix(o.m.Topic, queuePrefix) {
		// The message is on an ordinary topic that a queue captures. The queue may reject it only
		// if it is a will (o.s is nil); other messages have already reached subscribers.
		return !recovered && o.s == nil
	}
	// In a cluster, a recovered message cannot be rejected: the publisher may already have resent
	// the message and received an acknowledgement. A standalone node can reject the message,
	// because the node accepts no clients until the result is known.
	return !recovered || !o.b.sessions.Shared()
}

// handleResult completes routing with the result r. A rejection is committed to the outbox before
// the publisher is notified, because the publisher may then reuse the packet identifier.
func (o *reliableRouting) handleResult(w *Worker, r PublishResult) {
	if o.attempt == failedAttempt {
		o.attempt = orderedAttempt
		o.loop.Post(o)
		return
	}
	if r.Unknown { // retrying cannot help, and the queue has already reported the drop
		r = PublishResult{}
	}
	if !r.Answer.Code.IsError() || o.shard == nil {
		o.finish(r)
		w.MarkDirty()
		return
	}
	if d := o.restored; d != nil {
		d.c.mu.Lock()
		if d.c.durable == d {
			d.c.sess.Pubrel(o.id)
		}
		d.c.mu.Unlock()
	}
	o.shard.Reject(sessionstore.CommitWaiters{First: &removalWaiter{func() { o.finish(r) }}}, &o.origin, o.sid, o.id)
	w.MarkDirty()
}

// finish reports the result to the publisher and allows the message to be removed from the outbox.
// It may be called from any goroutine.
func (o *reliableRouting) finish(r PublishResult) {
	if d := cmp.Or(o.from, o.restored); d != nil {
		d.routing.Add(-1)
	}
	if o.isWill {
		o.b.Wills.inFlight.remove(o.m.Sender)
	}
	if o.mayFollowNewer() { // do not wait for the arrival, which a failed node delays
		o.b.Wills.late.add(o)
	} else {
		o.arrival.Done(0, nil)
	}
	if o.s != nil {
		o.s.answer = r.Answer
		o.s.Done(0, nil)
	}
	if o.ended != nil {
		o.ended()
	}
}

// removalWaiter is a sessionstore.CommitWaiter for commands that remove data. Such a command is
// retried after a failure, and the callback runs once it is committed.
type removalWaiter struct{ done func() }

// Expect implements sessionstore.CommitWaiter.
func (*removalWaiter) Expect() {}

// Done implements sessionstore.CommitWaiter.
func (w *removalWaiter) Done(_ uint64, err error) (again bool) {
	if err == nil {
		w.done()
	}
	return err != nil
}
