package session

import "github.com/millrace-mq/millrace/internal/message"

// outboundMessage is a message on its way to the client, in flight or waiting. It holds one
// reference of m.
type outboundMessage struct {
	m      *message.Message
	more   *RareSubOptions
	number uint64 // what the journal calls it; 0 without one
	id     uint32 // subscription identifier
	qos    uint8
	retain bool
	stored bool // a retained message for a new subscription
}

// inflightState is how far the delivery of a message in flight is (4.3).
type inflightState uint8

const (
	free     inflightState = iota
	sent                   // PUBLISH was sent
	received               // the client has it (PUBREC); PUBREL was sent, PUBCOMP is to come
)

// inflightSlot is the place of one packet identifier. Slots in flight form a list in the order of
// sending, free ones a queue.
type inflightSlot struct {
	outboundMessage
	token      uint64
	prev, next uint16
	state      inflightState
	live       bool // sent on the connection of now
	held       bool // to be sent on the connection of now, by Release
	lapsed     bool // its lease ran out, and the client has it still
}

// outboundWindow tracks the messages of QoS 1 and 2 on their way to the client.
//
// The identifier of a message is the number of its slot, so that finding a free one, finding a
// message by its identifier and taking it out of the order each cost the same whatever is in
// flight. The free slots are used in turn: an identifier comes again as late as possible, which
// spares a client that acknowledges twice.
//
// The slice doubles up to what the window asks for and goes away with the connection if nothing is
// in flight.
type outboundWindow struct {
	slots       []inflightSlot // slot of identifier n at n-1
	first, last uint16         // in flight, in the order of sending; 0: none
	freeFirst   uint16
	freeLast    uint16
	count       uint16 // in flight
	used        uint16 // of these, sent on the connection of now: they count against the window
	held        uint16 // of these, not sent yet
	stored      uint16 // of these, retained messages for new subscriptions
	resend      uint16 // the next to be sent again after a reconnect; 0: all done
	leased      uint16 // none before this one has a lease that has not run out; 0: none has
	bytes       int    // of the messages in flight
	// quiet is the time since which the client has acknowledged none of them; 0: the next call of
	// Next is that.
	quiet int64
	queue queue
}

// full tells whether no more may be put in flight on the connection of now, under a window of so
// many messages and bytes. One message may always be, however long it is.
func (o *outboundWindow) full(window uint16, bytes int) bool {
	return o.used >= window || o.used > 0 && bytes > 0 && o.bytes >= bytes
}

// at gives the slot of an identifier that is in flight, nil otherwise.
func (o *outboundWindow) at(id uint16) *inflightSlot {
	if o == nil || id == 0 || int(id) > len(o.slots) {
		return nil
	}
	if sl := &o.slots[id-1]; sl.state != free {
		return sl
	}
	return nil
}

// push puts a message in flight behind the others and gives its identifier. The caller has seen to
// the window.
func (o *outboundWindow) push(e *outboundMessage, token uint64) uint16 {
	if o.freeFirst == 0 {
		o.grow(min(maxPacketID, max(4, 2*len(o.slots))))
	}
	id := o.freeFirst
	sl := &o.slots[id-1]
	if o.freeFirst = sl.next; o.freeFirst == 0 {
		o.freeLast = 0
	}
	// Field by field, into a slot that is all zero: a copy of the whole would wait for the stores
	// that have just made e.
	sl.m, sl.more, sl.number, sl.id, sl.qos, sl.retain, sl.stored = e.m, e.more, e.number, e.id, e.qos, e.retain, e.stored
	sl.token, sl.next, sl.state, sl.live = token, 0, sent, true
	o.append(id, sl)
	o.used++
	if e.stored {
		o.stored++
	}
	return id
}

// append links a slot behind the others in flight.
func (o *outboundWindow) append(id uint16, sl *inflightSlot) {
	sl.prev = o.last
	if o.last != 0 {
		o.slots[o.last-1].next = id
	} else {
		o.first = id
	}
	o.last = id
	o.count++
	if o.leased == 0 && sl.lease() != 0 {
		o.leased = id
	}
	if sl.m != nil {
		o.bytes += sl.m.Size()
	}
}

// grow makes n slots of what there is. The new ones are free.
func (o *outboundWindow) grow(n int) {
	had := len(o.slots)
	slots := make([]inflightSlot, n)
	copy(slots, o.slots)
	o.slots = slots
	for i := had; i < n; i++ {
		o.recycle(uint16(i + 1))
	}
}

// recycle puts an identifier behind the free ones.
func (o *outboundWindow) recycle(id uint16) {
	if o.freeLast != 0 {
		o.slots[o.freeLast-1].next = id
	} else {
		o.freeFirst = id
	}
	o.freeLast = id
}

// take takes the message out of a slot, with its reference; nil when the client has it.
func (o *outboundWindow) take(sl *inflightSlot) *message.Message {
	m := sl.m
	if m != nil {
		o.bytes -= m.Size()
		sl.m = nil
	}
	return m
}

// remove takes a message out of flight and frees its identifier.
func (o *outboundWindow) remove(id uint16) {
	sl := &o.slots[id-1]
	if m := o.take(sl); m != nil {
		m.Release()
	}
	if o.resend == id {
		o.advance()
	}
	if o.leased == id {
		o.leased = sl.next
	}
	if sl.prev != 0 {
		o.slots[sl.prev-1].next = sl.next
	} else {
		o.first = sl.next
	}
	if sl.next != 0 {
		o.slots[sl.next-1].prev = sl.prev
	} else {
		o.last = sl.prev
	}
	o.count--
	if sl.live {
		o.used--
	}
	if sl.held {
		o.held--
	}
	if sl.stored {
		o.stored--
	}
	*sl = inflightSlot{}
	o.recycle(id)
}

// goLive counts a slot that was sent again against the window.
func (o *outboundWindow) goLive(id uint16, sl *inflightSlot) {
	if !sl.live {
		sl.live = true
		o.used++
	}
	if o.resend == id {
		o.advance()
	}
}

// advance moves on to the next slot that was not sent on this connection. Some were out of turn, in
// answer to a PUBREC.
func (o *outboundWindow) advance() {
	for o.resend = o.slots[o.resend-1].next; o.resend != 0 && o.slots[o.resend-1].live; {
		o.resend = o.slots[o.resend-1].next
	}
}

// disconnected forgets what was sent on the connection.
func (o *outboundWindow) disconnected() {
	for id := o.first; id != 0; id = o.slots[id-1].next {
		o.slots[id-1].live, o.slots[id-1].held = false, false
	}
	o.used, o.held, o.resend = 0, 0, 0
	if o.count == 0 {
		o.slots, o.freeFirst, o.freeLast = nil, 0, 0
	}
}

// discard releases everything.
func (o *outboundWindow) discard() {
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if m := o.slots[id-1].m; m != nil {
			m.Release()
		}
	}
	for o.queue.n > 0 {
		o.queue.pop().m.Release()
	}
	*o = outboundWindow{}
}
