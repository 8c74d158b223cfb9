package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// The header of a durable session is all of its stored state except subscriptions, messages and
// packet identifiers. Code that changes any of it calls markHeader, and the header is then derived
// from the session and stored once, at the end of the turn.

// markHeader records that the header of the client's session has changed. It does nothing unless
// the session is durable. Outside a turn, w is nil and the header is stored at once. The caller
// must hold c.mu.
func (c *Client) markHeader(w *Worker) {
	d := c.durable
	if d == nil || d.ending {
		return
	}
	wasMarked := d.headerChanged
	d.headerChanged = true
	if w == nil {
		d.flushHeader()
	} else if !wasMarked {
		w.changedHeaders = append(w.changedHeaders, d)
		w.MarkDirty()
	}
}

// setToken sets the session's reattachment token. w is as for markHeader. The caller must hold the
// client's mutex.
func (d *durableSession) setToken(w *Worker, token uint64) {
	d.token = token
	d.c.markHeader(w)
}

// flushHeaders stores the headers that have changed in this turn.
func (w *Worker) flushHeaders() {
	for _, d := range w.changedHeaders {
		d.c.mu.Lock()
		d.flushHeader()
		d.c.mu.Unlock()
	}
	clear(w.changedHeaders)
	w.changedHeaders = w.changedHeaders[:0]
}

// flushHeader stores the header if it has changed. The caller must hold the client's mutex.
func (d *durableSession) flushHeader() {
	if d.headerChanged && !d.ending {
		d.storeHeader(nil)
	}
}

// storeHeader stores the header, and returns the generation for which waiter is notified. waiter
// may be nil. The caller must hold the client's mutex.
//
// If the only change is that the client went offline, the write may be delayed. Losing that write
// is harmless: the next shard owner just restarts the expiry interval, and reports
// session.NodeDown as the cause of the disconnect.
func (d *durableSession) storeHeader(waiter sessionstore.CommitWaiter) uint64 {
	expiry := d.expiryWithoutWill
	head := d.takeHeader()
	wentOffline := head.EndsAt != 0 && expiry != 0 && head.Expiry == expiry
	return d.shard.Head(sessionstore.CommitWaiters{First: waiter, MayDelay: waiter == nil && wentOffline}, d.sid, &head)
}

// takeHeader returns the header, which the caller must store. Its times are converted from awake
// time to node time (see package clock). The caller must hold the client's mutex.
func (d *durableSession) takeHeader() session.Snapshot {
	d.headerChanged = false
	head := d.c.sess.Head()
	head.User = d.c.user()
	x := d.c.readRare()
	head.HasPasswordUser = x.packed != "" || x.full != nil && x.full.HasPasswordUser()
	d.b.Access.storeRights(d.c, &head)
	head.Token, head.LastSeen = d.token, d.lastSeen
	if d.c.hasFlag(deadlinesSuspended) {
		head.EndsAt, head.WillAt = 0, 0
	}
	head.Shift(d.b.clock.Lag())
	if d.c.hasFlag(condemned) {
		head.Expiry, head.EndsAt, head.Token = 0, 0, 0
	}
	d.expiryWithoutWill = head.Expiry
	if head.Will != nil {
		d.expiryWithoutWill = 0
	}
	return head
}
