package session

// AckTicket identifies an inbound QoS 1 or 2 PUBLISH between Publish and Acknowledge. Tickets are
// unique within a session, so a late Acknowledge cannot affect a message from a later connection. A
// QoS 0 message has the zero ticket.
type AckTicket uint64

// A ticket encodes the data that Acknowledge needs, so that the data is available even after a
// disconnect has discarded the message's entry in the inbound window. The "repeats" bit is set if
// the PUBLISH is a duplicate of a QoS 2 message.
//
//	| sequence number, 46 bits | repeats, 1 bit | QoS 2, 1 bit | packet identifier, 16 bits |
const (
	ticketQoS2    = 1 << 16
	ticketRepeats = 1 << 17
	ticketShift   = 18
)

func newTicket(number uint64, a *inboundPublish) AckTicket {
	t := AckTicket(number<<ticketShift | uint64(a.id))
	if a.qos2 {
		t |= ticketQoS2
	}
	if a.repeats {
		t |= ticketRepeats
	}
	return t
}

// PacketID returns the packet identifier of the PUBLISH.
func (t AckTicket) PacketID() uint16 { return t.id() }

func (t AckTicket) number() uint64 { return uint64(t) >> ticketShift }
func (t AckTicket) id() uint16     { return uint16(t) }
func (t AckTicket) qos2() bool     { return t&ticketQoS2 != 0 }
func (t AckTicket) repeats() bool  { return t&ticketRepeats != 0 }

// inboundPublish is an inbound PUBLISH whose acknowledgement has not been sent yet.
type inboundPublish struct {
	answer  PublishAck // valid once done is set
	id      uint16
	qos2    bool
	done    bool // processed; the ack is sent once all earlier entries are acknowledged
	repeats bool // a duplicate of a QoS 2 message
	waiting bool // a duplicate whose original is still being processed
}

// inboundWindow tracks the client's QoS 1 and 2 publishes. It consists of a ring buffer that keeps
// acknowledgements in arrival order, and the set of QoS 2 packet identifiers that the client has
// not released with PUBREL.
type inboundWindow struct {
	ring  []inboundPublish // indexed by sequence number modulo its length, a power of two
	first uint64           // sequence number of the oldest entry
	n     int
	// firstTicket is the window's initial sequence number. Tickets with lower numbers belong to an
	// earlier window and are ignored.
	firstTicket uint64
	awaited     uint64 // value that first must reach before reading resumes; see Session.AwaitAcks

	ids packetIDSet
	// The held field counts the identifiers for which PUBREC was sent on this connection and PUBREL
	// has not arrived yet. They count against the server's Receive Maximum.
	held int
}

// push adds an entry and returns its ticket.
func (i *inboundWindow) push(id uint16, qos2, repeats, waiting bool) AckTicket {
	if i.n == len(i.ring) {
		i.grow()
	}
	number := i.first + uint64(i.n)
	i.n++
	a := i.at(number)
	a.id = id
	a.qos2 = qos2
	a.done = false
	a.repeats = repeats
	a.waiting = waiting
	return newTicket(number, a)
}

func (i *inboundWindow) grow() {
	ring := make([]inboundPublish, max(4, 2*len(i.ring)))
	for k := range uint64(i.n) {
		ring[(i.first+k)&uint64(len(ring)-1)] = *i.at(i.first + k)
	}
	i.ring = ring
}

// at returns the entry with the given sequence number, which must be in the ring.
func (i *inboundWindow) at(number uint64) *inboundPublish {
	return &i.ring[number&uint64(len(i.ring)-1)]
}

// find returns the entry for a ticket, or nil if it is no longer in the ring, as after a
// disconnect.
func (i *inboundWindow) find(t AckTicket) *inboundPublish {
	if t.number()-i.first >= uint64(i.n) {
		return nil
	}
	return i.at(t.number())
}

// next returns the sequence number of the next entry.
func (i *inboundWindow) next() uint64 { return i.first + uint64(i.n) }

// reconnect resets the per-connection state for a new connection.
func (i *inboundWindow) reconnect() {
	i.held = 0
	i.ids.clear(idLive | idSeen)
}

// disconnected discards the pending acknowledgements, because the client resends unacknowledged
// messages after reconnecting. QoS 2 identifiers are kept, including the identifiers of messages
// that are still being stored.
func (i *inboundWindow) disconnected() {
	i.first, i.n, i.ring = i.next(), 0, nil
}
