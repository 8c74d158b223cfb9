package broker

import (
	"context"
	"maps"
	"time"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// noteConnect begins to keep the session of a connection that was accepted, in the shard of its
// owner, or goes on. In a cluster CONNACK waits until a majority has the session and its will: this
// node may have lost the shard without knowing it, or die now. The caller holds c.mu.
func (w *Worker) noteConnect(c *Client, owned *sessionstore.Shard, expiry uint32) {
	if w.b.sessions == nil || expiry == 0 {
		return
	}
	if c.durable == nil {
		c.makeDurable(w.b, owned, owned.NewSession())
	}
	if d := c.durable; d.shard.Shared() {
		head := d.head()
		d.gen = d.shard.Head(sessionstore.CommitWaiters{First: d}, d.sid, &head)
		c.link.conn.Cork()
		d.later(afterCommitAction{kind: actConnack})
	} else {
		d.storeHead()
	}
	w.MarkDirty()
}

// makeDurable makes a client one whose session is durable. The caller holds c.mu, or nobody else
// knows the client yet.
func (c *Client) makeDurable(b *Broker, shard *sessionstore.Shard, sid uint64) *durableSession {
	c.durable = &durableSession{b: b, c: c, shard: shard, sid: sid}
	c.sess.SetJournal(c.durable)
	c.mark(isDurable, true)
	return c.durable
}

// storeHead stores the session without its lists, its times as node time. That a client has left is
// no promise, if the session has what it had: without it the next owner gives the session its whole
// time. The caller holds c.mu, or nobody else knows the client yet.
func (d *durableSession) storeHead() {
	had, expiry := d.will, d.expiry
	head := d.head()
	left := head.EndsAt != 0 && !had && head.Expiry == expiry
	d.shard.Head(sessionstore.CommitWaiters{Rests: left}, d.sid, &head)
}

// head is the session without its lists, as it is about to be stored. The caller holds c.mu, or
// nobody else knows the client yet.
func (d *durableSession) head() session.Snapshot {
	head := d.c.sess.Head()
	if who := d.c.has().who; who != nil {
		head.User = who.User
	}
	if head.Will != nil && head.Will.Author != "" && d.b.peers != nil && !d.b.peers.KnowAuthors() {
		will := *head.Will
		will.Author, head.Will = "", &will // a node that could not read it may be the next owner
	}
	head.Shift(d.b.clock.Lag())
	d.will, d.expiry = head.Will != nil, head.Expiry
	return head
}

// forget undoes persist.
func (c *Client) forget() {
	b := c.durable.b
	c.durable = nil
	c.sess.SetJournal(nil)
	c.mark(isDurable, false)
	if b.peers == nil {
		return
	}
	for s := range c.sess.All() { // they may go on, and stay here when the shard goes
		if was := s.Shard; lessorOf(s) == nil {
			b.tellPeers(s)
			b.tellOf(s, was, -1)
		}
	}
}

// deferConnect tells whether a connection must wait before it can have a client whose session is
// durable, and arranges that it comes again: what the earlier connection left to the disk must be
// there, as the client could ask for the same anew; and a session that does not go on, or is not to
// be kept any more, must be gone from the disk before the client hears of it. The caller holds
// c.mu.
func (c *Connection) deferConnect(w *Worker, client *Client, pending *pendingConnect, goesOn bool) bool {
	d := client.durable
	switch {
	case goesOn && !d.ending:
		if d.settled() {
			return false
		}
	case !d.ending:
		numbers := client.numbers()
		d.ending = true
		d.gen = d.shard.End(sessionstore.CommitWaiters{First: d}, d.sid, numbers)
	case d.settled():
		client.forget()
		return false
	}
	c.suspend(pending)
	d.later(afterCommitAction{kind: actConnect})
	d.after[len(d.after)-1].link = c
	w.MarkDirty()
	return true
}

// numbers are those of the messages that the client is owed and has not got, as the state knows
// them.
func (c *Client) numbers() []uint64 {
	n := c.sess.Snapshot()
	var list []uint64
	for _, part := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range part {
			if o := &part[i]; o.Number != 0 && !o.Released {
				list = append(list, o.Number)
			}
		}
	}
	return list
}

// deferredSessionCleanup notes what the state is told when that which a client leaves behind
// (messages of shared subscriptions, the will of a session that ends) is on disk elsewhere. A crash
// before that may repeat these, and loses nothing.
type deferredSessionCleanup struct {
	d       *durableSession
	numbers []uint64 // of the messages of a session that ends
	ends    bool
	dropped []droppedMessage // of a session that goes on
}

type droppedMessage struct {
	number   uint64
	id       uint16
	received bool
}

// beginCleanup begins to note what a client drops that others will have, nil when its session is
// not durable. The caller holds c.mu.
func (c *Client) beginCleanup(ends bool) *deferredSessionCleanup {
	d := c.durable
	if d == nil || d.ending {
		return nil
	}
	d.departure = &deferredSessionCleanup{d: d, ends: ends}
	if ends {
		d.departure.numbers = c.numbers()
		d.ending = true
		c.durable = nil
		c.mark(isDurable, false)
	}
	return d.departure
}

// store tells the state. It runs on any goroutine.
func (lv *deferredSessionCleanup) store() {
	d := lv.d
	if lv.ends {
		d.shard.End(sessionstore.CommitWaiters{}, d.sid, lv.numbers)
		return
	}
	for _, x := range lv.dropped {
		d.shard.Drop(sessionstore.CommitWaiters{}, d.sid, x.number, x.id != 0, x.received)
	}
	d.c.mu.Lock()
	if d.c.durable == d && !d.ending {
		d.storeHead()
	}
	d.c.mu.Unlock()
}

// kept is the session that a client leaves, nil when it ends or is not durable.
func (lv *deferredSessionCleanup) kept() *durableSession {
	if lv == nil || lv.ends {
		return nil
	}
	return lv.d
}

// begin gives who waits until what a client has left is on disk, and tells the state then; nil when
// it need not know.
func (lv *deferredSessionCleanup) begin() *pendingAck {
	if lv == nil {
		return nil
	}
	lv.d.c.mu.Lock()
	lv.d.departure = nil
	lv.d.c.mu.Unlock()
	s := newPendingAck(lv.d.b, nil)
	s.then = func(error) { lv.store() }
	return s
}

// settleSessions waits until everything that there is now is on disk, or ctx is done. Other nodes
// go on sending what sessions here are to have.
func (b *Broker) settleSessions(ctx context.Context) error {
	if b.sessions == nil {
		return nil
	}
	last := map[*sessionstore.Shard]uint64{}
	for _, set := range []*sessionstore.ShardSet{b.sessions, b.retainedState} {
		for _, s := range set.Shards() {
			last[s] = s.Last()
		}
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		maps.DeleteFunc(last, func(s *sessionstore.Shard, generation uint64) bool { return s.Passed(generation) || s.Closed() })
		if len(last) == 0 {
			return nil
		}
		select {
		case <-tick.C:
		case <-b.sessions.Failed():
			return b.sessions.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
