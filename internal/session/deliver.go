package session

import (
	"math"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// DeliverVerdict is what becomes of a message for the client.
type DeliverVerdict uint8

// The verdicts.
const (
	Dropped DeliverVerdict = iota // nothing is sent; Reason tells why
	// the owner must send a PUBLISH, in the order of the deliveries
	Send
	SendPubrel // the owner must send a PUBREL for PacketID; only from Next
	// in flight, but sent when the owner says so (Release); only with a Journal
	Held
	Queued // it waits; Next gives it when its turn has come
)

// DropReason is why a message was dropped.
type DropReason uint8

// The reasons. All but the first two are losses that deserve to be counted.
const (
	NotDropped DropReason = iota
	OwnMessage            // of the client itself, and the subscription is no-local
	NotHere               // QoS 0, and the client is not connected
	NotReady              // QoS 0, and the connection takes nothing at the moment
	QueueFull             // no room among the messages that wait
	Expired               // its message expiry interval is over
	TooLarge              // longer than the client's Maximum Packet Size
	// of Lease: it could not be sent at once; of a retained message for a new subscription: it may
	// not wait either, and comes again
	NoRoom
	Reasons // their number
)

var reasonNames = [...]string{
	NotDropped: "not dropped", OwnMessage: "no local", NotHere: "offline", NotReady: "slow consumer", QueueFull: "queue full",
	Expired: "expired", TooLarge: "too large", NoRoom: "no room",
}

func (r DropReason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return "unknown reason"
}

// Delivery tells the owner what to do with one message for the client.
type Delivery struct {
	Verdict DeliverVerdict
	Reason  DropReason // of Dropped

	// What the PUBLISH says. The message itself gives topic, properties and payload.
	QoS       byte
	Dup       bool
	Retain    bool
	OmitTopic bool   // Alias says it: the topic is sent with length zero
	PacketID  uint16 // of QoS 1 and 2
	Number    uint64 // of Held, for Release
	Alias     uint16 // topic alias, 0 for none
	// Lapsed is the number of older messages that were dropped to make room for this one and had
	// expired, Evicted that of others.
	Lapsed, Evicted uint32
	// Expiry is the message expiry interval in seconds that the client is told, -1 for none.
	Expiry int64
	// SubscriptionIDs belong to the session, until the next call of one of its methods.
	SubscriptionIDs []uint32
}

// Plain tells whether the PUBLISH is the same bytes for every client of the same version that gets
// the same message with the same retain flag at the same time.
func (d *Delivery) Plain() bool { return d.QoS == 0 && d.Alias == 0 && len(d.SubscriptionIDs) == 0 }

// Head is the part of a PUBLISH that this client's delivery decides.
func (d *Delivery) Head() mqtt.PublishHead {
	return mqtt.PublishHead{
		Dup: d.Dup, QoS: d.QoS, Retain: d.Retain, PacketID: d.PacketID, Alias: d.Alias, Expiry: d.Expiry,
		SubscriptionIDs: d.SubscriptionIDs,
	}
}

// Deliver takes a message for the client. m may be borrowed; the session keeps it
// (message.Message.Keep) if it is in flight or waits, and releases it when it is done. ready says
// that the connection takes bytes: when not, QoS 0 is dropped and the rest waits. A message that
// expires while it waits is dropped when its turn comes.
func (s *Session) Deliver(now int64, m *message.Message, o *SubOptions, ready bool) (d Delivery) {
	switch {
	case o.NoLocal && m.Sender == s.sender:
		d.Reason = OwnMessage // [MQTT-3.8.3-3]
	case m.Expires != 0 && m.Expired(now):
		d.Reason = Expired // [MQTT-3.3.2-5]
	case m.QoS == 0 || o.QoS == 0:
		switch {
		case s.state != online:
			d.Reason = NotHere
		case !ready:
			d.Reason = NotReady
		default:
			s.sendQoS0(now, m, o, &d)
		}
	case ready && s.canSend():
		s.sendInflight(now, m, o, 0, &d)
	default:
		s.enqueue(now, m, o, &d)
	}
	return d
}

// DeliverLike puts messages in flight that differ by their payloads alone from m, which Deliver has
// just sent at QoS 1 or 2, and appends their packet identifiers to ids. It ends when the window is
// full. The session has no journal, and the caller knows that the client takes their sizes.
func (s *Session) DeliverLike(m *message.Message, o *SubOptions, payloads [][]byte, ids []uint16) []uint16 {
	e := s.entry(m, o)
	for _, payload := range payloads {
		if s.out.full(s.window, s.limits.MaxQueuedBytes) {
			break
		}
		e.m = m.KeepWith(payload)
		ids = append(ids, s.out.push(&e, 0))
	}
	s.updateLoad()
	return ids
}

// Lease is Deliver for a message that somebody else keeps until it is settled: it is sent at once
// or not at all (NoRoom), and token comes back with the client's acknowledgement or with
// TakeShared. At QoS 0 there is no acknowledgement, and it is settled when it was sent.
func (s *Session) Lease(now int64, m *message.Message, o *SubOptions, token uint64) (d Delivery) {
	switch {
	case m.Expires != 0 && m.Expired(now):
		d.Reason = Expired
	case !s.canSend():
		d.Reason = NoRoom
	case m.QoS == 0 || o.QoS == 0:
		s.sendQoS0(now, m, o, &d)
	default:
		s.sendInflight(now, m, o, token, &d)
	}
	return d
}

// retain is the retain flag of a delivery ([MQTT-3.3.1-8], [MQTT-3.3.1-12], [MQTT-3.3.1-13]).
func (s *Session) retain(m *message.Message, o *SubOptions) bool {
	return o.Retained || o.RetainAsPublished && m.Retain && (s.version == mqtt.V5 || s.flags&bridge != 0)
}

// canSend tells whether a message of QoS 1 or 2 may be sent at once: there is room, and nothing
// earlier waits ([MQTT-4.6.0-6], [MQTT-3.3.4-9]).
func (s *Session) canSend() bool {
	if s.state != online {
		return false
	}
	o := s.out
	return o == nil && s.window > 0 || o != nil && !o.full(s.window, s.limits.MaxQueuedBytes) && o.queue.n == 0 && o.resend == 0
}

// sendQoS0 sends a message at QoS 0.
func (s *Session) sendQoS0(now int64, m *message.Message, o *SubOptions, d *Delivery) {
	d.Verdict, d.Retain, d.Expiry = Send, s.retain(m, o), -1
	s.complete(now, m, o.ID, o.More, d)
}

// sendInflight puts a message in flight.
func (s *Session) sendInflight(now int64, m *message.Message, o *SubOptions, token uint64, d *Delivery) {
	e := s.entry(m, o)
	if s.holds(&e) {
		e.m = m.Keep()
		s.hold(now, &e, token, d)
		return
	}
	if s.publish(now, &e, 1, d) {
		e.m = m.Keep()
		d.PacketID = s.assignPacketID(now, &e, token)
	}
}

// entry makes a message ready to be kept, at the lower of the two qualities of service
// ([MQTT-3.8.4-8]).
func (s *Session) entry(m *message.Message, o *SubOptions) outboundMessage {
	return outboundMessage{m: m, more: o.More, id: o.ID, qos: min(m.QoS, o.QoS), retain: s.retain(m, o), stored: o.Retained}
}

// assignPacketID gives a kept message its place in flight.
func (s *Session) assignPacketID(now int64, e *outboundMessage, token uint64) uint16 {
	if s.out == nil {
		s.out = new(outboundWindow)
	}
	if s.out.count == 0 {
		s.out.quiet = now
	}
	id := s.out.push(e, token)
	s.note(&s.out.slots[id-1].outboundMessage, id, token)
	s.updateLoad()
	return id
}

// publish makes the delivery of a PUBLISH that is sent now, with the packet identifier id or, as
// this needs only to know how long the packet is, any other. It gives false when the message is
// dropped.
func (s *Session) publish(now int64, e *outboundMessage, id uint16, d *Delivery) bool {
	d.Verdict, d.QoS, d.Retain, d.PacketID, d.Expiry = Send, e.qos, e.retain, id, -1
	s.complete(now, e.m, e.id, e.more, d)
	return d.Verdict == Send
}

// complete adds what 5.0 has. A message that is too large for the client, or for any packet, counts
// as delivered and is not sent ([MQTT-3.1.2-25]).
func (s *Session) complete(now int64, m *message.Message, subscription uint32, more *RareSubOptions, d *Delivery) {
	if s.version == mqtt.V5 {
		if m.Expires != 0 {
			d.Expiry = m.Remaining(now) // [MQTT-3.3.2-6]
		}
		switch {
		case more != nil && len(more.IDs) > 0:
			d.SubscriptionIDs = more.IDs
		case subscription != 0:
			d.SubscriptionIDs = s.gets().one[:]
			d.SubscriptionIDs[0] = subscription
		}
	}
	grown := 0
	if s.maxPacket != 0 || vast(m) {
		size := mqtt.PublishSize(s.version, d.Head(), len(m.Topic), len(m.Props), len(m.Payload))
		if size == math.MaxInt || !s.Fits(size) {
			*d = Delivery{Reason: TooLarge, QoS: d.QoS}
			return
		}
		grown = size + aliasGrowth
	}
	if a := s.has().aliases; a != nil && (s.maxPacket == 0 || grown <= int(s.maxPacket)) {
		d.Alias, d.OmitTopic = a.assign(m.Topic)
	}
}

// vast tells whether a message may be more than a packet can hold. Nobody can publish such a one,
// but it may have grown since: a queue adds to its topic and properties.
func vast(m *message.Message) bool {
	return len(m.Topic) > math.MaxUint16 || m.Size() > mqtt.MaxRemaining-1<<20
}

// enqueue lets a message wait.
func (s *Session) enqueue(now int64, m *message.Message, o *SubOptions, d *Delivery) {
	if s.state != online && s.state != offline {
		d.Reason = NotHere
		return
	}
	switch size := m.Size(); {
	case o.Retained && !s.takesStored(size):
		d.Reason = NoRoom
		return
	case !o.Retained && !s.makeRoom(now, size, d):
		d.Reason = QueueFull
		return
	}
	if s.out == nil {
		s.out = new(outboundWindow)
	}
	e := s.entry(m, o)
	e.m = m.Keep()
	s.note(&e, 0, 0)
	s.out.queue.push(e)
	s.updateLoad()
	d.Verdict, d.QoS = Queued, e.qos
}

// makeRoom sees to it that a message of so many bytes can wait, and gives false when it cannot.
// Those that expired while they waited go first.
func (s *Session) makeRoom(now int64, size int, d *Delivery) bool {
	l := s.limits
	if l.MaxQueued <= 0 || l.MaxQueuedBytes > 0 && size > l.MaxQueuedBytes {
		return false
	}
	if s.out == nil {
		return true
	}
	q := &s.out.queue
	full := func() bool {
		return q.n-q.stored.n >= l.MaxQueued || l.MaxQueuedBytes > 0 && q.bytes-q.stored.bytes+size > l.MaxQueuedBytes
	}
	if full() && q.expires != 0 && now >= max(q.expires, q.purged+purgePause) {
		d.Lapsed = uint32(s.purge(now))
	}
	for full() {
		if l.Overflow == DropNewest {
			return false
		}
		old := q.evict()
		s.giveUp(&old, 0, QueueFull.String())
		old.m.Release()
		d.Evicted++
	}
	return true
}
