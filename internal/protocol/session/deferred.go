package session

import "github.com/millrace-mq/millrace/internal/protocol/message"

// While the broker replays older messages to a client, it queues newer ones with Defer. A deferred
// message is an ordinary queued message: it is journaled, expires, and is subject to the overflow
// policy. The only difference is that Next does not send it, or any later message, until Resume.

// Defer queues a message that the client must not receive before Resume. Messages queued after it
// are also held back, which preserves their order. Both m.QoS and o.QoS must be 1 or 2.
//
// While the client is connected and the queue holds a deferred message, the queue limits do not
// apply, because the client did not cause the backlog. The caller must monitor Backlog and call
// Resume if it grows too large. The limits then stay raised by the size of the backlog until it has
// been sent.
func (s *Session) Defer(now int64, m *message.Message, o *SubOptions) (d Delivery) {
	switch {
	case o.NoLocal && m.Sender == s.sender:
		d.Reason = OwnMessage // [MQTT-3.8.3-3]
	case m.Expired(now):
		d.Reason = Expired // [MQTT-3.3.2-5]
	default:
		s.enqueue(now, m, o, true, &d)
	}
	return d
}

// Resume releases all deferred messages. The caller must then call Next.
func (s *Session) Resume() {
	if !s.Deferring() {
		return
	}
	s.out.queue.filter(func(seg *segment) bool { return seg.deferred > 0 }, func(e *outboundMessage) bool {
		e.deferred = false
		return true
	})
}

// Deferring reports whether the queue holds a deferred message.
func (s *Session) Deferring() bool { return s.out != nil && s.out.queue.deferred > 0 }

// Backlog returns the number of queued messages and the total size of their topics, properties and
// payloads.
func (s *Session) Backlog() (messages, bytes int) {
	if s.out == nil {
		return 0, 0
	}
	return s.out.queue.n, s.out.queue.bytes
}

// DeliverAhead is like Deliver for a message that must precede the deferred messages. It never
// queues: if a QoS 1 or 2 message cannot be sent now, the reason is NoRoom and the caller must
// retry later. The message does not overtake retransmissions, or messages that were queued before
// the first deferred message.
func (s *Session) DeliverAhead(now int64, m *message.Message, o *SubOptions, ready bool) (d Delivery) {
	if m.QoS == 0 || o.QoS == 0 || ready && s.canSend() {
		return s.Deliver(now, m, o, ready)
	}
	out := s.out
	if !ready || s.state != online || out == nil || !out.queue.blocked() || out.resend != 0 || out.full(s.window, s.limits.MaxQueuedBytes) {
		d.Reason = NoRoom
		return d
	}
	s.sendInflight(now, m, o, 0, &d)
	return d
}

// RestoreDeferred must be called after Restore for a session that used Defer, because the journal
// does not record which messages were deferred. It calls the function named deferred for the queued
// messages, and defers those for which the function returns true.
//
// RestoreDeferred also raises the queue limits. Defer may have queued more than the limits allow,
// and the next message would otherwise evict the excess.
func (s *Session) RestoreDeferred(deferred func(m *message.Message, retain bool) bool) {
	if s.out == nil {
		return
	}
	q, l := &s.out.queue, s.limits
	q.filter(anySegment, func(e *outboundMessage) bool {
		e.deferred = e.deferred || deferred(e.m, e.retain)
		return true
	})
	// Raise the limits by at least the size of one in-flight window. If these messages had not been
	// deferred, a full window of them would be in flight, and in-flight messages do not count
	// against the queue limits.
	q.extra.n = max(q.n-l.MaxQueued, int(l.MaxInflight))
	q.extra.bytes = max(q.bytes-l.MaxQueuedBytes, l.MaxQueuedBytes)
}

// blocked reports whether the oldest queued message is deferred, so that nothing can be sent before
// Session.Resume.
func (q *queue) blocked() bool { return q.deferred > 0 && q.reachable() > 0 && q.at(0).deferred }
