package broker

import (
	"cmp"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file loads and deletes the long queues of durable sessions, away from the event loops.

// InflightLimits implements sessionstore.LongQueueVisitor.
func (r *shardRestorer) InflightLimits(n *session.Snapshot) (messages, bytes int) {
	t, id := tenant.Split(n.ClientID)
	l := r.b.Access.limitsOf(&ClientIdentity{ClientID: id, User: n.User, Tenant: t}, n.ClientID)
	return int(cmp.Or(l.MaxInflight, 1<<16-1)), cmp.Or(l.MaxQueuedBytes, session.Unlimited)
}

// readQueue is like sessionstore.Shard.ReadQueue, but retries after an error. It returns nil if the
// shard closes or the broker stops. Only one read runs at a time on a node.
func (b *Broker) readQueue(shard *sessionstore.Shard, sid uint64, numbers session.NumberRange) (*session.PackedQueue, session.NumberRange) {
	for {
		select {
		case b.queueReads <- struct{}{}:
		case <-b.stop:
			return nil, numbers
		}
		p, rest, err := shard.ReadQueue(sid, numbers)
		<-b.queueReads
		// A shard that has closed may have been replaced during the read.
		if shard.Closed() || b.closing.Load() || errors.Is(err, sessionstore.ErrStoreClosed) {
			return nil, numbers
		} else if err == nil {
			return p, rest
		}
		b.o.Log.Error("failed to read queued messages from disk; retrying", "error", err)
		time.Sleep(maxPageInPause)
	}
}

// loadQueue loads the given part of a restored session's queue. It returns when that is done, or
// the session has left this node.
func (d *durableSession) loadQueue(numbers session.NumberRange) {
	b, c := d.b, d.c
	for !numbers.IsEmpty() {
		p, rest := b.readQueue(d.shard, d.sid, numbers)
		if p == nil {
			return
		}
		c.mu.Lock()
		if d.ending || c.hasFlag(dead) {
			c.mu.Unlock()
			return
		}
		c.sess.AddLoaded(p, rest)
		b.messageExpiry.schedule(b.clock.Now(), c)
		c.pumpSoon(b)
		c.mu.Unlock()
		numbers = rest
	}
}

// endedSession holds what the deletion of a stored session needs.
type endedSession struct {
	shard    *sessionstore.Shard
	sid      uint64
	clientID string
	// The session's messages are in the next three fields. packed may be nil.
	numbers  []uint64
	packed   *session.PackedQueue
	unloaded session.NumberRange
	// reportsTail makes Broker.deleteSession report packed and unloaded as dropped, with reason.
	reportsTail bool
	reason      drop.Reason
}

// takeForDeletion returns the deletion of the client's session, and removes the tail of a long
// queue from the session. The caller must hold c.mu.
func (d *durableSession) takeForDeletion() *endedSession {
	e := &endedSession{shard: d.shard, sid: d.sid, clientID: d.c.id(), reportsTail: true, reason: drop.SessionEnded}
	e.packed, e.unloaded = d.c.sess.TakeLongTail()
	// Unless the session was abandoned, its messages are reported as a routine drop.
	if d.pending != nil && d.pending.isAbandoned {
		e.reason = drop.SessionAbandoned
		d.c.sess.PurgeFor(e.reason)
	}
	e.numbers = d.c.pendingMessageNumbers()
	return e
}

// deleteSession appends the deletion of a session to its shard. It does not block.
//
// The messages of a long session do not fit in one command. Such a session first gets a header
// without an expiry interval, so that any owner that loads it continues to delete it.
func (b *Broker) deleteSession(e *endedSession) {
	if e.packed.Len() == 0 && e.unloaded.IsEmpty() {
		e.shard.DeleteSession(sessionstore.CommitWaiters{}, e.sid, e.numbers)
		return
	}
	e.shard.Head(sessionstore.CommitWaiters{}, e.sid, &session.Snapshot{ClientID: e.clientID, Version: mqtt.V5})
	go func() { // exits when the session is deleted, the shard closes or the broker stops
		for p, rest := e.packed, e.unloaded; b.dropPacked(e, p); {
			if rest.IsEmpty() {
				e.shard.DeleteSession(sessionstore.CommitWaiters{}, e.sid, e.numbers)
				e.shard.Last()
				return
			}
			if p, rest = b.readQueue(e.shard, e.sid, rest); p == nil {
				return
			}
		}
	}()
}

// dropPacked deletes messages of an ended session at the pace of the shard's log. It returns false
// if the shard closes or the broker stops first.
func (b *Broker) dropPacked(e *endedSession, p *session.PackedQueue) bool {
	if e.reportsTail && p.Len() > 0 {
		b.drops.Report(drop.Event{Reason: e.reason, To: drop.Client(e.clientID), Count: p.Len()})
	}
	n := 0
	for number := range p.Numbers() {
		e.shard.Drop(sessionstore.CommitWaiters{}, e.sid, number, false, false)
		if n++; n%session.LongQueue == 0 && !b.awaitShard(e.shard) {
			return false
		}
	}
	return b.awaitShard(e.shard)
}

// awaitShard waits until the shard's commands so far are committed. It returns false if the shard
// closes or the broker stops first.
func (b *Broker) awaitShard(shard *sessionstore.Shard) bool {
	for last := shard.Last(); !shard.Closed() && !b.closing.Load(); time.Sleep(5 * time.Millisecond) {
		if shard.Passed(last) {
			return true
		}
	}
	return false
}

// trimQueue drops queued messages of a session in steps, until it has freed the given size of
// messages, and returns the number dropped. It must not run on an event loop.
func (b *Broker) trimQueue(c *Client, bytes int, policy session.OverflowPolicy, why drop.Reason) (messages int) {
	for dropped := 1; bytes > 0 && dropped > 0; messages += dropped {
		dropped = 0
		b.poller.Turn(func(t *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.hasFlag(dead) {
				return
			}
			_, before := c.sess.Backlog()
			dropped = c.sess.Trim(bytes, policy, why)
			_, after := c.sess.Backlog()
			bytes -= before - after
			c.pumpSoon(b)
			b.worker(t).MarkDirty()
		})
	}
	return messages
}
