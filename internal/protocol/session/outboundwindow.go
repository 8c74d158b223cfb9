package session

import "github.com/millrace-mq/millrace/internal/protocol/message"

// outboundMessage is an in-flight or queued message for the client. It holds one reference to m.
type outboundMessage struct {
	m      *message.Message
	more   *RareSubOptions
	number uint64 // assigned by Journal.Keep; 0 if not journaled
	id     uint32 // subscription identifier
	qos    uint8
	retain bool
	stored bool // a retained message sent because of a new subscription
	// deferred marks a queued message that is not sent before Session.Resume.
	deferred bool

	// residue is zero unless the message is paged out. In that case m is a stub.
	residue message.Residue
}

// inflightState is the delivery stage of an in-flight message (4.3).
type inflightState uint8

const (
	free     inflightState = iota
	sent                   // PUBLISH was sent
	received               // PUBREC was received and PUBREL sent; waiting for PUBCOMP
	// The reserved state marks an identifier that the client has yet to acknowledge, although the
	// session no longer has the message; see Session.Reattach. The slot is in neither the in-flight
	// list nor the free list.
	reserved
)

// inflightSlot holds the state of one packet identifier. In-flight slots are linked in send order;
// free slots are linked in a FIFO free list.
type inflightSlot struct {
	outboundMessage
	token        uint64
	prev, next   uint16
	state        inflightState
	live         bool // sent on the current connection
	held         bool // not sent yet because the journal entry is not durable; see Release
	leaseExpired bool // the lease expired before the client acknowledged the message
}

// outboundWindow tracks the in-flight and queued QoS 1 and 2 messages for the client.
//
// A message's packet identifier is its slot number, so allocating an identifier, looking up a
// message and removing it all take constant time. Free slots are reused in FIFO order. This delays
// the reuse of an identifier as long as possible, in case a client acknowledges a message twice.
//
// The slot array doubles as needed, and is freed on disconnect if no message is in flight.
type outboundWindow struct {
	slots       []inflightSlot // packet identifier n uses slots[n-1]
	first, last uint16         // ends of the in-flight list, in send order; 0 if empty
	freeFirst   uint16
	freeLast    uint16
	count       uint16 // number of messages in flight
	used        uint16 // in-flight messages sent on this connection, which count against the window
	held        uint16 // in-flight messages that wait for the journal before they are sent
	stored      uint16 // in-flight retained messages for new subscriptions
	resend      uint16 // next identifier to retransmit after a reconnect; 0 if none
	// leaseScanFrom is the packet identifier at which oldestLease starts to search the in-flight
	// list. No earlier message in the list has an active lease from a durable queue. The value is 0
	// if no message has an active lease.
	leaseScanFrom uint16
	reattached    bool // the connection has not seen the messages from resend on
	bytes         int  // total size of the in-flight messages
	// unackedSince is the start of the current period in which the client has had messages in
	// flight and has acknowledged none of them. If it is 0, Session.Next sets it the next time it
	// is called.
	unackedSince int64
	settled      uint32 // number of completed deliveries; wraps around
	queue        queue
}

// full reports whether the in-flight messages have reached either of two limits. The parameter
// window limits the number of in-flight messages that were sent on this connection. The parameter
// bytes limits the total size of the in-flight messages. The size limit never blocks the first
// message, however large it is.
func (o *outboundWindow) full(window uint16, bytes int) bool {
	return o.used >= window || o.used > 0 && bytes > 0 && o.bytes >= bytes
}

// at returns the slot of an in-flight packet identifier, or nil.
func (o *outboundWindow) at(id uint16) *inflightSlot {
	if o == nil || id == 0 || int(id) > len(o.slots) {
		return nil
	}
	if sl := &o.slots[id-1]; sl.state == sent || sl.state == received {
		return sl
	}
	return nil
}

// push appends a message to the in-flight list and returns its packet identifier. The caller must
// have checked that the window is not full.
func (o *outboundWindow) push(e *outboundMessage, token uint64) uint16 {
	id := o.takeFreeID()
	sl := &o.slots[id-1]
	// Copy field by field into the zeroed slot. The fields of e were written just before this call,
	// and copying the whole struct at once would stall the CPU until those writes complete.
	sl.m = e.m
	sl.more = e.more
	sl.number = e.number
	sl.id = e.id
	sl.qos = e.qos
	sl.retain = e.retain
	sl.stored = e.stored
	sl.token = token
	sl.next = 0
	sl.state = sent
	sl.live = true
	o.append(id, sl)
	o.used++
	if e.stored {
		o.stored++
	}
	return id
}

// takeFreeID removes the first packet identifier from the free list and returns it.
func (o *outboundWindow) takeFreeID() uint16 {
	if o.freeFirst == 0 {
		o.grow(min(maxPacketID, max(4, 2*len(o.slots))))
	}
	id := o.freeFirst
	o.freeFirst = o.slots[id-1].next
	if o.freeFirst == 0 {
		o.freeLast = 0
	}
	return id
}

// append links a slot at the end of the in-flight list.
func (o *outboundWindow) append(id uint16, sl *inflightSlot) {
	sl.prev = o.last
	if o.last != 0 {
		o.slots[o.last-1].next = id
	} else {
		o.first = id
	}
	o.last = id
	o.count++
	if o.leaseScanFrom == 0 && sl.lease() != 0 {
		o.leaseScanFrom = id
	}
	if sl.m != nil {
		o.bytes += sl.size()
	}
}

// grow extends the slot array to n slots and adds the new slots to the free list.
func (o *outboundWindow) grow(n int) {
	had := len(o.slots)
	slots := make([]inflightSlot, n)
	copy(slots, o.slots)
	o.slots = slots
	for i := had; i < n; i++ {
		o.recycle(uint16(i + 1))
	}
}

// recycle appends a packet identifier to the free list.
func (o *outboundWindow) recycle(id uint16) {
	if o.freeLast != 0 {
		o.slots[o.freeLast-1].next = id
	} else {
		o.freeFirst = id
	}
	o.freeLast = id
}

// detachMessage removes the message from a slot and transfers its reference to the caller. It
// returns nil if the message was already released, as after PUBREC.
func (o *outboundWindow) detachMessage(sl *inflightSlot) *message.Message {
	m := sl.m
	if m != nil {
		o.bytes -= sl.size()
		sl.m, sl.residue = nil, message.Residue{}
	}
	return m
}

// remove releases an in-flight message and frees its packet identifier.
func (o *outboundWindow) remove(id uint16) {
	sl := &o.slots[id-1]
	if m := o.detachMessage(sl); m != nil {
		m.Release()
	}
	if o.resend == id {
		o.advance()
	}
	if o.leaseScanFrom == id {
		o.leaseScanFrom = sl.next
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

// markSent records that an in-flight message was sent on the current connection, so that it counts
// against the window.
func (o *outboundWindow) markSent(id uint16, sl *inflightSlot) {
	if !sl.live {
		sl.live = true
		o.used++
	}
	if o.resend == id {
		o.advance()
	}
}

// advance moves o.resend to the next in-flight message that has not been sent on this connection. A
// later message can already count as sent: if the client sent a PUBREC for it on this connection,
// the PUBREL was sent in response. advance skips such messages.
func (o *outboundWindow) advance() {
	for o.resend = o.slots[o.resend-1].next; o.resend != 0 && o.slots[o.resend-1].live; {
		o.resend = o.slots[o.resend-1].next
	}
}

// disconnected clears the per-connection state of all in-flight slots.
func (o *outboundWindow) disconnected() {
	for id := o.first; id != 0; id = o.slots[id-1].next {
		o.slots[id-1].live, o.slots[id-1].held = false, false
	}
	for i := 0; o.reattached && i < len(o.slots); i++ {
		o.releaseReserved(uint16(i + 1))
	}
	o.used = 0
	o.held = 0
	o.resend = 0
	o.reattached = false
	if o.count == 0 {
		o.slots = nil
		o.freeFirst = 0
		o.freeLast = 0
	}
}

// discard releases all in-flight and queued messages.
func (o *outboundWindow) discard() {
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if m := o.slots[id-1].m; m != nil {
			m.Release()
		}
	}
	o.queue.filter(hasWholeEntry, func(e *outboundMessage) bool {
		e.m.Release()
		return false
	})
	*o = outboundWindow{}
}
