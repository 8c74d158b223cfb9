package broker

import (
	"github.com/millrace-mq/millrace/internal/history"
)

// In addition to messages, the history records the events that explain why a client did or did not
// receive a message: subscription changes, disconnects and drops. Callers of these functions must
// hold the client's mutex.

// recordSubscription records that a subscription was added or removed. Queue subscriptions are not
// recorded.
func (w *Worker) recordSubscription(kind history.ClientEventKind, s *subscription) {
	if r := w.b.history.recorder; r != nil && leaseSourceOf(s) == nil {
		r.RecordEvent(w.index, w.turn.Now(), owner(s).id(), &history.ClientEvent{Kind: kind, Filter: s.Filter, QoS: s.QoS, NoLocal: s.NoLocal})
	}
}

// recordArrival notifies the recorder of a client's new connection. It must be called before any
// other event or message of that connection is recorded.
func (w *Worker) recordArrival(c *Client) {
	if r := w.b.history.recorder; r != nil {
		r.Connected(w.index, w.turn.Now(), c.id())
	}
}

// recordConnection records a disconnect or reconnect of a client that has subscriptions.
func (w *Worker) recordConnection(kind history.ClientEventKind, c *Client) {
	if r := w.b.history.recorder; r != nil && c.sess.Subscriptions() > 0 {
		r.RecordEvent(w.index, w.turn.Now(), c.id(), &history.ClientEvent{Kind: kind})
	}
}
