package session

import "github.com/millrace-mq/millrace/internal/protocol/message"

// ReturnedMessage is a message that TakeShared removed from the session, to be returned to its
// source.
type ReturnedMessage struct {
	// Message carries the session's reference, which the caller must release. It is nil if the
	// client has already sent PUBREC, in which case only the lease remains to be settled.
	Message *message.Message
	Source  any
	Token   uint64 // token passed to Lease; 0 if not leased or the lease expired
	QoS     byte
	Sent    bool // the message was sent, so the client may have received it
	// Oldest reports that this was the client's oldest leased message, and so the one it was most
	// likely processing.
	Oldest bool
	// IsKept reports that only the lease ends. The session keeps the message, and Message is nil.
	IsKept bool
}

// TakeShared removes and returns, in order, the messages that can be redelivered to another client
// now that this client has disconnected. Only messages from a shared subscription group or durable
// queue (RareSubOptions.Source) qualify. The parameter ended is true if the session has ended, and
// false if the client may still reconnect.
//   - Queued messages are removed.
//   - In-flight QoS 1 messages are removed if they are leased or the session has ended
//     ([MQTT-4.8.2-3]).
//   - In-flight QoS 2 messages must be completed by this client and are never passed to another
//     member of a shared subscription group ([MQTT-4.8.2-4], [MQTT-4.8.2-5]). A leased QoS 2
//     message is the exception: it is removed, but only once the session has ended. Until then, the
//     client may have stored the packet identifier and would treat another message with that
//     identifier as a duplicate. If its claim is under way, it becomes an Orphan instead.
func (s *Session) TakeShared(ended bool) []ReturnedMessage {
	o := s.out
	if o == nil {
		return nil
	}
	var taken []ReturnedMessage
	oldest := o.oldestLease()
	for id := o.first; id != 0; {
		sl := &o.slots[id-1]
		next := sl.next
		if source := sl.more.source(); sl.ownsLeased() {
			taken = append(taken, ReturnedMessage{Source: source, Token: sl.lease(), QoS: sl.qos, Sent: true, IsKept: true})
			sl.token = 0
		} else if ended && sl.token != 0 && sl.awaitsClaim() && sl.more.Claim.isUnderWay {
			sl.more.Claim.orphan = &Orphan{Message: sl.m, Lease: SettledDelivery{Token: sl.lease(), Source: source}}
			s.journalDrop(&sl.outboundMessage, id)
			o.detachMessage(sl)
			o.remove(id)
		} else if source != nil && returnsToSource(sl, ended) {
			taken = append(taken, ReturnedMessage{Message: sl.m, Source: source, Token: sl.lease(), QoS: sl.qos, Sent: true, Oldest: id == oldest})
			s.journalDrop(&sl.outboundMessage, id)
			o.detachMessage(sl)
			o.remove(id)
		} else if sl.awaitsClaim() {
			sl.more.Claim.isAbandoned = true
		}
		id = next
	}
	o.queue.filter(hasWholeEntry, func(e *outboundMessage) bool {
		source := e.more.source()
		if source == nil {
			return true
		}
		taken = append(taken, ReturnedMessage{Message: e.m, Source: source, QoS: e.qos})
		s.journalDrop(e, 0)
		return false
	})
	s.updateLoad()
	return taken
}

// HasQueued reports whether the session has messages that are not in flight.
func (s *Session) HasQueued() bool { return s.out != nil && s.out.queue.n > 0 }

// TakeQueued removes and returns the oldest queued messages with the given source, at most limit.
// The caller must release them.
func (s *Session) TakeQueued(source any, limit int) (taken []*message.Message) {
	if !s.HasQueued() || limit <= 0 {
		return nil
	}
	s.out.queue.filter(hasWholeEntry, func(e *outboundMessage) bool {
		if len(taken) == limit || e.more.source() != source {
			return true
		}
		taken = append(taken, e.m)
		s.journalDrop(e, 0)
		return false
	})
	s.updateLoad()
	return taken
}

// oldestLease returns the packet identifier of the oldest message with an active lease, or 0 if
// there is none.
func (o *outboundWindow) oldestLease() uint16 {
	for o.leaseScanFrom != 0 && o.slots[o.leaseScanFrom-1].lease() == 0 {
		o.leaseScanFrom = o.slots[o.leaseScanFrom-1].next
	}
	return o.leaseScanFrom
}

// A LeaseID identifies a leased message that is in flight. The zero value means none.
type LeaseID struct {
	Source any
	Token  uint64
}

// FindOldestLease returns the oldest active lease whose source is accepted.
func (s *Session) FindOldestLease(accept func(source any) bool) LeaseID {
	if s.out == nil {
		return LeaseID{}
	}
	for id := s.out.oldestLease(); id != 0; id = s.out.slots[id-1].next {
		if sl := &s.out.slots[id-1]; sl.lease() != 0 && accept(sl.more.source()) {
			return LeaseID{sl.more.source(), sl.token}
		}
	}
	return LeaseID{}
}

// lease returns the message's lease token, or 0 if the message is not leased or the lease has
// expired.
func (sl *inflightSlot) lease() uint64 {
	if sl.leaseExpired {
		return 0
	}
	return sl.token
}

// ExpireLease records that the lease of a message has expired. The message stays in flight, but its
// acknowledgement no longer returns the token. The first result reports whether the message was the
// client's oldest leased message. The second result is false if no in-flight message has an active
// lease with this source and token.
func (s *Session) ExpireLease(source any, token uint64) (oldest, known bool) {
	if s.out == nil {
		return false, false
	}
	first := s.out.oldestLease()
	for id := first; id != 0 && token != 0; id = s.out.slots[id-1].next {
		if sl := &s.out.slots[id-1]; sl.lease() == token && sl.more.source() == source {
			sl.leaseExpired = true
			return id == first, true
		}
	}
	return false, false
}

// returnsToSource reports whether TakeShared returns an in-flight message to its source.
func returnsToSource(sl *inflightSlot, ended bool) bool {
	leased := sl.token != 0
	if sl.qos == 1 {
		return ended || leased
	}
	return ended && leased
}
