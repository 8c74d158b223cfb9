package broker

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// WorkerPeers sends one worker's messages to the other nodes. Only that worker may call its
// methods.
type WorkerPeers interface {
	// HasSubscribers is like Worker.HasSubscribers, for the subscriptions on other nodes.
	HasSubscribers(topic []byte, counts func(SharedGroupKey) bool) bool
	// MatchShards returns a bit mask of the session shards that may have a matching filter.
	MatchShards(topic []byte) uint64
	// CheckPeers returns an error if another node would have to store the QoS 1 or 2 message m, and
	// that node is known to be unable to store it. CheckPeers has no side effects and does not
	// block.
	CheckPeers(m *message.Message) error
	// Forward sends the message to the peers that have subscribers, and returns the number of those
	// peers. The publication's waiter is notified when those peers have the message.
	//
	// groups lists the matching shared subscription groups that have local members. The localGroups
	// result is the subset of those groups that this node must deliver to. gainedShards is a bit
	// mask of the session shards that this node began serving after the message was matched against
	// the subscriptions. The caller must deliver to those shards locally.
	Forward(p *Publication, groups []*SharedGroup) (nodes int, localGroups []*SharedGroup, gainedShards uint64)
	// CountMembersWithRoom returns the number of a group's connected members on the peers that are
	// not busy. The group's filter must match the topic name.
	CountMembersWithRoom(name []byte, with SharedGroupKey) int
	// ForwardToMember handles a QoS 1 or 2 message for a shared subscription group that currently
	// has no local member. The message goes to a member on another node, or to a member that later
	// appears on this node.
	ForwardToMember(p *Publication, with SharedGroupKey)
	// Pace applies back pressure: it pauses reading from the worker's current publisher while too
	// many messages are being held until their shards have an owner.
	Pace()
	// WhenKnown arranges for the callback to run once all live peers have learned of the
	// subscriptions made on this node so far, or after a timeout. The callback may run on any
	// goroutine. If the peers are already up to date, WhenKnown returns false and does not run the
	// callback.
	WhenKnown(done func()) bool
	// WhenReceived is like WhenKnown for the messages that this node has routed so far.
	WhenReceived(done func()) bool
	// IsVacant reports whether this node has told its peers that it is drained and unused. The
	// peers then do not wait for it to receive subscriptions and retained messages.
	IsVacant() bool
	// EndVacancy makes the peers wait for this node again. It calls done, on any goroutine, once
	// this node has received everything that they sent without waiting.
	EndVacancy(done func())
	// RequestTakeover asks the peers to close their connections for clientID, so that this node can
	// accept the client. The user parameter is the client's username. Once the peers have
	// responded, the callback runs, on any goroutine. The callback's contested argument is true if
	// a peer keeps its connection open because that connection belongs to a different user. If
	// there are no peers to contact, RequestTakeover returns false and does not run the callback.
	//
	// The durable parameter is true if the session will be durable and is owned by this node. In
	// that case, RequestTakeover contacts the peers only if one of them may have taken over
	// clientID.
	RequestTakeover(clientID, user string, durable bool, done func(contested bool)) bool
	// Connected reports that a client has connected to this node and returns a connection number. A
	// later connection of the same client has a higher number, even if that connection is to
	// another node. The will parameter, if not nil, is the will message that a peer publishes if
	// this node fails. Connected is called with the client's mutex held.
	Connected(clientID, user string, will *message.Message) (number uint64)
	// EndTurn sends the data buffered since the previous call.
	EndTurn()
}

// SharedGroup holds the members of a shared subscription on this node.
type SharedGroup = topic.Group[session.Subscription]

// peerWorkerIndexes is the number of Worker.index values reserved for PeerReceivers. If the cluster
// has more peers than that, several receivers share an index.
const peerWorkerIndexes = 8

// UsePeers connects the broker to the other nodes. It must be called before any client connects.
func (b *Broker) UsePeers(p Peers) {
	b.peers = p
}

// EachConnected calls visit for each connected client. The arguments of visit are the client's
// connection number and the values that were passed to WorkerPeers.Connected. visit runs with the
// client's mutex held.
func (b *Broker) EachConnected(visit func(clientID, user string, number uint64, will *message.Message)) {
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.activeConn != nil {
			visit(c.id(), c.user(), c.connNumber, b.Wills.failoverWill(c))
		}
	})
}

// EachNonDurable calls visit for each client without a durable session.
func (b *Broker) EachNonDurable(visit func(clientID string)) {
	b.clients.each(func(c *Client) {
		if !c.hasFlag(isDurable) {
			visit(c.id())
		}
	})
}

// ErrOlder indicates that the topic already has a newer retained message.
var ErrOlder = errors.New("broker: the topic already has a newer retained message")

// setRetainedIfNewest is the cluster variant of setRetained. It stores m only if the topic has no
// newer version. It returns errWriteDeferred if m was stored but must not be written to disk yet.
func (p *Publication) setRetainedIfNewest(m *message.Message) (version uint64, err error) {
	err = p.w.b.peers.Retain(m, p.connection, &p.version, func() error {
		_, err := p.setRetained(m)
		return err
	})
	if err == nil && p.sender == senderPeer && len(m.Payload) > 0 && p.w.b.sessions != nil && p.w.b.peers.DeferRetained(p.version) {
		err = errWriteDeferred
	}
	return p.version, err
}

var errWriteDeferred = errors.New("broker: the retained message will be written to disk once space is available")

// Version returns the version of a retained message (see RetainedVersions.Retain), or 0 if the
// message is not retained.
func (p *Publication) Version() uint64 { return p.version }

// FitsSessionStore reports whether m is small enough to be stored for durable sessions, that is,
// whether it fits in a log entry.
func (b *Broker) FitsSessionStore(m *message.Message) bool {
	return b.sessions == nil || b.sessions.Fits(m.Size())
}

// Now returns the current time on the node's clock, in milliseconds (see package clock).
func (b *Broker) Now() int64 { return b.clock.Now() }

// SharedStrategy returns the configured load balancing strategy for shared subscriptions.
func (b *Broker) SharedStrategy() ShareStrategy { return b.limits.Load().SharedStrategy }

// DeliverToGroup delivers m to a local member of a shared subscription group. If there is such a
// member, the waiter s is notified of the outcome and m is released. The place parameter is the
// message's position in its outbox; place.Seq is 0 if the message is not from an outbox.
func (b *Broker) DeliverToGroup(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter) (found bool) {
	a := newPendingAck(b, nil)
	a.done = func(err error) {
		m.Release()
		if s != nil {
			s.Done(0, err)
		}
	}
	b.poller.Turn(func(t *netpoll.Turn) {
		p := b.worker(t).Begin(m)
		p.pending, p.waits = a, true
		if place.Seq != 0 {
			p.setOrigin(&place)
		}
		found = p.deliverToGroup(with)
		if found {
			p.w.Count(SharedMoved, 1)
		}
	})
	if found {
		a.Done(0, nil)
	}
	return found
}

// DisconnectSubscribers is called when a message to the named topic was lost between nodes. It
// disconnects the non-durable QoS 1 and 2 subscribers of the topic so that they can detect the
// loss. The name AllTopics selects every topic.
//
// It blocks until the connections are closed, so that no subscriber receives a later message after
// the gap.
func (r *PeerReceiver) DisconnectSubscribers(name string) {
	r.turn.Flush()
	r.b.endSubscribers(name)
	r.b.awaitBulkTasks(r.b.stop)
}

// endSubscribers posts a disconnect task for each subscriber affected by
// PeerReceiver.DisconnectSubscribers.
func (b *Broker) endSubscribers(name string) {
	end := func(s *subscription) bool {
		if c := owner(s); s.QoS > 0 && !s.Shared() && leaseSourceOf(s) == nil && !c.hasFlag(isDurable) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.activeConn != nil {
				c.activeConn.conn.Loop().PostBulk((*disconnectAfterMessageLoss)(c.activeConn))
			}
		}
		return true
	}
	if name != AllTopics {
		var matches topic.Matches[subscription]
		b.router.Match([]byte(name), &matches)
		for _, set := range matches.Sets {
			set.Each(end)
		}
		return
	}
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		all := slices.Collect(c.sess.All())
		c.mu.Unlock()
		for _, s := range all {
			end(s)
		}
	})
}

// AllTopics stands for every topic in PeerReceiver.DisconnectSubscribers. It is not a valid topic
// name, so it cannot collide with one.
const AllTopics = "#"

// disconnectAfterMessageLoss is a task that closes the connection of a client that has missed a
// message. It sends no DISCONNECT, so the client sees a network failure; see
// Connection.leaveSession.
type disconnectAfterMessageLoss Connection

func (m *disconnectAfterMessageLoss) RunTask(t *netpoll.Turn) {
	connection := (*Connection)(m)
	if connection.state == connLive {
		connection.becomeClosing()
		connection.conn.Close(t)
		connection.detach(connection.b.worker(t))
	}
}

// PeerReceiver delivers the messages received from one peer. It is used by a single goroutine,
// which writes to clients directly, as an event loop does. That applies back pressure to the peer
// when the event loops or the disk fall behind.
type PeerReceiver struct {
	b    *Broker
	turn netpoll.Turn
	w    *Worker
}

// NewPeerReceiver returns a receiver for the peer with the given node number.
func (b *Broker) NewPeerReceiver(node uint64) *PeerReceiver {
	a := &PeerReceiver{b: b}
	a.w = b.newWorker(len(b.loops) + int(node%peerWorkerIndexes))
	a.w.turn, a.turn.State = &a.turn, a.w
	return a
}

// PeerParallelism returns the number of PeerReceivers that may work for one peer at a time, and the
// fewest messages that are worth another one.
func (b *Broker) PeerParallelism() (receivers, messagesEach int) {
	if b.o.SlowFailover > 0 {
		return 3, 1
	}
	return min(len(b.loops)/2, 16), 4
}

// Turn runs the deliver callback as one turn, and flushes the resulting output. The callback may
// call PeerReceiver.Deliver. If too many broadcasts are unfinished afterwards, Turn blocks to slow
// the peer down; see Publication.pausePublisher.
func (r *PeerReceiver) Turn(deliver func()) {
	r.b.poller.TurnWith(&r.turn, func(*netpoll.Turn) { deliver() })
	if resumed := r.w.peerResumed; resumed != nil {
		r.w.peerResumed = nil
		select {
		case <-resumed:
		case <-r.b.stop:
		}
	}
}

// awaitBulkTasks blocks until the event loops have run the bulk tasks posted so far, or cancel is
// closed.
func (b *Broker) awaitBulkTasks(cancel <-chan struct{}) {
	for _, l := range b.loops {
		passed := make(chan struct{})
		l.DoBulk(func(*netpoll.Turn) { close(passed) })
		select {
		case <-passed:
		case <-cancel:
			return
		}
	}
}

// loopBarrier returns a channel that is closed once l has run all previously posted tasks.
func loopBarrier(l *netpoll.Loop) <-chan struct{} {
	passed := make(chan struct{})
	l.Do(func(*netpoll.Turn) { close(passed) })
	return passed
}

// Now returns the time of the current turn on the node's clock.
func (r *PeerReceiver) Now() int64 { return r.turn.Now() }

// LocalRecipients specifies which clients on this node receive a message from a peer.
type LocalRecipients struct {
	Clean bool // deliver to non-shared subscriptions of non-durable sessions
	// Bit mask of the shards whose durable sessions receive the message.
	Shards uint64
	// Shared subscription groups in which one member receives the message.
	SharedGroups []SharedGroupKey
	Version      uint64 // retained message version (see RetainedVersions.Retain); 0 if not retained
	// Live means that the message has just been published, and is not part of a retained sync.
	Live bool
	// Unmatched is a bit mask of the shards in which the sender knows no subscriber of a live
	// retained message, and to which it therefore never sends the message.
	Unmatched uint64
	// Origin is the message's outbox position, used to detect duplicates. Its Seq is 0 if the
	// message is not from an outbox.
	Origin sessionstore.OutboxOrigin
	Stamp  message.NodeTimestamp // timestamp of the message
}

// PeerDeliveryResult is the outcome of delivering a peer's message. The zero value means that all
// recipients have it.
type PeerDeliveryResult struct {
	UnservedShards uint64 // bit mask of the requested shards that this node does not serve
	// Missed holds the indexes of the LocalRecipients.SharedGroups that have no member on this
	// node.
	Missed []int
	// Err is non-nil if it is unknown whether the message was stored on disk. It applies to the
	// recipients that are not listed in UnservedShards or Missed.
	Err error
	// NotRetained reports that the retained store was full.
	NotRetained bool
}

// Deliver delivers m to the given recipients. The bytes of m may be borrowed from a read buffer.
//
// The waits result reports whether the outcome is still pending. If it is false, the returned
// PeerDeliveryResult is final. If it is true, Deliver has called newCallback, whose result receives
// the final outcome later: when the durable sessions have the message on disk, or when the write
// ends with an unknown outcome. That callback may run on any goroutine.
func (r *PeerReceiver) Deliver(m *message.Message, to *LocalRecipients, newCallback func() func(PeerDeliveryResult)) (o PeerDeliveryResult, waits bool) {
	isStatus := presence.IsTopic(m.Topic)
	if isStatus && !r.b.Presence.AcceptFromPeer(m, to.Version, to.Live) {
		return o, false
	}
	m.Stamp = to.Stamp
	p := r.w.Begin(m)
	p.sender, p.waits = senderPeer, m.QoS > 0
	p.shards, p.durableOnly = to.Shards, !to.Clean
	if to.Origin.Seq != 0 {
		place := to.Origin
		p.setOrigin(&place)
	}
	var unmatched uint64
	p.version = to.Version
	if p.version != 0 {
		p.w.retaining.Add(1)
		defer p.w.retaining.Add(1)
		if err := p.retain(to.Live); err == nil && to.Live {
			// The peer may not know a new subscriber yet, which has found the topic empty.
			p.durableOnly, unmatched = false, to.Unmatched
		} else if err == nil && isStatus {
			// Any subscriber may have read the previous status while the link was down.
			p.durableOnly, unmatched = false, allShards
		} else if err != nil && err != ErrOlder {
			o.NotRetained = true
			p.w.Count(RetainedRefused, 1)
			p.reportNotRetained()
			r.b.o.Log.Warn("failed to retain message from another node", "topic", string(m.Topic), "error", err)
		}
	}
	p.match()
	p.shards |= unmatched // after the match, because a new subscriber needs no loading
	p.storeBlob()
	p.postponeForUnloaded()
	o.UnservedShards = to.Shards &^ p.localShards
	if !p.durableOnly || to.Shards != o.UnservedShards {
		p.routeSets()
	}
	for i, with := range to.SharedGroups {
		// If the group has no member here, report that, so that the sender tries another node.
		if !p.deliverToGroup(with) {
			o.Missed = append(o.Missed, i)
		}
	}
	p.end()
	p.recordOutboxArrival()
	m.Return()
	r.turn.FlushIfFull()
	waiting := p.pending
	if waiting == nil {
		return o, false
	}
	result, done := o, newCallback()
	waiting.done = func(err error) {
		result.Err = err
		done(result)
	}
	waiting.Done(0, nil) // routing is complete; release the initial count
	return o, true
}

// recordOutboxArrival marks this outbox message as received in each affected shard, so that
// duplicates can be detected. It does nothing for other messages.
func (p *Publication) recordOutboxArrival() {
	if p.origin != nil {
		p.origin.Arrive(func(*sessionstore.Shard) sessionstore.CommitWaiter { return p.waiter() })
		p.w.MarkDirty()
	}
}

// RemoteShards returns a bit mask of the message's target shards that this node does not serve.
func (p *Publication) RemoteShards() uint64 { return p.shards &^ p.localShards }

// DurableOnly reports whether the message is for durable sessions only, because all other
// subscribers have already received it.
func (p *Publication) DurableOnly() bool { return p.durableOnly }

// Origin returns the message's outbox position, or nil if it is not from an outbox.
func (p *Publication) Origin() *sessionstore.OutboxOrigin { return p.origin }

// RequeuedMessage is the argument of ShardRoutes.Requeue.
type RequeuedMessage struct {
	Message *message.Message          // the callee takes its own reference
	Origin  sessionstore.OutboxOrigin // the zero value unless the message is from an outbox
	Waiter  sessionstore.CommitWaiter // if not nil, gets one call of Done, without a call of Expect
	// Sequence and Ticket are set if the publisher resends the message after a failure.
	Sequence *PublishSequence
	Ticket   session.AckTicket
}

// DeliverHeld delivers a message that was held while a shard had no owner to the sessions of that
// shard. It is called before this node starts serving the shard. The callback is always called,
// either when the message is on disk or when the write has failed.
func (b *Broker) DeliverHeld(m *message.Message, place sessionstore.OutboxOrigin, shard int, done func(error)) {
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		a := newPendingAck(b, nil)
		a.done = done
		p := w.Begin(m)
		p.shards, p.durableOnly, p.waits, p.pending = 1<<shard, true, true, a
		if place.Seq != 0 {
			p.setOrigin(&place)
		}
		p.loadSubscribers(p.shards & b.Shards.loader.incomplete.Load())
		p.match()
		p.localShards |= 1 << shard
		p.storeBlob()
		p.routeSets()
		p.end()
		p.recordOutboxArrival()
		if b.sessions.Latest(shard).Closed() { // its subscribers may have been missing from memory
			a.Done(0, sessionstore.ErrLost)
			return
		}
		a.Done(0, nil)
	})
}

// DeliveredHere reports whether the message at the given outbox position was delivered to a
// non-durable session on this node.
func (b *Broker) DeliveredHere(place *sessionstore.OutboxOrigin) bool { return b.delivered.Has(place) }

// Throttle pauses reading from the connection whose packets the worker is processing, and returns
// that connection. It returns nil if there is no such connection, or if this call did not pause the
// connection. Use Connection.ResumeReadingLater to resume.
func (w *Worker) Throttle() *Connection {
	if w.reading == nil || w.reading.state != connLive || !w.reading.PauseReading(StopPeers) {
		return nil
	}
	return w.reading
}

// ResumeReadingLater resumes reading from a connection that Worker.Throttle paused. It may be
// called from any goroutine.
func (c *Connection) ResumeReadingLater() { c.Post((*resumeReading)(c)) }

// resumeReading is a task that resumes reading from a connection.
type resumeReading Connection

func (r *resumeReading) RunTask(*netpoll.Turn) { (*Connection)(r).ResumeReading(StopPeers) }

// subackAfterPropagation sends a SUBACK once the subscription has reached the other nodes and is on
// disk, and then runs the callback. This guarantees that the client receives any message published
// on any node after the SUBACK.
func (c *Connection) subackAfterPropagation(w *Worker, p encodablePacket, done func(*Connection, *Worker)) {
	if w.peers != nil {
		m := &subackTask{connection: c}
		if w.peers.WhenKnown(func() { c.Post(m) }) {
			// WhenKnown's callback may already have posted m, but setting its fields here is safe:
			// m runs on this event loop, and so only after the current handler returns.
			m.packet, m.done = p.Append(nil, c.version), done
			if w.propagating == nil {
				w.propagating = map[*Connection]int{}
			}
			w.propagating[c]++
			m.replay = c.client.readRare().replay
			if m.replay != nil {
				m.replay.suback.Store(m)
			}
			return
		}
	}
	c.replyAfterCommit(w, p, done)
}

// subackTask is a task that sends a SUBACK once the subscription has reached the other nodes.
type subackTask struct {
	connection *Connection
	packet     encodedPacket
	done       func(*Connection, *Worker)
	replay     *retainedReplay // waits for this task; may be nil
}

func (s *subackTask) RunTask(t *netpoll.Turn) {
	if s.replay != nil {
		s.replay.suback.CompareAndSwap(s, nil)
	}
	c := s.connection
	w := c.b.worker(t)
	if w.propagating[c]--; w.propagating[c] == 0 {
		delete(w.propagating, c)
	}
	if len(w.propagating) == 0 {
		w.propagating = nil // free the map, which may have grown large
	}
	if c.state == connLive {
		c.replyAfterCommit(w, s.packet, s.done)
		if c.rare != nil && c.rare.awaitsOrder {
			c.ResumeReading(stopQuota)
		}
	}
}

// awaitsSubscriptions reports whether a PUBLISH must stay unread, because some node does not know a
// subscription of its connection yet. That node could otherwise drop the reply to a request.
func (c *Connection) awaitsSubscriptions(w *Worker) bool {
	if len(w.propagating) == 0 || w.propagating[c] == 0 || w.closing == c {
		return false
	}
	c.ensureRare().awaitsOrder = true
	return true
}
