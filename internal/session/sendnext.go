package session

import "github.com/millrace-mq/millrace/internal/message"

// Next gives what is to be sent next, until it gives false: after a reconnect what was in flight,
// in the order of the first sending, each PUBLISH with DUP and each PUBREL again ([MQTT-4.4.0-1],
// [MQTT-4.6.0-1], [MQTT-3.3.1-1]); then the messages that wait, as far as the client's window
// allows. The owner calls it after Connect, after an acknowledgement that made room, and when a
// connection that was not ready is ready again.
//
// A message that expired while it waited, or is too large for the client, comes as Dropped, without
// the message, so that it can be counted. The message of a Send belongs to the session and stays
// valid until the client acknowledges it.
func (s *Session) Next(now int64) (Delivery, *message.Message, bool) {
	o := s.out
	if o == nil || s.state != online {
		return Delivery{}, nil, false
	}
	if o.quiet == 0 {
		o.quiet = now
	}
	if o.resend != 0 {
		return s.retransmit(now)
	}
	if o.queue.n == 0 || o.full(s.window, s.limits.MaxQueuedBytes) {
		return Delivery{}, nil, false
	}
	e := o.queue.pop()
	if e.m.Expired(now) {
		s.giveUp(&e, 0, Expired.String())
		e.m.Release()
		s.updateLoad()
		return Delivery{Reason: Expired, QoS: e.qos}, nil, true
	}
	var d Delivery
	if s.holds(&e) {
		s.hold(now, &e, 0, &d)
		return d, e.m, true
	}
	if !s.publish(now, &e, 1, &d) {
		s.giveUp(&e, 0, d.Reason.String())
		e.m.Release()
		s.updateLoad()
		return d, nil, true
	}
	d.PacketID = s.assignPacketID(now, &e, 0)
	return d, e.m, true
}

// retransmit gives the next of what was in flight when the connection began. A message that was
// sent once is sent again however long ago that was: its expiry concerns the start of delivery
// ([MQTT-3.3.2-5]).
func (s *Session) retransmit(now int64) (Delivery, *message.Message, bool) {
	o := s.out
	id := o.resend
	sl := &o.slots[id-1]
	if sl.state == received {
		o.goLive(id, sl)
		return Delivery{Verdict: SendPubrel, PacketID: id, QoS: 2}, nil, true
	}
	if o.used >= s.window {
		return Delivery{}, nil, false
	}
	var d Delivery
	if !s.publish(now, &sl.outboundMessage, id, &d) {
		s.discard(id, sl, d.Reason.String())
		return d, nil, true
	}
	o.goLive(id, sl)
	d.Dup = true
	return d, sl.m, true
}

// purgePause is the time between two looks for messages that expired, in milliseconds: a long queue
// is not walked for each message.
const purgePause = 1000

// purge drops the messages that expired while they waited, and gives their number.
func (s *Session) purge(now int64) (n int) {
	q := &s.out.queue
	q.expires, q.purged = 0, now
	return s.sift(Expired.String(), func(m *message.Message) bool {
		if m.Expired(now) {
			return false
		}
		q.mayExpire(m)
		return true
	})
}

// Withhold drops the messages that wait and that the client may not have, and gives their number.
func (s *Session) Withhold(may func(*message.Message) bool) int {
	if s.out == nil || s.out.queue.n == 0 {
		return 0
	}
	return s.sift("denied", may)
}

// sift drops the messages that wait and are not to be kept.
func (s *Session) sift(why string, keep func(*message.Message) bool) (n int) {
	s.out.queue.filter(func(e *outboundMessage) bool {
		if keep(e.m) {
			return true
		}
		s.giveUp(e, 0, why)
		e.m.Release()
		n++
		return false
	})
	s.updateLoad()
	return n
}
