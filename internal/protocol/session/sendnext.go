package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Next returns the next packet to send, or false if there is none. Call it until it returns false
// after Connect, after an acknowledgement frees space in the window, and when a blocked connection
// becomes ready.
//
// After a reconnect, it first returns the in-flight messages in their original order, as PUBLISH
// with DUP set or as PUBREL ([MQTT-4.4.0-1], [MQTT-4.6.0-1], [MQTT-3.3.1-1]). It then returns
// queued messages until the window is full. It stops at a message that is paged out; see
// BeginPageIn.
//
// A message that expired in the queue or is too large for the client is reported to the
// Observer and returned as Dropped with a nil message. If the result is Send, the session owns
// the returned message, which stays valid until the client acknowledges it.
func (s *Session) Next(now int64) (Delivery, *message.Message, bool) {
	o := s.out
	if o == nil || s.state != online {
		return Delivery{}, nil, false
	}
	if o.unackedSince == 0 {
		o.unackedSince = now
	}
	if o.resend != 0 {
		return s.retransmit(now)
	}
	if o.queue.reachable() == 0 || o.queue.blocked() || o.full(s.window, s.limits.MaxQueuedBytes) {
		return Delivery{}, nil, false
	}
	if next := o.queue.at(0); next.isPagedOut() && !next.isExpired(now) {
		return Delivery{}, nil, false
	}
	isRefused := o.queue.failsReview(o.queue.at(0))
	e := o.queue.pop()
	if isRefused {
		s.reportDrop(&e, 0, drop.NotAuthorized)
		e.m.Release()
		s.updateLoad()
		return Delivery{QoS: e.qos}, nil, true
	}
	if e.isExpired(now) {
		s.reportDrop(&e, 0, drop.Expired)
		e.m.Release()
		s.updateLoad()
		return Delivery{Reason: Expired, QoS: e.qos}, nil, true
	}
	var d Delivery
	if s.mustHold(&e) {
		s.hold(now, &e, 0, &d)
		return d, e.m, true
	}
	if !s.preparePublish(now, &e, 1, &d) {
		s.reportDrop(&e, 0, drop.TooLarge)
		e.m.Release()
		s.updateLoad()
		return d, nil, true
	}
	d.PacketID = s.assignPacketID(now, &e, 0)
	return d, e.m, true
}

// retransmit returns the next message that was already in flight when the connection began. Expired
// messages are retransmitted too, because expiry applies only before delivery starts
// ([MQTT-3.3.2-5]). The exception is a watched QoS 1 message: its sender relies on the deadline,
// and learns of the drop.
func (s *Session) retransmit(now int64) (Delivery, *message.Message, bool) {
	o := s.out
	id := o.resend
	sl := &o.slots[id-1]
	if sl.state == received {
		o.markSent(id, sl)
		return Delivery{Verdict: SendPubrel, PacketID: id, QoS: 2}, nil, true
	}
	if o.used >= s.window || sl.awaitsClaim() || sl.isPagedOut() {
		return Delivery{}, nil, false
	}
	if sl.qos == 1 && !o.reattached && sl.m.IsWatched() && sl.isExpired(now) {
		s.discard(id, sl, drop.Unacknowledged)
		return Delivery{QoS: 1}, nil, true
	}
	var d Delivery
	if !s.preparePublish(now, &sl.outboundMessage, id, &d) {
		s.discard(id, sl, drop.TooLarge)
		return d, nil, true
	}
	o.markSent(id, sl)
	d.Dup = !o.reattached
	return d, sl.m, true
}

// DropUnauthorized drops the messages for which the given function returns false. The function may
// receive a stub without properties or payload. DropUnauthorized examines the queued messages, and
// the QoS 1 messages that were in flight on an earlier connection and have not been retransmitted.
// A QoS 2 exchange that has begun must be completed (4.3.3). Each drop is reported with the reason
// drop.NotAuthorized. DropUnauthorized returns the number of drops. While the session has Unloaded
// messages, it keeps the function, and applies it to them as they load.
func (s *Session) DropUnauthorized(may func(*message.Message) bool) int {
	return s.dropUnsent(drop.NotAuthorized, may)
}

// Purge drops all messages that DropUnauthorized examines, with the reason drop.SessionPurged, and
// returns their number. If the client is connected, the caller must then call Next.
func (s *Session) Purge() int { return s.PurgeFor(drop.SessionPurged) }

// PurgeFor is like Purge with another reason.
func (s *Session) PurgeFor(why drop.Reason) int {
	n := s.dropUnsent(why, func(*message.Message) bool { return false })
	if s.out != nil {
		s.releaseQueueMemory()
	}
	return n
}

// dropUnsent implements DropUnauthorized for any reason.
func (s *Session) dropUnsent(why drop.Reason, may func(*message.Message) bool) (n int) {
	if s.out == nil {
		return 0
	}
	n = s.dropInflight(why, may)
	q := &s.out.queue
	if q.isLoading() {
		q.tail.filters = append(q.tail.filters, queueFilter{why, may})
	}
	if q.n > 0 {
		n += s.filterQueue(why, hasRefused(may), func(e *outboundMessage) bool { return may(e.m) })
	}
	return n
}

// dropInflight is the part of dropUnsent for the messages in flight.
func (s *Session) dropInflight(why drop.Reason, may func(*message.Message) bool) (n int) {
	o := s.out
	for id, next := o.first, uint16(0); id != 0; id = next {
		sl := &o.slots[id-1]
		next = sl.next
		if sl.qos == 1 && !sl.live && !sl.held && sl.token == 0 && sl.m != nil && !may(sl.m) {
			s.discard(id, sl, why)
			n++
		}
	}
	return n
}

// HasInflightQoS2 reports whether the topic of any QoS 2 message in flight matches. Such a message
// cannot be dropped.
func (s *Session) HasInflightQoS2(matches func(topic []byte) bool) bool {
	if s.out == nil {
		return false
	}
	for id := s.out.first; id != 0; id = s.out.slots[id-1].next {
		if sl := &s.out.slots[id-1]; sl.qos == 2 && sl.m != nil && matches(sl.m.Topic) {
			return true
		}
	}
	return false
}

// filterQueue drops the queued messages for which keep returns false and returns how many it
// dropped. visits is as for queue.filter.
func (s *Session) filterQueue(why drop.Reason, visits func(*segment) bool, keep func(*outboundMessage) bool) (n int) {
	s.out.queue.filter(visits, func(e *outboundMessage) bool {
		if keep(e) {
			return true
		}
		s.reportDrop(e, 0, why)
		e.m.Release()
		n++
		return false
	})
	s.updateLoad()
	return n
}
