package broker

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// publishWill publishes the will message of a client whose connection or session has ended.
//
// If the session is durable and outlives the connection, the will is moved atomically from the
// session to its outbox, so that the session's next owner cannot publish the will again. A
// reconnecting client waits for that move, so the client's new messages follow the will.
//
// In all other cases the will's copy, in the ended session or on the peers, is deleted only after
// every destination has the will. s, if not nil, waits for that.
func (w *Worker) publishWill(c *Client, left *disconnectLeftovers, s *pendingAck) {
	m, d := left.will.Message(w.turn.Now(), c.sess.Sender()), left.departure.continuingSession()
	w.b.recordDisconnect(left.will, 0)
	disconnect := left.will.Disconnect
	if left.guarded != 0 && m.Retain && w.b.closing.Load() && w.b.peers.IsInMinority() && !w.b.peers.IsConfirmedAlive() {
		w.retainWillForPeers(c, left.will, m)
		return
	}
	if left.guarded != 0 {
		// A stopping node does not wait until it is sure that no peer has published the will.
		if !w.b.DeliveredHere(new(sessionstore.WillOrigin(left.guarded))) {
			w.publishGuardedWill(GuardedWill{Message: m, ClientID: c.id(), Connection: left.guarded, Disconnect: disconnect})
		}
		return
	}
	w.countWill(c.id(), m)
	if d == nil {
		o := &reliableRouting{m: m, clientID: c.id(), origin: w.b.newWillOrigin(), isWill: true, disconnect: disconnect}
		if s != nil {
			s.Expect()
			o.onArrival = func() { s.Done(0, nil); w.b.flushState() }
		}
		w.routeOwn(o, firstRouting)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t := d.newEntry(m, c.loopIndex())
	t.id, t.disconnect = sessionstore.WillID, disconnect
	w.b.watchWillTopic(m.Topic, disconnect)
	d.unroutedWills.Add(1)
	head := d.head()
	t.sid, t.origin.Seq, d.gen = d.shard.PostWill(sessionstore.CommitWaiters{First: t, Second: d}, d.sid, &head, t.origin.Lane, t.m, disconnect)
	m.Return()
	w.MarkDirty()
}

// newWillOrigin returns an origin for a will that only this node can publish. A standalone node
// never repeats a will, and needs none.
func (b *Broker) newWillOrigin() sessionstore.OutboxOrigin {
	if b.peers == nil {
		return sessionstore.OutboxOrigin{}
	}
	return sessionstore.WillOrigin(b.peers.NextConnectionNumber())
}

// GuardedWill is the will message of a non-durable session, of which the peers hold copies.
type GuardedWill struct {
	Message    *message.Message
	ClientID   string
	Connection uint64 // connection number, by which destinations recognize a repeated will
	Inherited  bool   // the client's node has failed, and may have begun to publish the will

	Disconnect message.DisconnectWindow // ignored unless the will is retained
}

// PublishWill publishes a will message that was held or inherited. The will is dropped if its
// author is no longer authorized to publish it. A stopping node leaves the will to its peers.
func (b *Broker) PublishWill(will GuardedWill) {
	if m := will.Message; !b.IsStillAuthorized(m) || b.isWillRevoked(will.ClientID, m.Author) || IsEventTopic(m.Topic) {
		b.reportDeniedWill(will.ClientID, m.Topic)
		b.peers.Disconnected(will.ClientID, will.Connection)
	} else if !b.closing.Load() {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).publishGuardedWill(will) })
	}
}

func (w *Worker) publishGuardedWill(will GuardedWill) {
	repeat := firstRouting
	if will.Inherited {
		repeat = maybeInherited
	}
	if !will.Message.Retain {
		will.Disconnect = message.DisconnectWindow{}
	}
	w.countWill(will.ClientID, will.Message)
	w.routeOwn(&reliableRouting{
		m: will.Message, clientID: will.ClientID, origin: sessionstore.WillOrigin(will.Connection),
		isWill: true, guarded: true, disconnect: will.Disconnect,
		onArrival: func() { w.b.peers.Disconnected(will.ClientID, will.Connection) },
	}, repeat)
}

// countWill counts a will message that is about to be published, timestamps it and records it in
// the history.
func (w *Worker) countWill(client string, m *message.Message) {
	w.Count(WillsPublished, 1)
	w.setTimestamp(m)
	w.recordMessage(client, "", m, -1)
}

// absentWaiter is a no-op sessionstore.CommitWaiter for a message that no publisher waits for or
// resends. When disk space is low, a shard stores only messages that have a waiter, so a message
// without a publisher needs this placeholder.
type absentWaiter struct{}

// Expect implements sessionstore.CommitWaiter.
func (absentWaiter) Expect() {}

// Done implements sessionstore.CommitWaiter.
func (absentWaiter) Done(uint64, error) (again bool) { return false }

// waiterIn returns the waiter for the message's commit in shard s, or nil.
func (p *Publication) waiterIn(s *sessionstore.Shard) sessionstore.CommitWaiter {
	switch {
	case p.routing != nil:
		return p.routing.waiter(s)
	case p.sender == senderGone && !p.waits:
		return absentWaiter{}
	}
	return p.waiter()
}

// heldWills holds will messages that are deferred for one of two reasons:
//   - The client disconnected while this node could not tell whether its peers had declared it
//     dead. If the peers have done so, they publish the will themselves.
//   - The session is not durable, and the will's grace period has not ended.
type heldWills struct {
	// publishing is held by PublishHeldWills so that Stop cannot interrupt that method. It is
	// acquired before other locks.
	publishing sync.Mutex
	mu         sync.Mutex
	byClient   map[string][]heldWill // guarded by mu
	// deadline, if not 0, is the awake time at which all grace periods end.
	deadline atomic.Int64
}

type heldWill struct {
	clientID, user string
	number         uint64 // connection number
	held           int64  // when the will was deferred, in node time
	due            int64  // end of the grace period, in awake time
	m              *message.Message
	disconnect     message.DisconnectWindow
}

// holdWill defers a will message until two conditions hold: the time dueAt has been reached, and
// this node is certain that no peer will publish the message. dueAt is in awake time (see
// Broker.awake). The caller must hold c.mu.
func (b *Broker) holdWill(c *Client, will *session.Will, dueAt int64) {
	m := will.Message(b.clock.Now()+max(0, dueAt-b.awake()), c.sess.Sender())
	defer m.Return()
	b.watchWillTopic(will.Topic, will.Disconnect)
	h := &b.wills
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byClient == nil {
		h.byClient = map[string][]heldWill{}
	}
	h.byClient[c.id()] = append(h.byClient[c.id()], heldWill{c.id(), c.user(), c.connNumber, b.clock.Now(), dueAt, m.Keep(), will.Disconnect})
}

// HasHeldWills reports whether any will message waits for PublishHeldWills.
func (b *Broker) HasHeldWills() bool {
	b.wills.mu.Lock()
	defer b.wills.mu.Unlock()
	return len(b.wills.byClient) > 0
}

// HasUnroutedWills reports whether a published will or event has not reached all destinations yet.
func (b *Broker) HasUnroutedWills() bool { return b.unroutedBytes.Load() > 0 }

// PublishHeldWills publishes the will messages that holdWill deferred and whose grace period has
// ended. The parameter before is a time in milliseconds on the node's clock; wills that were
// deferred at or after that time stay deferred.
//
// Call PublishHeldWills periodically while this node is certain that no peer will publish those
// wills. It does nothing once Stop has been called.
func (b *Broker) PublishHeldWills(before int64) {
	b.wills.publishing.Lock()
	defer b.wills.publishing.Unlock()
	if b.closing.Load() {
		return
	}
	var all []heldWill
	now, deadline := b.awake(), b.wills.deadline.Load()
	b.dropHeldWills(func(h *heldWill) bool {
		due := h.held < before && (now >= h.due || deadline != 0 && now >= deadline)
		if due {
			h.m.Keep()
			all = append(all, *h)
		}
		return due
	})
	slices.SortFunc(all, func(x, y heldWill) int { return cmp.Compare(x.number, y.number) })
	for _, h := range all {
		b.PublishWill(GuardedWill{Message: h.m, ClientID: h.clientID, Connection: h.number, Disconnect: h.disconnect})
		h.m.Release()
	}
}

// dropHeldWills discards the held will messages for which the callback returns true.
func (b *Broker) dropHeldWills(which func(h *heldWill) bool) {
	b.wills.mu.Lock()
	defer b.wills.mu.Unlock()
	for id := range b.wills.byClient {
		b.wills.dropOfClient(id, which)
	}
}

// dropOfClient is like Broker.dropHeldWills for one client. The caller must hold mu.
func (h *heldWills) dropOfClient(id string, which func(h *heldWill) bool) {
	list := slices.DeleteFunc(h.byClient[id], func(w heldWill) bool {
		drop := which(&w)
		if drop {
			w.m.Release()
		}
		return drop
	})
	if len(list) == 0 {
		delete(h.byClient, id)
	} else {
		h.byClient[id] = list
	}
}

// forgetHeldWill discards the held will of a client that has reconnected to any node. Publishing it
// now would place it after the client's newer messages.
func (b *Broker) forgetHeldWill(clientID, user string, number uint64) {
	b.wills.mu.Lock()
	defer b.wills.mu.Unlock()
	b.wills.dropOfClient(clientID, func(h *heldWill) bool { return h.number < number && !BlocksTakeover(h.user, user) })
}

// scheduleExpiry sets a timer for an offline client's next deadline: publishing its delayed will
// message or expiring its session. A client uses one timer entry however often it reconnects.
func (b *Broker) scheduleExpiry(c *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasFlag(dead) || c.activeConn != nil {
		return
	}
	if due, ok := c.sess.Schedule(); ok {
		b.expiry.At(due, c)
	}
}

// onExpiry publishes a client's delayed will message or expires its session, whichever is due. It
// does nothing if the client has reconnected.
func (b *Broker) onExpiry(due int64, c *Client) {
	now := b.awake()
	c.mu.Lock()
	c.sess.TimerFired(due)
	if c.hasFlag(dead) || c.activeConn != nil {
		c.mu.Unlock()
		return
	}
	if until := c.durable.reattachDeadline(); now < until {
		c.mu.Unlock()
		b.expiry.At(until, c)
		return
	}
	will, ends := c.sess.Expire(now)
	if will != nil && c.durable != nil {
		c.durable.token = 0 // the client must reconnect in order to announce itself again
	}
	will = b.filterDueWill(c, will)
	c.mu.Unlock()
	if will != nil || ends {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			if will != nil {
				c.mu.Lock()
				left := disconnectLeftovers{will: will, departure: c.beginCleanup(false)}
				c.mu.Unlock()
				w.processLeftovers(c, left)
			}
			c.mu.Lock()
			number := w.eventNumber(c)
			c.mu.Unlock()
			if ends && w.expire(c, now) {
				w.Count(SessionsExpired, 1)
				w.announceExpiry(c, number)
			}
		})
	}
	b.scheduleExpiry(c)
}

// expire removes a client whose session has expired and reports whether it did. It does nothing if
// the client has reconnected.
func (w *Worker) expire(c *Client, now int64) bool {
	gone := func(c *Client) bool { return c.activeConn == nil && c.sess.Ended(now) }
	if !w.b.clients.remove(c, gone) {
		return false
	}
	c.mu.Lock()
	left := w.endSession(c)
	c.mu.Unlock()
	w.processLeftovers(c, left)
	return true
}

// disconnectLeftovers holds the work that remains when a connection or session ends and that must
// be done after the client's mutex is released.
type disconnectLeftovers struct {
	will    *session.Will
	guarded uint64 // connection number if peers also have the will
	// moved holds the shared subscription and queue messages to reassign.
	moved     []session.ReturnedMessage
	departure *deferredSessionCleanup // session store update to make afterward; may be nil
}

// processLeftovers publishes a departed client's will message and reassigns its shared subscription
// and queue messages.
func (w *Worker) processLeftovers(c *Client, left disconnectLeftovers) {
	s := left.departure.begin()
	if left.will != nil {
		w.publishWill(c, &left, s)
	}
	w.reassignReturned(c, left.moved, s)
	if s != nil {
		s.Done(0, nil)
		w.MarkDirty()
	}
}
