package broker

import (
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// LeaveReason is why a session stops receiving messages on this node.
type LeaveReason uint8

// The reasons to leave.
const (
	SessionOffline LeaveReason = iota // its connection has ended, and it can be resumed
	SessionEnded
	SessionMoved // it continues on its shard's next owner
)

// leave releases what a session holds on this node, such as its routes, queue consumers and shared
// subscription messages. The reason determines how much is released. No other function does this.
// The caller must hold c.mu, and must pass the result to processLeftovers after releasing it. For
// SessionMoved, w may be nil, and the caller delivers pending broadcasts.
//
// A moved session stays intact, so that a concurrent delivery still tries to write to its closed
// shard, and is reported as having an unknown outcome.
func (b *Broker) leave(w *Worker, c *Client, reason LeaveReason) (left disconnectLeftovers) {
	ends := reason == SessionEnded
	if ends {
		w.deliverBroadcasts(c)
	}
	endsWithMove := reason == SessionMoved && c.sess.ExpiryInterval() == 0
	if reason == SessionMoved && c.activeConn != nil {
		b.recordConnection(-1, b.clock.Now(), history.Disconnected, c, !endsWithMove)
	}
	if reason != SessionOffline {
		for s := range c.sess.All() {
			b.removeRoute(s)
			if ends {
				w.recordSubscription(history.Unsubscribed, s)
			} else if endsWithMove {
				b.recordSubscription(-1, b.clock.Now(), history.Unsubscribed, s)
			}
		}
		c.cancelAllRetained()
		b.messageExpiry.cancel(c)
	}
	if reason != SessionMoved {
		left.departure = c.beginCleanup(w, ends)
		left.moved = c.sess.TakeShared(ends)
	}
	if reason == SessionOffline {
		c.sess.PageOut()
	}
	if g := c.Consumers(); g != nil {
		left.moved = g.Leave(left.moved, reason)
	}
	if ends {
		w.reportBacklog(c)
		left.will = b.Access.filterDueWill(c, c.sess.End())
	}
	return left
}

// disconnectLeftovers holds the work that remains when a connection or session ends and that must
// be done after the client's mutex is released.
type disconnectLeftovers struct {
	will    *session.Will
	guarded uint64     // connection number if peers also have the will
	record  willRecord // the stored will of a clean session, even if will is nil
	// moved holds the shared subscription and queue messages to reassign.
	moved     []session.ReturnedMessage
	departure *deferredSessionCleanup // session store update to make afterward; may be nil
}

// processLeftovers publishes a departed client's will message and reassigns its shared subscription
// and queue messages.
func (w *Worker) processLeftovers(c *Client, left disconnectLeftovers) {
	s := left.departure.begin()
	if left.will != nil {
		w.b.Wills.publishWill(w, c, &left, s)
	} else {
		left.record.remove(batchedAndSynced)
	}
	w.reassignReturned(c, left.moved)
	if s != nil {
		s.Done(0, nil)
		w.MarkDirty()
	}
}
