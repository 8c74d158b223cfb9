package broker

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Wills holds, ranks and publishes will messages.
// It is safe for concurrent use.
type Wills struct {
	b *Broker

	held          heldWills
	stored        storedWills
	topics        willTopics
	late          lateWills
	inFlight      willsInFlight
	unroutedBytes atomic.Int64 // see maxUnroutedBytes
}

func (ws *Wills) init(b *Broker) {
	ws.b = b
	ws.late.added = make(chan struct{}, 1)
}

// publishWill publishes the will message of a client whose connection or session has ended.
//
// If the session is durable and outlives the connection, the will is moved atomically from the
// session to its outbox, so that the session's next owner cannot publish the will again. A
// reconnecting client waits for that move, so the client's new messages follow the will.
//
// In all other cases the will's copy, on disk or on the peers, is deleted only after every
// destination has the will. s, if not nil, waits for that.
func (ws *Wills) publishWill(w *Worker, c *Client, left *disconnectLeftovers, s *pendingAck) {
	m, d := left.will.Message(w.turn.Now(), c.sess.Sender()), left.departure.continuingSession()
	ws.recordDisconnect(left.will, 0)
	disconnect := left.will.Disconnect
	if left.guarded != 0 && m.Retain && w.b.closing.Load() && w.b.peers.IsInMinority() && !w.b.peers.IsConfirmedAlive() {
		ws.retainWillForPeers(w, c, left.will, m)
		return
	}
	if left.guarded != 0 {
		// A stopping node does not wait until it is sure that no peer has published the will.
		if !w.b.DeliveredHere(new(sessionstore.WillOrigin(left.guarded))) {
			ws.publishGuardedWill(w, GuardedWill{Message: m, ClientID: c.id(), Connection: left.guarded, Disconnect: disconnect})
		}
		return
	}
	ws.countWill(w, c.id(), m)
	if d == nil {
		o := &reliableRouting{m: m, clientID: c.id(), origin: ws.newWillOrigin(), isWill: true, disconnect: disconnect}
		if s != nil {
			s.Expect()
			o.onArrival = func() { s.Done(0, nil); w.b.flushState() }
		} else if record := left.record; record.shard != nil {
			o.onArrival = func() { record.remove(sessionstore.CommitWaiters{}); w.b.flushState() }
		}
		w.routeOwn(o, firstRouting)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t := d.newEntry(m, c.loopIndex())
	t.id, t.disconnect = sessionstore.WillID, disconnect
	ws.watchWillTopic(m.Topic, disconnect)
	d.unroutedWills.Add(1)
	head := d.takeHeader()
	t.sid, t.origin.Seq, d.gen = d.shard.PostWill(sessionstore.CommitWaiters{First: t, Second: d}, d.sid, &head, t.origin.Lane, t.m, disconnect)
	m.Return()
	w.MarkDirty()
}

// newWillOrigin returns an origin for a will that only this node can publish. A standalone node
// never repeats a will, and needs none.
func (ws *Wills) newWillOrigin() sessionstore.OutboxOrigin {
	if ws.b.peers == nil {
		return sessionstore.OutboxOrigin{}
	}
	return sessionstore.WillOrigin(ws.b.peers.NextConnectionNumber())
}

// GuardedWill is the will message of a non-durable session, of which the peers hold copies.
type GuardedWill struct {
	Message    *message.Message
	ClientID   string
	Connection uint64 // connection number, by which destinations recognize a repeated will
	Inherited  bool   // the client's node has failed, and may have begun to publish the will

	Disconnect message.DisconnectWindow // ignored unless the will is retained
}

// Publish publishes a will message that was held or inherited. The will is dropped if its
// author is no longer authorized to publish it. A stopping node leaves the will to its peers, and
// returns false.
func (ws *Wills) Publish(will GuardedWill) bool {
	b := ws.b
	if m := will.Message; !b.Access.IsStillAuthorized(m) || b.Access.isWillRevoked(will.ClientID, m.Author) || IsEventTopic(m.Topic) {
		ws.reportDeniedWill(will.ClientID, m.Topic)
		b.peers.Disconnected(will.ClientID, will.Connection)
		return true
	}
	if b.closing.Load() {
		return false
	}
	b.poller.Turn(func(t *netpoll.Turn) { ws.publishGuardedWill(b.worker(t), will) })
	return true
}

// Pace calls publish once the lag allows for count wills. That can be before Pace returns, or on
// another goroutine.
func (ws *Wills) Pace(count int, publish func()) {
	ws.b.Overload.pacer.Submit(fairshare.Announcing, time.Duration(count)*willCost, publish)
}

func (ws *Wills) publishGuardedWill(w *Worker, will GuardedWill) {
	repeat := firstRouting
	if will.Inherited {
		repeat = maybeInherited
	}
	if !will.Message.Retain {
		will.Disconnect = message.DisconnectWindow{}
	}
	ws.countWill(w, will.ClientID, will.Message)
	w.routeOwn(&reliableRouting{
		m: will.Message, clientID: will.ClientID, origin: sessionstore.WillOrigin(will.Connection),
		isWill: true, guarded: true, disconnect: will.Disconnect,
		onArrival: func() { w.b.peers.Disconnected(will.ClientID, will.Connection) },
	}, repeat)
}

// countWill counts a will message that is about to be published, timestamps it and records it in
// the history.
func (ws *Wills) countWill(w *Worker, client string, m *message.Message) {
	w.Count(WillsPublished, 1)
	if t, _ := tenant.Split(client); t != "" {
		w.billReceived(t, 1, len(m.Payload))
		// A will is never delayed or rejected by a rate limit. It is still charged, which delays
		// the tenant's later publishes.
		if quotas := ws.b.o.Quotas; !quotas.Empty() {
			quotas.ChargeTenant(t, m.Size(), w.turn.Awake(), false)
		}
	}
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

// waiterIn returns the waiter for the commit of a delivery to sub in shard s, or nil.
func (p *Publication) waiterIn(s *sessionstore.Shard, sub *subscription) sessionstore.CommitWaiter {
	switch {
	case p.routing != nil:
		return p.routing.waiter(s)
	case p.sender == senderGone && !p.waits:
		return absentWaiter{}
	case p.waits && s.Shared() && !sub.Shared() && p != p.w.broadcast.p && p.publisher() != nil:
		return p.writeTo(s)
	}
	return p.waiter()
}

// heldWills holds will messages that are deferred for one of two reasons:
//   - The client disconnected while this node could not tell whether its peers had declared it
//     dead. If the peers have done so, they publish the will themselves.
//   - The session is not durable, and the will's grace period has not ended.
type heldWills struct {
	// publishing is held by PublishHeld so that Stop cannot interrupt that method. It is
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
func (ws *Wills) holdWill(c *Client, will *session.Will, dueAt int64) {
	m := will.Message(ws.b.clock.Now()+max(0, dueAt-ws.b.awake()), c.sess.Sender())
	defer m.Return()
	ws.watchWillTopic(will.Topic, will.Disconnect)
	h := &ws.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byClient == nil {
		h.byClient = map[string][]heldWill{}
	}
	h.byClient[c.id()] = append(h.byClient[c.id()], heldWill{c.id(), c.user(), c.connNumber, ws.b.clock.Now(), dueAt, m.Keep(), will.Disconnect})
}

// HasHeld reports whether any will message waits for PublishHeld.
func (ws *Wills) HasHeld() bool {
	ws.held.mu.Lock()
	defer ws.held.mu.Unlock()
	return len(ws.held.byClient) > 0
}

// HasUnrouted reports whether a published will or event has not reached all destinations yet.
func (ws *Wills) HasUnrouted() bool { return ws.unroutedBytes.Load() > 0 }

// PublishHeld publishes the will messages that holdWill deferred and whose grace period has
// ended. The parameter before is a time in milliseconds on the node's clock; wills that were
// deferred at or after that time stay deferred.
//
// Call PublishHeld periodically while this node is certain that no peer will publish those
// wills. It does nothing once Stop has been called.
func (ws *Wills) PublishHeld(before int64) {
	ws.held.publishing.Lock()
	defer ws.held.publishing.Unlock()
	if ws.b.closing.Load() {
		return
	}
	var all []heldWill
	now, deadline := ws.b.awake(), ws.held.deadline.Load()
	ws.dropHeldWills(func(h *heldWill) bool {
		due := h.held < before && (now >= h.due || deadline != 0 && now >= deadline)
		if due {
			h.m.Keep()
			all = append(all, *h)
		}
		return due
	})
	slices.SortFunc(all, func(x, y heldWill) int { return cmp.Compare(x.number, y.number) })
	for _, h := range all {
		ws.Publish(GuardedWill{Message: h.m, ClientID: h.clientID, Connection: h.number, Disconnect: h.disconnect})
		h.m.Release()
	}
}

// dropHeldWills discards the held will messages for which the callback returns true.
func (ws *Wills) dropHeldWills(which func(h *heldWill) bool) {
	ws.held.mu.Lock()
	defer ws.held.mu.Unlock()
	for id := range ws.held.byClient {
		ws.held.dropOfClient(id, which)
	}
}

// dropOfClient is like Wills.dropHeldWills for one client. The caller must hold mu.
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
func (ws *Wills) forgetHeldWill(clientID, user string, number uint64) {
	ws.held.mu.Lock()
	defer ws.held.mu.Unlock()
	ws.held.dropOfClient(clientID, func(h *heldWill) bool { return h.number < number && !BlocksTakeover(h.user, user) })
}

// scheduleExpiry sets a timer for an offline client's next deadline: publishing its delayed will
// message or expiring its session. A client uses one timer entry however often it reconnects. It
// also schedules the expiry of the queued messages.
func (b *Broker) scheduleExpiry(c *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasFlag(dead) || c.activeConn != nil {
		return
	}
	if due, ok := c.sess.Schedule(); ok {
		b.expiry.At(due, c)
	}
	if c.sess.HasQueued() {
		b.messageExpiry.schedule(b.clock.Now(), c)
	}
}

// willCost is the nominal CPU time for publishing a will.
const willCost = 150 * time.Microsecond

// onExpiry is the callback of Broker.expiry. The connections that the broker has lost come due
// together, so they wait for the pacer.
func (b *Broker) onExpiry(due int64, c *Client) {
	c.mu.Lock()
	c.sess.TimerFired(due)
	isDue := b.confirmOffline(c)
	d := c.durable
	isPaced := d != nil && (d.token != 0 || c.hasFlag(willInGrace)) && !isHostState(c.sess.Will())
	c.mu.Unlock()
	switch {
	case !isDue:
	case isPaced:
		b.Overload.pacer.Submit(fairshare.Announcing, willCost, func() {
			if !b.closing.Load() { // otherwise the session's next owner does it
				b.applyDeadlines(c)
			}
		})
	default:
		b.applyDeadlines(c)
	}
}

// confirmOffline reports whether the client certainly has no connection. If that is still unknown,
// it arranges another look. The caller must hold c.mu.
func (b *Broker) confirmOffline(c *Client) bool {
	if c.hasFlag(dead|deadlinesSuspended) || c.activeConn != nil {
		return false
	}
	if !c.durable.mayReattach() {
		return true
	}
	if deadline := b.Shards.reportDeadline(c.durable.shard.Index()); b.awake() < deadline {
		b.expiry.At(deadline, c)
	} else {
		b.Shards.suspended.add(c.durable)
	}
	return false
}

// applyDeadlines publishes a client's delayed will message or expires its session, whichever is
// due. It does nothing if the client has reconnected.
func (b *Broker) applyDeadlines(c *Client) {
	now := b.awake()
	c.mu.Lock()
	if !b.confirmOffline(c) {
		c.mu.Unlock()
		return
	}
	will, ends := c.sess.Expire(now)
	if will != nil && c.durable != nil {
		c.durable.token = 0 // the client must reconnect in order to announce itself again
	}
	will = b.Access.filterDueWill(c, will)
	c.mu.Unlock()
	if will != nil || ends {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			if will != nil {
				c.mu.Lock()
				left := disconnectLeftovers{will: will, departure: c.beginCleanup(w, false)}
				c.mu.Unlock()
				w.processLeftovers(c, left)
			}
			c.mu.Lock()
			number := w.b.Events.eventNumber(w, c)
			c.mu.Unlock()
			if ends && w.expire(c, now) {
				w.Count(SessionsExpired, 1)
				w.b.Events.announceExpiry(w, c, number)
			}
		})
	}
	b.scheduleExpiry(c)
}

// expire removes a client whose session has expired and reports whether it did. It does nothing if
// the client has reconnected.
func (w *Worker) expire(c *Client, now int64) bool {
	gone := func(c *Client) bool { return c.activeConn == nil && c.hasExpired(now) }
	if !w.b.clients.remove(c, gone) {
		return false
	}
	c.mu.Lock()
	left := w.b.leave(w, c, SessionEnded)
	c.mu.Unlock()
	w.processLeftovers(c, left)
	return true
}

// AwaitHeld blocks until the wills that are held in memory have been published or their
// clients have reconnected. It shortens the wills' grace periods to at most maxGrace. It gives up
// when this node loses contact with the cluster, or when ctx is done.
func (ws *Wills) AwaitHeld(ctx context.Context, maxGrace time.Duration) {
	b := ws.b
	if !ws.HasHeld() {
		return
	}
	maxGrace = min(maxGrace, b.limits.Load().WillGrace)
	b.o.Log.Info("waiting for clients with will messages to reconnect to other nodes", "at_most", maxGrace.Round(time.Millisecond).String())
	ws.held.deadline.Store(b.awake() + maxGrace.Milliseconds())
	for ws.HasHeld() && b.peers.IsConfirmedAlive() {
		select {
		case <-time.After(drainInterval):
		case <-ctx.Done():
			return
		}
	}
}

// failoverWill returns the will message that a peer must publish if this node fails, or nil. It
// returns nil for a durable session, whose will is stored with the session. The caller must hold
// c.mu.
func (ws *Wills) failoverWill(c *Client) *message.Message {
	if c.durable != nil {
		return nil
	}
	will := c.sess.Will()
	if will == nil || !ws.b.Access.mayPublishWill(c, will) {
		return nil
	}
	return will.Message(ws.b.clock.Now(), c.sess.Sender())
}

// reportDeniedWill reports a will message that was dropped because its client is no longer
// authorized to publish it.
func (ws *Wills) reportDeniedWill(clientID string, topic []byte) {
	ws.b.drops.Report(drop.Event{Reason: drop.NotAuthorized, To: drop.Subscribers(), Topic: string(topic), Detail: "will message of client " + clientID})
}
