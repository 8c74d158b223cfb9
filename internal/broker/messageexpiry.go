package broker

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// messageExpiry drops the expired messages of offline sessions. Each session that has a queued
// message with an expiry is listed under the second in which it must be checked. Other sessions are
// never scanned.
type messageExpiry struct {
	b     *Broker
	timer *clock.Timer[struct{}] // has one entry for each key of due

	mu sync.Mutex // acquired after a client's mutex
	// due is keyed by the results of session.Session.ScheduleMessageExpiry, which are at most an
	// hour ahead.
	due map[int64]map[*Client]struct{}
}

func (x *messageExpiry) init(b *Broker) {
	x.b, x.due = b, map[int64]map[*Client]struct{}{}
	x.timer = clock.NewTimer(b.clock.Now, func(at int64, _ struct{}) { x.expireDue(at) })
}

// schedule sets the message expiry timer of an offline session, unless the existing timer fires
// early enough. now is the node's time. The caller must hold c.mu.
func (x *messageExpiry) schedule(now int64, c *Client) {
	if c.hasFlag(dead) {
		return
	}
	at, replaced := c.sess.ScheduleMessageExpiry(now)
	if at == 0 {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.due[replaced], c)
	if x.due[at] == nil {
		x.due[at] = map[*Client]struct{}{}
		x.timer.At(at, struct{}{})
	}
	x.due[at][c] = struct{}{}
}

// cancel removes the timer of a session, if it has one. The caller must hold c.mu.
func (x *messageExpiry) cancel(c *Client) {
	if at := c.sess.TakeMessageExpiryTimer(); at != 0 {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.due[at], c)
		if clients := x.due[at]; clients != nil && len(clients) == 0 {
			// Replace the empty map, because a Go map does not shrink when its entries are deleted.
			x.due[at] = map[*Client]struct{}{}
		}
	}
}

// expireDue handles the sessions that are listed under the given time.
func (x *messageExpiry) expireDue(at int64) {
	x.mu.Lock()
	clients := x.due[at]
	delete(x.due, at)
	x.mu.Unlock()
	for c := range clients {
		for hasMore := true; hasMore && !x.b.closing.Load(); {
			hasMore = x.expireStep(c)
		}
	}
}

// expireStep drops some expired messages of a session, and reports whether it must be called again.
// Otherwise it sets the session's next timer.
func (x *messageExpiry) expireStep(c *Client) (hasMore bool) {
	now := x.b.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	x.cancel(c)
	// A connection that waits to be reattached may have received some of the queued messages.
	if !c.hasFlag(dead) && !c.durable.mayReattach() && c.sess.DropExpired(now) {
		return true
	}
	x.schedule(now, c)
	return false
}
