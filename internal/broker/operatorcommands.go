package broker

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Disconnect closes a client's connection with Administrative action (0x98). If the ends parameter
// is true, it also deletes the session. It reports whether it found a connection to close or a
// session to delete.
//
// Disconnect blocks until the operation completes or ctx is done. It must not be called from an
// event loop.
func (b *Broker) Disconnect(ctx context.Context, id string, ends bool) (found bool, err error) {
	c := b.findClient(id)
	if c == nil {
		return false, nil
	}
	if connection := c.connection(); connection != nil {
		done := make(chan struct{})
		connection.do(func(t *netpoll.Turn) {
			defer close(done)
			connection.disconnectByOperator(b.worker(t), ends)
		})
		select {
		case <-done:
			return true, nil
		case <-ctx.Done():
			return true, context.Cause(ctx)
		}
	}
	if found = b.cancelReattach(c); ends {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			c.mu.Lock()
			c.sess.ForceExpiry(t.Awake())
			number := w.eventNumber(c)
			c.mu.Unlock()
			if found = w.expire(c, t.Awake()); found {
				w.announceExpiry(c, number)
			}
		})
	}
	return found, nil
}

// disconnectByOperator closes the connection at an operator's request. If the ends parameter is
// true, it also deletes the session.
func (c *Connection) disconnectByOperator(w *Worker, ends bool) {
	if c.state != connLive {
		return
	}
	if ends {
		c.end = session.Removed
	}
	c.closeWithReason(w, mqtt.AdministrativeAction, "disconnected by an administrator", "")
	if c.conn.Backlog() > 0 {
		c.conn.Abort() // the client is not reading, so a graceful close would stall
	}
	c.detach(w)
}

// RetainedStore returns the retained message store.
func (b *Broker) RetainedStore() *retained.Store { return b.retained }

// clearRetainedBatch is the number of retained messages that ClearRetained clears per turn.
const clearRetainedBatch = 100

// ClearRetained clears retained messages that match filter. The limit parameter is the maximum
// number of messages to clear. It clears a topic as a client would, by publishing an empty retained
// message, which subscribers also receive. The done result is true if no matching messages remain,
// other than the statuses of connected clients.
//
// ClearRetained can be slow and must not be called from an event loop.
func (b *Broker) ClearRetained(ctx context.Context, filter string, limit int) (cleared int, done bool, err error) {
	c := b.retained.Walk(filter)
	found := make([]retained.WalkResult, clearRetainedBatch)
	for !done && cleared < limit && err == nil {
		var n int
		n, done = c.Find(10*clearRetainedBatch, found[:min(len(found), limit-cleared)])
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			for i := range n {
				var m message.Message
				switch {
				case !found[i].Lend(0, &m): // a time of 0 includes expired messages
				case presence.IsTopic(m.Topic):
					if w.clearOfflineStatus(m.Topic) {
						cleared++
					}
				default:
					empty := &message.Message{Topic: slices.Clone(m.Topic), Retain: true}
					w.setTimestamp(empty)
					if receivers, err := w.Begin(empty).publish(); err == nil {
						w.recordMessage("", "", empty, receivers)
						cleared++
					}
				}
			}
		})
		err = context.Cause(ctx)
	}
	return cleared, done, err
}
