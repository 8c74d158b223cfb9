package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// storeConnect stores the session of an accepted connection if the session has an expiry interval.
// If the session is new, it is created in the given shard. A resumed session stays in its shard
// until it ends, even without an expiry interval, because other nodes address it there. token is
// the result of newToken, and spare is as for makeDurable.
//
// The CONNACK is delayed until the session and its will are committed, because until then they
// could be lost: this node may crash, or may no longer lead the shard without having noticed. The
// caller must hold c.mu.
func (w *Worker) storeConnect(c *Client, owned *sessionstore.Shard, expiry uint32, token uint64, spare *durableState) {
	if expiry == 0 && c.durable == nil {
		return
	}
	if c.durable == nil && w.b.sessions != nil {
		c.makeDurable(w.b, owned, owned.NewSession(), spare)
	}
	w.b.Directory.noteConnect(w, c, false)
	d := c.durable
	if d == nil {
		return
	}
	d.setToken(w, token)
	d.gen = d.storeHeader(d)
	c.activeConn.conn.Cork()
	d.runAfterCommit(afterCommitAction{kind: actConnack, number: token})
	w.MarkDirty()
}

// durableState is the memory that every durable session needs.
type durableState struct {
	session durableSession
	storage session.JournalStorage
}

// durableClient is the allocation of a client that is expected to become durable. The garbage
// collector's work grows with the number of objects.
type durableClient struct {
	client Client
	state  durableState
}

// makeDurable attaches a journal to the client's session. spare is memory that no session has
// used, or nil. The caller must hold c.mu, unless the client is not registered yet.
func (c *Client) makeDurable(b *Broker, shard *sessionstore.Shard, sid uint64, spare *durableState) *durableSession {
	if spare == nil {
		spare = new(durableState)
	}
	c.durable = &spare.session
	c.durable.shardRef = b.Shards.refTo(shard)
	c.durable.c, c.durable.sid = c, sid
	c.sess.SetJournal(c.durable, &spare.storage)
	c.setFlag(isDurable, true)
	return c.durable
}

// pendingMessageNumbers returns the session store's numbers of the messages that the client has not
// received yet.
func (c *Client) pendingMessageNumbers() []uint64 {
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

// deferredSessionCleanup holds the deletion of a session that has ended, which waits until its will
// is stored. For a session that continues, it only identifies the session.
type deferredSessionCleanup struct {
	d     *durableSession
	ended *endedSession // set if the session ends
	ends  bool
}

// beginCleanup records that the session goes offline or ends. It returns
// nil if the session is not durable or is already ending. The caller must hold c.mu.
func (c *Client) beginCleanup(w *Worker, ends bool) *deferredSessionCleanup {
	d := c.durable
	if ends {
		c.durable = nil
		c.setFlag(isDurable|condemned, false)
	}
	if d == nil || d.ending {
		return nil
	}
	departure := &deferredSessionCleanup{d: d, ends: ends}
	if ends {
		departure.ended = d.takeForDeletion()
		d.ending = true
	}
	c.markHeader(w) // store that the session is offline or has no will any more
	return departure
}

// store deletes a session that has ended from its shard. It may be called from any goroutine.
func (c *deferredSessionCleanup) store() {
	d := c.d
	if c.ends {
		d.b.deleteSession(c.ended)
		d.c.mu.Lock()
		d.deleted = true
		d.c.mu.Unlock()
	}
}

// continuingSession returns the durable session that is being cleaned up. It returns nil if that
// session is ending or the receiver is nil.
func (c *deferredSessionCleanup) continuingSession() *durableSession {
	if c == nil || c.ends {
		return nil
	}
	return c.d
}

// begin returns a waiter that calls the store method once the will is on disk. If the receiver is
// nil, begin returns nil.
func (c *deferredSessionCleanup) begin() *pendingAck {
	if c == nil {
		return nil
	}
	s := newPendingAck(c.d.b, nil)
	s.done = func(error) { c.store() }
	return s
}
