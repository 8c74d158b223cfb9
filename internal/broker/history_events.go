package broker

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
)

// The history is told what makes an exception of a delivery: subscriptions that come and go,
// clients that are away, and messages that are dropped. Whoever tells it holds the client's mutex.

// recordSubscription records that one has begun or ended, unless it is to a queue.
func (w *Worker) recordSubscription(kind history.ClientEventKind, s *subscription) {
	if r := w.b.past.recorder; r != nil && lessorOf(s) == nil {
		r.Note(w.index, w.turn.Now(), owner(s).id(), &history.ClientEvent{Kind: kind, Filter: s.Filter, QoS: s.QoS, NoLocal: s.NoLocal})
	}
}

// recordArrival comes before all that is recorded of a client's new connection.
func (w *Worker) recordArrival(c *Client) {
	if r := w.b.past.recorder; r != nil {
		r.Connected(w.index, w.turn.Now(), c.id())
	}
}

// recordConnection records that a client has gone or come back, if it has subscriptions.
func (w *Worker) recordConnection(kind history.ClientEventKind, c *Client) {
	if r := w.b.past.recorder; r != nil && c.sess.Subscriptions() > 0 {
		r.Note(w.index, w.turn.Now(), c.id(), &history.ClientEvent{Kind: kind})
	}
}

// recordDrop records that a session has not taken a message, if that is a loss. m is nil for one
// that it had taken, which it tells of itself.
func (w *Worker) recordDrop(c *Client, m *message.Message, why session.DropReason) {
	if r := w.b.past.recorder; r != nil && m != nil && dropCounters[why] != 0 {
		r.NoteDrop(w.index, w.turn.Now(), c.id(), published(m.Topic), m, why.String())
	}
}

// recordUnacknowledged records the messages that a session has as it ends.
func (w *Worker) recordUnacknowledged(c *Client) {
	r := w.b.past.recorder
	if inflight, waiting := c.sess.Outgoing(); r == nil || inflight+waiting == 0 {
		return
	}
	all := c.sess.Snapshot()
	for _, o := range slices.Concat(all.Inflight, all.Waiting) {
		why := "unacknowledged"
		if o.PacketID == 0 {
			why = "unsent"
		}
		if o.Message != nil { // else the client has it
			r.NoteDrop(w.index, w.turn.Now(), c.id(), published(o.Message.Topic), o.Message, why)
		}
	}
}

// dropRecorder is the broker as sessions see it.
type dropRecorder Broker

// Dropped implements session.DropObserver. Whose turn it is, sessions do not know.
func (b *dropRecorder) Dropped(client string, m *message.Message, why string) {
	if r := b.past.recorder; r != nil {
		r.NoteDrop(outside, b.clock.Now(), client, published(m.Topic), m, why)
	}
}
