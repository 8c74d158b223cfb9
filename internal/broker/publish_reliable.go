package broker

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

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

	// version is the version of a retained message, or 0 if the version is assigned during routing.
	// It is also 0 for a will that is older than the topic's retained message.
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
