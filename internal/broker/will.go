package broker

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// publishWill publishes the will message of a client whose connection or session has ended.
//
// If the session is durable and outlives the connection, the will is moved atomically from the
// session to its outbox, so that the session's next owner cannot publish the will again. A
// reconnecting client waits for that move, so the client's new messages follow the will.
//
// In all other cases the will is published directly, and s tracks the resulting writes.
func (w *Worker) publishWill(c *Client, left *disconnectLeftovers, s *pendingAck) {
	m, d := willOf(left.will, w.turn.Now(), c, left.guarded), left.departure.continuingSession()
	// Skip the will if a peer has already published it because the peer considered this node dead.
	// Normally holdWill defers a will until that is ruled out, but a stopping node does not defer
	// wills.
	if left.guarded != 0 && w.b.peers.WillPublishedByPeer(m) {
		return
	}
	w.countWill(c.id(), m)
	if d == nil {
		w.publishWillNow(c.id(), m, s, 0)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t := d.newEntry(m, c.loopIndex())
	t.id = sessionstore.WillID
	d.unroutedWills.Add(1)
	head := d.head()
	t.sid, t.origin.Seq, d.gen = d.shard.PostWill(sessionstore.CommitWaiters{First: t, Second: d}, d.sid, &head, t.origin.Lane, t.m)
	m.Return()
	w.MarkDirty()
}

// willOf converts a will to a message. connNumber must be the number of the client's connection if
// peers hold a copy of the will, and 0 otherwise. Peers hold such a copy in order to publish the
// will if this node fails.
func willOf(will *session.Will, now int64, c *Client, connNumber uint64) *message.Message {
	m := will.Message(now, c.sess.Sender())
	if connNumber != 0 {
		m.Will, m.Sender = true, message.SenderOf(connNumber)
	}
	return m
}

// countWill counts a will message that is about to be published, timestamps it and records it in
// the history.
func (w *Worker) countWill(client string, m *message.Message) {
	w.Count(WillsPublished, 1)
	w.setTimestamp(m)
	w.recordMessage(client, "", m, -1)
}

// publishWillNow publishes a will message directly, bypassing the outbox. If s is not nil, it
// tracks the resulting writes. A retained will is stored with the given version, or as the newest
// version if that is 0; see Broker.PublishWill.
func (w *Worker) publishWillNow(clientID string, m *message.Message, s *pendingAck, version uint64) {
	p := w.Begin(m)
	p.sender, p.version = senderGone, version
	p.waits, p.pending = s != nil, s
	if _, err := p.publish(); err != nil {
		w.b.o.Log.Warn("failed to retain will message", "client", clientID, "error", err)
	}
	if w.queues == nil {
		return
	}
	if capture, _ := w.queues.Capture(m, queues.Publisher{ClientID: clientID}, nil); capture != nil {
		capture.Store(AckTarget{})
	}
}

// needsWillOrigin reports whether the message is a QoS 2 will that bypasses the outbox in a
// cluster. Shards detect duplicates by a message's outbox position, so such a will needs a
// substitute position. Without one, a shard's next owner could not tell whether the shard already
// has the will.
func (p *Publication) needsWillOrigin() bool {
	b := p.w.b
	return p.sender == senderGone && p.m.QoS == 2 && b.peers != nil && b.sessions != nil && b.sessions.Shared()
}

// routeWillOnce is like route, but gives the will a substitute outbox position for its deliveries
// to durable sessions (see needsWillOrigin). Each shard replicates that position along with the
// will.
//
// Other receivers get the will first, without a position. Their duplicate detection relies on the
// order of messages within a real outbox, so it cannot use a substitute position.
func (p *Publication) routeWillOnce() int {
	p.shards = 0
	n := p.route()
	origin := p.w.b.peers.NewWillOrigin()
	p.setOrigin(&origin)
	n = max(n, p.routeToShards(allShards))
	origin.Arrive(p.waiterIn)
	p.w.MarkDirty()
	return n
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
	if p.sender == senderGone && !s.Shared() && !p.waits {
		return absentWaiter{}
	}
	if p.sender != senderGone || !s.Shared() {
		return p.waiter()
	}
	if p.retries == nil {
		p.retries = new(willShardDeliveries)
	}
	r := p.retries
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.list, func(d *willShardDelivery) bool { return d.shard == s })
	if i < 0 {
		i, r.list = len(r.list), append(r.list, &willShardDelivery{b: p.w.b, shard: s, from: p.m, origin: p.origin.Copy(), to: p.waiter()})
	}
	return r.list[i]
}

// willShardDeliveries holds one willShardDelivery for each shard that a will is written to. For a
// broadcast, all event loops share it.
type willShardDeliveries struct {
	mu   sync.Mutex
	list []*willShardDelivery
}

// willShardDelivery is the sessionstore.CommitWaiter for a will message that is written to a
// replicated shard. If this node loses the shard, the will is requeued for the next owner, because
// there is no publisher to resend it. If the origin field is zero, the next owner cannot detect a
// duplicate, so the will may be delivered twice.
type willShardDelivery struct {
	b     *Broker
	shard *sessionstore.Shard
	// The "from" field is the original message, whose bytes may be borrowed. It is valid whenever
	// Expect is called.
	from   *message.Message
	origin sessionstore.OutboxOrigin // zero unless set by routeWillOnce
	// An owned copy of the original message. Each call to Expect takes one reference to it.
	m  *message.Message
	to sessionstore.CommitWaiter // notified of the outcome; may be nil
	// sent is set once the will has been requeued. Once is enough, because the next owner delivers
	// it to all sessions of the shard.
	sent atomic.Bool
}

// Expect implements sessionstore.CommitWaiter.
func (d *willShardDelivery) Expect() {
	if m := d.from.Keep(); d.m == nil {
		d.m = m
	}
	if d.to != nil {
		d.to.Expect()
	}
}

// Done implements sessionstore.CommitWaiter.
func (d *willShardDelivery) Done(generation uint64, err error) (again bool) {
	defer d.m.Release()
	if errors.Is(err, sessionstore.ErrLost) && !d.sent.Swap(true) {
		d.b.peers.Requeue(d.shard.Index(), d.m, d.origin, d.to)
	} else if d.to != nil {
		d.to.Done(generation, err)
	}
	return false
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
}

// holdWill defers a will message until two conditions hold: the time dueAt has been reached, and
// this node is certain that no peer will publish the message. dueAt is in awake time (see
// Broker.awake). The caller must hold c.mu.
func (b *Broker) holdWill(c *Client, will *session.Will, dueAt int64) {
	m := willOf(will, b.clock.Now()+max(0, dueAt-b.awake()), c, c.connNumber)
	defer m.Return()
	h := &b.wills
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byClient == nil {
		h.byClient = map[string][]heldWill{}
	}
	h.byClient[c.id()] = append(h.byClient[c.id()], heldWill{c.id(), c.user(), c.connNumber, b.clock.Now(), dueAt, m.Keep()})
}

// HasHeldWills reports whether any will message waits for PublishHeldWills.
func (b *Broker) HasHeldWills() bool {
	b.wills.mu.Lock()
	defer b.wills.mu.Unlock()
	return len(b.wills.byClient) > 0
}

// PublishHeldWills publishes the will messages that holdWill deferred and whose grace period has
// ended. The "before" parameter is a time in milliseconds on the node's clock; wills that were
// deferred at or after that time stay deferred. Retained wills are stored with the given version,
// as in PublishWill.
//
// Call PublishHeldWills periodically while this node is certain that no peer will publish those
// wills. It does nothing once Stop has been called.
func (b *Broker) PublishHeldWills(before int64, version uint64) {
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
		b.peers.Disconnected(h.clientID, h.number)
		b.PublishWill(h.clientID, h.m, version)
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
	guarded uint64 // connection number if peers also have the will; see willOf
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
