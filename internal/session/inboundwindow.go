package session

// AckTicket stands for one inbound PUBLISH of QoS 1 or 2, from Publish to Acknowledge. It is never
// used twice in the life of a session, so that an acknowledgement that comes after the connection
// went finds nothing to do. Zero is of QoS 0.
type AckTicket uint64

// A ticket holds all that must be known when the arrival itself is gone with its connection.
//
//	| number of arrival, 46 bits | repeats, 1 bit | QoS 2, 1 bit | packet identifier, 16 bits |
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

// PacketID is the packet identifier of the PUBLISH.
func (t AckTicket) PacketID() uint16 { return t.id() }

func (t AckTicket) number() uint64 { return uint64(t) >> ticketShift }
func (t AckTicket) id() uint16     { return uint16(t) }
func (t AckTicket) qos2() bool     { return t&ticketQoS2 != 0 }
func (t AckTicket) repeats() bool  { return t&ticketRepeats != 0 }

// inboundPublish is one inbound PUBLISH whose acknowledgement has not left.
type inboundPublish struct {
	answer  PublishAck // once done
	id      uint16
	qos2    bool
	done    bool // leaves when its turn has come
	repeats bool // a duplicate of a message of QoS 2
	waiting bool // a duplicate that is done when the one that it repeats is
}

// inboundWindow tracks the client's publishes of QoS 1 and 2: a ring of arrivals, from which
// acknowledgements leave in order, and the identifiers of QoS 2 that the client has not released.
type inboundWindow struct {
	ring  []inboundPublish // length is a power of two; an arrival's place is its number
	first uint64           // number of the oldest arrival in the ring
	n     int
	// tickets with lower numbers are of a session that was discarded, or forgotten as it owed
	// nothing
	birth uint64

	ids packetIDSet
	// identifiers whose PUBREC left on this connection: they count against our Receive Maximum
	held int
}

// push adds an arrival and gives its ticket.
func (i *inboundWindow) push(id uint16, qos2, repeats, waiting bool) AckTicket {
	if i.n == len(i.ring) {
		i.grow()
	}
	number := i.first + uint64(i.n)
	i.n++
	a := i.at(number)
	a.id, a.qos2, a.done, a.repeats, a.waiting = id, qos2, false, repeats, waiting
	return newTicket(number, a)
}

func (i *inboundWindow) grow() {
	ring := make([]inboundPublish, max(4, 2*len(i.ring)))
	for k := range uint64(i.n) {
		ring[(i.first+k)&uint64(len(ring)-1)] = *i.at(i.first + k)
	}
	i.ring = ring
}

// at gives the arrival with a number, which must be in the ring.
func (i *inboundWindow) at(number uint64) *inboundPublish {
	return &i.ring[number&uint64(len(i.ring)-1)]
}

// find gives the arrival of a ticket, nil when its connection is gone.
func (i *inboundWindow) find(t AckTicket) *inboundPublish {
	if t.number()-i.first >= uint64(i.n) {
		return nil
	}
	return i.at(t.number())
}

// next is the number of the next arrival.
func (i *inboundWindow) next() uint64 { return i.first + uint64(i.n) }

// reconnect begins a connection.
func (i *inboundWindow) reconnect() {
	i.held = 0
	i.ids.clear(idLive | idSeen)
}

// disconnected forgets the acknowledgements of a connection that is gone: the client sends again
// what it misses. What is being stored goes on, and an identifier of QoS 2 stays known.
func (i *inboundWindow) disconnected() {
	i.first, i.n, i.ring = i.next(), 0, nil
}
