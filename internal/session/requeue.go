package session

import "github.com/millrace-mq/millrace/internal/message"

// ReturnedMessage is a message that a session gives back.
type ReturnedMessage struct {
	// Message comes with the reference that the session had. It is nil when the client has the
	// message for certain (PUBREC came) and only the end of the lease is to be told.
	Message *message.Message
	Source  any
	Token   uint64 // of Lease; 0: of none, or it has run out
	QoS     byte
	Sent    bool // the client was sent it, and may have seen it
	// Oldest: of what the client had by Lease this was the oldest, so the one that it was at, if at
	// any.
	Oldest bool
}

// TakeShared takes out, in their order, the messages with a Source that somebody else may get now
// that this client is gone. ended says that the session is over, else it may come back.
//
//   - What waits and was never sent is taken, unless it is of QoS 2 and stays, which may be nil, is
//     true of its source.
//   - QoS 1 in flight is taken when the session is over ([MQTT-4.8.2-3]); of a Lease in any case.
//   - QoS 2 in flight is this client's, to be finished when it comes back and never to be given to
//     another subscriber of a shared subscription ([MQTT-4.8.2-4], [MQTT-4.8.2-5]); a Lease goes
//     back when the session is over. Before that it cannot: the client may have stored the packet
//     identifier, and would take another message under it for a duplicate.
func (s *Session) TakeShared(ended bool, stays func(source any) bool) []ReturnedMessage {
	o := s.out
	if o == nil {
		return nil
	}
	var taken []ReturnedMessage
	oldest := o.oldestLease()
	for id := o.first; id != 0; {
		sl := &o.slots[id-1]
		next := sl.next
		if source := sl.more.source(); source != nil && goesBack(sl, ended) {
			taken = append(taken, ReturnedMessage{Message: sl.m, Source: source, Token: sl.lease(), QoS: sl.qos, Sent: true, Oldest: id == oldest})
			s.journalDrop(&sl.outboundMessage, id)
			o.take(sl)
			o.remove(id)
		}
		id = next
	}
	o.queue.filter(func(e *outboundMessage) bool {
		source := e.more.source()
		if source == nil || e.qos == 2 && stays != nil && stays(source) {
			return true
		}
		taken = append(taken, ReturnedMessage{Message: e.m, Source: source, QoS: e.qos})
		s.journalDrop(e, 0)
		return false
	})
	s.updateLoad()
	return taken
}

// oldestLease gives the identifier of the oldest message by Lease whose lease has not run out; 0
// for none.
func (o *outboundWindow) oldestLease() uint16 {
	for o.leased != 0 && o.slots[o.leased-1].lease() == 0 {
		o.leased = o.slots[o.leased-1].next
	}
	return o.leased
}

// lease gives the token of a lease that has not run out; 0 for none.
func (sl *inflightSlot) lease() uint64 {
	if sl.lapsed {
		return 0
	}
	return sl.token
}

// Lapse notes that the lease of a message ran out: the client has it still, and what it says of it
// is of no account any more. oldest tells whether it was the oldest message that the client had by
// Lease. known is false if it has none of that source and token.
func (s *Session) Lapse(source any, token uint64) (oldest, known bool) {
	if s.out == nil {
		return false, false
	}
	first := s.out.oldestLease()
	for id := first; id != 0 && token != 0; id = s.out.slots[id-1].next {
		if sl := &s.out.slots[id-1]; sl.lease() == token && sl.more.source() == source {
			sl.lapsed = true
			return id == first, true
		}
	}
	return false, false
}

// goesBack tells whether a message in flight is for somebody else to deliver or to settle.
func goesBack(sl *inflightSlot, ended bool) bool {
	leased := sl.token != 0
	if sl.qos == 1 {
		return ended || leased
	}
	return ended && leased
}
