package broker

import (
	"iter"
	"unsafe"

	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Drops returns the node's drop reporter. Code that discards an accepted message outside a turn
// calls the reporter's Report method. Within a turn, call Worker.ReportDrop instead.
func (b *Broker) Drops() *drop.Reporter { return b.drops }

// ReportDrop is like drop.Reporter.Report, for code that runs in a turn. The drop is recorded with
// the turn's time, in the event loop's own history buffer.
func (w *Worker) ReportDrop(e drop.Event) {
	e.Source.Worker = w
	w.b.drops.Report(e)
}

// reportClientDrop reports that client c will not receive m. The caller holds c.mu.
func (w *Worker) reportClientDrop(c *Client, m *message.Message, reason drop.Reason) {
	w.ReportDrop(clientDrop(c, m, reason))
}

// clientDrop returns the drop event for a message that client c will not receive. The event must be
// reported while c.mu is held.
func clientDrop(c *Client, m *message.Message, reason drop.Reason) drop.Event {
	return drop.Event{Reason: reason, To: drop.Client(c.id()), Message: m, Source: drop.BrokerContext{Client: c}}
}

// reportNotRetained reports that the message was delivered but did not fit in the retained store.
// It does not report messages on topics that the broker itself publishes, because those are
// republished periodically.
func (p *Publication) reportNotRetained() {
	if !message.Reserved(p.m.Topic) {
		p.w.ReportDrop(drop.Event{Reason: drop.RetainedFull, To: drop.RetainedStore(), Message: p.m})
	}
}

// ReportQueueFailure reports a message as dropped if r says that a queue failed to store it and no
// publisher will be notified of that failure. No publisher is notified for QoS 0 messages, wills
// and admitted outbox messages.
func (w *Worker) ReportQueueFailure(to AckTarget, r PublishResult, queue string) {
	if !r.Unknown && !r.Answer.Code.IsError() || to.reportsFailure() || to.relay.retriesAfter(r) {
		return
	}
	e := drop.Event{Reason: drop.StorageError, To: drop.Queue(queue), Topic: queues.Prefix + queue, Detail: reasonOf(r.Answer)}
	// Only the publisher of an outbox message has been told that it is safe.
	e.Holder, e.IsUnacknowledged = queue, to.relay == nil || to.relay.s == nil
	switch r.Answer {
	case RefusedWith(partition.ErrFull).Answer:
		e.Reason = drop.QueueOverflow
	case RefusedWith(partition.ErrTooLarge).Answer:
		e.Reason = drop.TooLarge
	case session.PublishAck{}:
		e.Reason, e.Detail = drop.NodeUnreachable, "the queue's leader did not confirm the message"
	}
	w.ReportDrop(e)
}

// reportsFailure reports whether a failure reaches the publisher, as a rejection or as a closed
// connection.
func (t AckTarget) reportsFailure() bool {
	if t.relay != nil {
		return t.relay.s != nil && !t.admitted
	}
	return t.ticket != 0
}

// reportBacklog reports the messages left in an ending session as dropped. The caller must hold
// c.mu and must already have removed the messages that can be reassigned to other clients.
func (w *Worker) reportBacklog(c *Client) {
	if inflight, waiting := c.sess.Outgoing(); inflight+waiting == 0 {
		return
	}
	all := c.sess.Snapshot()
	for m, reason := range backlogOf(all) {
		w.reportClientDrop(c, m, reason)
	}
}

// reportStoredBacklog reports the messages of a stored session as dropped. It is used for a session
// that ends instead of being restored.
func (b *Broker) reportStoredBacklog(s *session.Snapshot) {
	for m, reason := range backlogOf(s) {
		b.drops.Report(drop.Event{Reason: reason, To: drop.Client(s.ClientID), Message: m})
	}
}

// backlogOf yields the messages that are lost if the session s ends, each with its reason.
func backlogOf(s *session.Snapshot) iter.Seq2[*message.Message, drop.Reason] {
	return func(yield func(*message.Message, drop.Reason) bool) {
		for _, o := range s.Inflight {
			// A nil Message means that the client has already confirmed receipt of the message with
			// PUBREC.
			if o.Message != nil && !yield(o.Message, drop.Unacknowledged) {
				return
			}
		}
		for _, o := range s.Waiting {
			if !yield(o.Message, drop.SessionEnded) {
				return
			}
		}
	}
}

// SendLeased is like Send, for a leased message: one that stays in its queue until the client
// acknowledges or rejects it. If the message is too large for the client, the queue dead-letters
// it, so the message is not lost. SendLeased therefore records that case in traces but does not
// report a drop. The caller must hold the client's mutex.
func (w *Worker) SendLeased(c *Client, m *message.Message, d *session.Delivery) {
	if d.Reason != session.TooLarge {
		w.Send(c, m, d)
	} else if w.traced() {
		w.traceMessage(c.activeConn, "dropped", c.id(), m, "the message is too large for the client and was returned to its queue")
	}
}

// sessionObserver adapts the Broker to the session.Observer interface.
type sessionObserver Broker

// Dropped reports that a session discarded a message it had accepted. The caller must hold the
// client's mutex.
func (o *sessionObserver) Dropped(s *session.Session, m *message.Message, reason drop.Reason, wasSent bool) {
	e := clientDrop(clientOf(s), m, reason)
	e.WasSent = wasSent
	o.drops.Report(e)
}

// Acknowledged publishes the delivery event of a watched message. The caller must hold the client's
// mutex.
func (o *sessionObserver) Acknowledged(s *session.Session, m *message.Message) {
	o.Events.announceDelivery(clientOf(s).id(), m, delivery.Acknowledged, "")
}

// clientOf returns the Client that has s as a field. Every session that uses the broker's limits is
// such a field. clientOf computes the address with pointer arithmetic, because storing a pointer to
// the Client in the session would push Client into the next allocation size class.
func clientOf(s *session.Session) *Client {
	return (*Client)(unsafe.Add(unsafe.Pointer(s), -int(unsafe.Offsetof(Client{}.sess))))
}
