package broker

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// publishWill publishes the will of a client whose connection or session has ended. That of a
// durable session that goes on, d, goes by the outbox, which it enters as it leaves the session:
// else whoever serves the session next could publish it again. The client waits for that when it
// comes back: what it publishes then is newer. Without d, s waits until the will is on disk.
func (w *Worker) publishWill(c *Client, left *disconnectLeftovers, s *pendingAck) {
	m, d := willOf(left.will, w.turn.Now(), c, left.guarded), left.departure.kept()
	if left.guarded != 0 && w.b.peers.WillInherited(m) { // a node that stops holds no wills
		return
	}
	w.countWill(c.id(), m)
	if d == nil {
		w.publishLast(c.id(), m, s)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t := d.newEntry(m, int(c.loop.Load()))
	t.id = sessionstore.WillID
	head := d.head()
	t.sid, t.origin.Seq, d.gen = d.shard.PostWill(sessionstore.CommitWaiters{First: t, Second: d}, d.sid, &head, t.origin.Lane, t.m)
	m.Return()
	w.MarkDirty()
}

// willOf gives a will as a message. guarded is the number of the connection if other nodes have the
// will too, and may take the client for lost; else 0.
func willOf(will *session.Will, now int64, c *Client, guarded uint64) *message.Message {
	m := will.Message(now, c.sess.Sender())
	if guarded != 0 {
		m.Will, m.Sender = true, message.SenderOf(guarded)
	}
	return m
}

// countWill counts and remembers a will that is about to be published.
func (w *Worker) countWill(client string, m *message.Message) {
	w.Count(WillsPublished, 1)
	w.stamp(m)
	w.remember(client, m, -1)
	w.b.anonymize(m)
}

// publishLast publishes a will at once. s waits until it is on disk; nil: nobody does.
func (w *Worker) publishLast(clientID string, m *message.Message, s *pendingAck) {
	p := w.Begin(m)
	p.waits, p.pending, p.last = s != nil, s, true
	if _, err := p.publish(); err != nil {
		w.b.o.Log.Warn("will not retained", "client", clientID, "error", err)
	}
	if w.queues == nil {
		return
	}
	if capture, _ := w.queues.Capture(m, nil); capture != nil {
		capture.Store(AckTarget{})
	}
}

// waiterIn gives who waits until the message is in a shard.
func (p *Publication) waiterIn(s *sessionstore.Shard) sessionstore.CommitWaiter {
	if !p.last || !s.Shared() {
		return p.waiter()
	}
	i := slices.IndexFunc(p.retries, func(r *willShardDelivery) bool { return r.shard == s })
	if i < 0 {
		i, p.retries = len(p.retries), append(p.retries, &willShardDelivery{b: p.w.b, shard: s, from: p.m, to: p.waiter()})
	}
	return p.retries[i]
}

// willShardDelivery is a will on its way into a shard that other nodes may lead. It is a
// sessionstore.CommitWaiter. When the shard is lost the will goes to its next owner, who may have
// it already: nobody else would send it again.
type willShardDelivery struct {
	b     *Broker
	shard *sessionstore.Shard
	from  *message.Message          // may be borrowed, and is there whenever Expect is called
	m     *message.Message          // the same, kept once for each Expect
	to    sessionstore.CommitWaiter // nil: nobody
	sent  atomic.Bool               // to the next owner, who gives it to all sessions of the shard
}

// Expect implements sessionstore.CommitWaiter.
func (r *willShardDelivery) Expect() {
	if m := r.from.Keep(); r.m == nil {
		r.m = m
	}
	if r.to != nil {
		r.to.Expect()
	}
}

// Done implements sessionstore.CommitWaiter.
func (r *willShardDelivery) Done(generation uint64, err error) (again bool) {
	defer r.m.Release()
	if errors.Is(err, sessionstore.ErrLost) && !r.sent.Swap(true) {
		r.b.peers.Requeue(r.shard.Index(), r.m, sessionstore.OutboxOrigin{}, r.to)
	} else if r.to != nil {
		r.to.Done(generation, err)
	}
	return false
}

// heldWills are those of clients that were lost here while this node was not sure whether the
// others take it for dead, and publish them.
type heldWills struct {
	mu   sync.Mutex
	list []heldWill // guarded by mu
}

type heldWill struct {
	clientID, user string
	number         uint64 // of the connection
	m              *message.Message
}

// holdWill keeps a will that others may be publishing. The caller holds c.mu.
func (b *Broker) holdWill(c *Client, will *session.Will) {
	m := willOf(will, b.clock.Now(), c, c.since)
	defer m.Return()
	h := &b.wills
	h.mu.Lock()
	defer h.mu.Unlock()
	h.list = append(h.list, heldWill{c.id(), c.user(), c.since, m.Keep()})
}

// PublishHeldWills publishes what holdWill has kept: nobody else does.
func (b *Broker) PublishHeldWills() {
	b.wills.mu.Lock()
	all := b.wills.list
	b.wills.list = nil
	b.wills.mu.Unlock()
	for _, h := range all {
		b.peers.Disconnected(h.clientID, h.number)
		b.PublishWill(h.clientID, h.m)
		h.m.Release()
	}
}

// dropHeldWills forgets some that nobody is to hear of any more.
func (b *Broker) dropHeldWills(which func(h *heldWill) bool) {
	b.wills.mu.Lock()
	defer b.wills.mu.Unlock()
	b.wills.list = slices.DeleteFunc(b.wills.list, func(h heldWill) bool {
		drop := which(&h)
		if drop {
			h.m.Release()
		}
		return drop
	})
}

// forgetHeldWill is for a client that is connected again, here or at another node: its will would
// come behind what it has said since.
func (b *Broker) forgetHeldWill(clientID, user string, number uint64) {
	b.dropHeldWills(func(h *heldWill) bool {
		return h.clientID == clientID && h.number < number && !keepsOut(h.user, user)
	})
}

// scheduleExpiry arranges that what is due for a client without a connection is done: to publish
// its delayed will, to end its session. One entry of the timer serves a client however often it
// comes and goes.
func (b *Broker) scheduleExpiry(c *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.is(dead) || c.link != nil {
		return
	}
	if due, ok := c.sess.Schedule(); ok {
		b.expiry.At(due, c)
	}
}

// onExpiry does what is due for a client, unless it has connected again.
func (b *Broker) onExpiry(due int64, c *Client) {
	now := b.awake()
	c.mu.Lock()
	c.sess.Fired(due)
	if c.is(dead) || c.link != nil {
		c.mu.Unlock()
		return
	}
	will, ends := c.sess.Expire(now)
	will = b.lastWish(c, will)
	c.mu.Unlock()
	if will != nil || ends {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			if will != nil {
				c.mu.Lock()
				left := disconnectLeftovers{will: will, departure: c.beginCleanup(false)}
				c.mu.Unlock()
				w.giveAwayLeftovers(c, left)
			}
			if ends && w.expire(c, now) {
				w.Count(SessionsExpired, 1)
			}
		})
	}
	b.scheduleExpiry(c)
}

// expire forgets a client whose session has ended, unless it has connected again.
func (w *Worker) expire(c *Client, now int64) bool {
	gone := func(c *Client) bool { return c.link == nil && c.sess.Ended(now) }
	if !w.b.clients.remove(c, gone) {
		return false
	}
	c.mu.Lock()
	left := w.endSession(c)
	c.mu.Unlock()
	w.giveAwayLeftovers(c, left)
	return true
}

// disconnectLeftovers are what a client leaves to others when its connection or its session ends.
type disconnectLeftovers struct {
	will    *session.Will
	guarded uint64 // see willOf
	// messages of shared subscriptions, and what it had of queues
	moved     []session.ReturnedMessage
	departure *deferredSessionCleanup // what the state is told then; nil for nothing
}

// giveAwayLeftovers publishes and gives away what a client has left.
func (w *Worker) giveAwayLeftovers(c *Client, left disconnectLeftovers) {
	s := left.departure.begin()
	if left.will != nil {
		w.publishWill(c, &left, s)
	}
	w.moveShared(c, left.moved, s)
	if s != nil {
		s.Done(0, nil)
		w.MarkDirty()
	}
}
