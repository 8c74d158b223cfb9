package session

import (
	"math"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// DeliverVerdict is the session's decision about a message for the client.
type DeliverVerdict uint8

// The delivery verdicts.
const (
	Dropped DeliverVerdict = iota // the message is not sent; see Delivery.Reason
	// the caller must send a PUBLISH, in the order of the deliveries
	Send
	SendPubrel // the caller must send a PUBREL for PacketID; returned only by Next
	// the message has a packet identifier but must wait for the Journal; see Release
	Held
	Queued // the message is queued, and Next returns it later
)

// DropReason is the reason why a message was not delivered.
type DropReason uint8

// The drop reasons. Loss determines which of them count as lost messages.
const (
	NotDropped DropReason = iota
	// Published by the client itself, and the subscription has No Local set.
	OwnMessage
	ClientOffline // QoS 0, and the client is offline
	NotReady      // QoS 0, and the connection cannot accept more data now
	QueueFull     // the session's queue is full
	Expired       // the message expiry interval has passed
	TooLarge      // larger than the client's Maximum Packet Size
	// NoRoom means that the caller must retry later. It applies to a leased message that cannot be
	// sent immediately, and to a retained message for a new subscription that can be neither sent
	// nor queued.
	NoRoom
	Reasons // number of reasons
)

var reasonNames = [...]string{
	NotDropped: "not dropped", OwnMessage: "no local", ClientOffline: "offline", NotReady: "slow consumer", QueueFull: "queue full",
	Expired: "expired", TooLarge: "too large", NoRoom: "no room",
}

func (r DropReason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return "unknown reason"
}

// Loss returns the drop.Reason under which the caller reports a message that Deliver did not
// accept. It returns false if the message is not lost, because it was not meant for the client or
// will be retried.
func (r DropReason) Loss() (drop.Reason, bool) {
	switch r {
	case ClientOffline:
		return drop.Offline, true
	case NotReady:
		return drop.SlowConsumer, true
	case QueueFull:
		return drop.SessionQueueFull, true
	case Expired:
		return drop.Expired, true
	case TooLarge:
		return drop.TooLarge, true
	}
	return 0, false
}

// Delivery describes how the caller must handle one message for the client.
type Delivery struct {
	Verdict DeliverVerdict
	Reason  DropReason // set if Verdict is Dropped

	// Fields of the PUBLISH packet. The topic, properties and payload come from the message.
	QoS       byte
	Dup       bool
	Retain    bool
	OmitTopic bool // send an empty topic, because the client already knows Alias
	Path      PathMode
	WasQueued bool   // a Held message was stored before, and only waits for its packet identifier
	PacketID  uint16 // set for QoS 1 and 2
	Number    uint64 // journal number of a Held message; pass it to Release
	Alias     uint16 // topic alias, or 0 for none
	// Expired and Evicted count the queued messages that were dropped to make space for this one.
	// Expired counts the messages that had expired, and Evicted the rest.
	Expired, Evicted uint32
	// Expiry is the message expiry interval to send, in seconds, or -1 for none.
	Expiry int64
	// SubscriptionIDs is owned by the session and valid only until the next call to one of its
	// methods.
	SubscriptionIDs []uint32
}

// PathMode specifies whether a delivery includes the message's loop-detection path (see
// message.ViaProperty).
type PathMode uint8

// The path modes.
const (
	NoPath   PathMode = iota // the message has no path, or the client uses MQTT 3.1.1
	HidePath                 // remove the path, because the client is an ordinary subscriber
	SendPath                 // include the path, because the client is a connector or a bridge
)

// Plain reports whether the PUBLISH has no client-specific fields. If so, the packet can be encoded
// once and shared among ordinary clients. Those clients must use the same protocol version, and
// receive the message at the same time with the same retain flag.
func (d *Delivery) Plain() bool {
	return d.QoS == 0 && d.Alias == 0 && len(d.SubscriptionIDs) == 0 && d.Path != SendPath
}

// Head returns the client-specific fields of the PUBLISH, for mqtt.AppendPublish.
func (d *Delivery) Head() mqtt.PublishHead {
	return mqtt.PublishHead{
		Dup: d.Dup, QoS: d.QoS, Retain: d.Retain, PacketID: d.PacketID, Alias: d.Alias, Expiry: d.Expiry,
		SubscriptionIDs: d.SubscriptionIDs,
	}
}

// Deliver decides whether to send, queue or drop a message for the client. m may be borrowed: the
// session holds its own reference (message.Message.Keep) while the message is in flight or queued.
//
// The parameter ready specifies whether the connection can accept more data. If it is false, QoS 0
// messages are dropped and other messages are queued. A message that expires in the queue is
// dropped when it reaches the front, or by DropExpired.
func (s *Session) Deliver(now int64, m *message.Message, o *SubOptions, ready bool) (d Delivery) {
	switch {
	case o.NoLocal && m.Sender == s.sender:
		d.Reason = OwnMessage // [MQTT-3.8.3-3]
	case m.Expires != 0 && m.Expired(now):
		d.Reason = Expired // [MQTT-3.3.2-5]
	case m.QoS == 0 || o.QoS == 0:
		switch {
		case s.state != online:
			d.Reason = ClientOffline
		case !ready:
			d.Reason = NotReady
		default:
			s.sendQoS0(now, m, o, &d)
		}
	case ready && s.canSend():
		s.sendInflight(now, m, o, 0, &d)
	default:
		s.enqueue(now, m, o, false, &d)
	}
	return d
}

// DeliverLike is a fast path of Deliver for a burst of messages that differ from m only in their
// payloads. It adds one message per payload to the in-flight window, and appends the packet
// identifiers to ids. It stops when the window is full.
//
// Deliver must have just sent m at QoS 1 or 2, and the session must have no journal. The caller
// must have checked that the packets fit the client's Maximum Packet Size.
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

// Lease is like Deliver, for a message that stays stored in its source, such as a durable queue,
// until the client acknowledges it. The message is never queued in the session: if it cannot be
// sent immediately, the reason is NoRoom. It does not wait for the session's queued messages, which
// are of other subscriptions. The parameter token identifies the delivery to the
// source. The session returns it to the caller when the client acknowledges the message, or in the
// result of TakeShared. A QoS 0 message is not acknowledged and is complete once it has been sent.
func (s *Session) Lease(now int64, m *message.Message, o *SubOptions, token uint64) (d Delivery) {
	switch {
	case m.Expires != 0 && m.Expired(now):
		d.Reason = Expired
	case s.FreeLeaseWindow() == 0:
		d.Reason = NoRoom
	case m.QoS == 0 || o.QoS == 0:
		s.sendQoS0(now, m, o, &d)
	default:
		s.sendInflight(now, m, o, token, &d)
	}
	return d
}

// retain returns the retain flag for a delivery ([MQTT-3.3.1-8], [MQTT-3.3.1-12], [MQTT-3.3.1-13]).
func (s *Session) retain(m *message.Message, o *SubOptions) bool {
	return o.Retained || o.RetainAsPublished && m.Retain && (s.version == mqtt.V5 || s.flags&bridge != 0)
}

// canSend reports whether a QoS 1 or 2 message can be sent immediately: the window is not full, and
// no earlier message is queued or awaiting retransmission ([MQTT-4.6.0-6], [MQTT-3.3.4-9]).
func (s *Session) canSend() bool {
	if s.state != online {
		return false
	}
	o := s.out
	return o == nil && s.window > 0 || o != nil && !o.full(s.window, s.limits.MaxQueuedBytes) && o.queue.n == 0 && o.resend == 0
}

// sendQoS0 fills in d for sending m at QoS 0.
func (s *Session) sendQoS0(now int64, m *message.Message, o *SubOptions, d *Delivery) {
	d.Verdict, d.Retain, d.Expiry = Send, s.retain(m, o), -1
	s.completeDelivery(now, m, o.ID, o.More, d)
}

// sendInflight adds a QoS 1 or 2 message to the in-flight window and fills in d.
func (s *Session) sendInflight(now int64, m *message.Message, o *SubOptions, token uint64, d *Delivery) {
	e := s.entry(m, o)
	if s.mustHold(&e) {
		e.m = m.Keep()
		s.hold(now, &e, token, d)
		return
	}
	if s.preparePublish(now, &e, 1, d) {
		e.m = m.Keep()
		d.PacketID = s.assignPacketID(now, &e, token)
	}
}

// entry returns the window or queue entry for m, using the lower of the message's and the
// subscription's QoS ([MQTT-3.8.4-8]). It does not take a reference to m.
func (s *Session) entry(m *message.Message, o *SubOptions) outboundMessage {
	return outboundMessage{m: m, more: o.More, id: o.ID, qos: min(m.QoS, o.QoS), retain: s.retain(m, o), stored: o.Retained}
}

// assignPacketID adds e to the in-flight window, journals it, and returns its packet identifier. e
// must already hold a reference to its message.
func (s *Session) assignPacketID(now int64, e *outboundMessage, token uint64) uint16 {
	if s.out == nil {
		s.out = outboundWindows.Get().(*outboundWindow)
	}
	if s.out.count == 0 {
		s.out.unackedSince = now
	}
	id := s.out.push(e, token)
	s.journalMessage(&s.out.slots[id-1].outboundMessage, id, token)
	s.updateLoad()
	return id
}

// preparePublish fills in d for sending e now. It returns false if the message is dropped because
// it is too large. id may be a placeholder if the caller assigns the packet identifier afterwards,
// because its value does not affect the packet size.
func (s *Session) preparePublish(now int64, e *outboundMessage, id uint16, d *Delivery) bool {
	d.Verdict = Send
	d.QoS = e.qos
	d.Retain = e.retain
	d.PacketID = id
	d.Expiry = -1
	s.completeDelivery(now, e.m, e.id, e.more, d)
	return d.Verdict == Send
}

// completeDelivery fills in the MQTT 5.0 fields of d and checks the packet size. A message that is
// too large for the client, or too large to encode, is dropped and treated as delivered
// ([MQTT-3.1.2-25]).
func (s *Session) completeDelivery(now int64, m *message.Message, subscription uint32, more *RareSubOptions, d *Delivery) {
	propsSize := len(m.Props)
	d.Path = NoPath
	if s.version == mqtt.V5 {
		if propsSize > 0 {
			switch size := message.PathSize(m.Props); {
			case size == 0:
			case s.flags&(connector|bridgeSubscription) != 0:
				d.Path = SendPath
			default:
				d.Path, propsSize = HidePath, propsSize-size
			}
		}
		if m.Expires != 0 {
			d.Expiry = m.Remaining(now) // [MQTT-3.3.2-6]
		}
		switch {
		case more != nil && len(more.IDs) > 0:
			d.SubscriptionIDs = more.IDs
		case subscription != 0:
			d.SubscriptionIDs = s.mutableRare().singleID[:]
			d.SubscriptionIDs[0] = subscription
		}
	}
	grown := 0
	if s.maxPacket != 0 || mayExceedPacketLimit(m) {
		inTopic, inProps := s.Tenant().Overhead(m)
		size := mqtt.PublishSize(s.version, d.Head(), len(m.Topic)-inTopic, propsSize-inProps, len(m.Payload))
		if size == math.MaxInt || !s.Fits(size) {
			*d = Delivery{Reason: TooLarge, QoS: d.QoS}
			return
		}
		grown = size + aliasGrowth
	}
	if a := s.readRare().aliases; a != nil && (s.maxPacket == 0 || grown <= int(s.maxPacket)) {
		d.Alias, d.OmitTopic = a.assign(s.Tenant().LocalTopic(m.Topic))
	}
}

// mayExceedPacketLimit reports whether m might be too large to encode as a packet. A published
// message always fits, but a durable queue can later extend its topic and properties.
func mayExceedPacketLimit(m *message.Message) bool {
	return len(m.Topic) > math.MaxUint16 || m.Size() > mqtt.MaxRemaining-1<<20
}

// enqueue appends a message to the queue, subject to the queue limits. If the parameter deferred is
// true, the message is not sent before Resume; see Defer.
func (s *Session) enqueue(now int64, m *message.Message, o *SubOptions, deferred bool, d *Delivery) {
	if s.state != online && s.state != offline {
		d.Reason = ClientOffline
		return
	}
	exempt := s.state == online && !o.Retained && (deferred || s.Deferring())
	switch size := m.Size(); {
	case o.Retained && !s.canQueueRetained(size):
		d.Reason = NoRoom
		return
	case !o.Retained && !exempt && !s.makeRoom(now, size, d):
		d.Reason = QueueFull
		return
	}
	if s.out == nil {
		s.out = outboundWindows.Get().(*outboundWindow)
	}
	e := s.entry(m, o)
	e.m, e.deferred = m.Keep(), deferred
	s.journalMessage(&e, 0, 0)
	s.pageOutIfDistant(now, &e)
	q := &s.out.queue
	q.push(e)
	if exempt {
		q.extra.n, q.extra.bytes = q.n, q.bytes
	}
	s.updateLoad()
	d.Verdict, d.QoS = Queued, e.qos
}

// CountExcess returns the number of queued messages that later messages would displace under the
// limits l, but not under the current ones.
func (s *Session) CountExcess(l *Limits) int {
	if s.out == nil || l.Overflow == DropNewest {
		return 0
	}
	q, excess := &s.out.queue, 0
	n, bytes := q.n-q.stored.n, q.bytes-q.stored.bytes
	oldMessages, oldBytes := s.QueueLimits()
	maxMessages, maxBytes := l.QueueLimits(s.isDurable())
	if maxMessages < oldMessages {
		excess = max(0, n-maxMessages)
	}
	if maxBytes < oldBytes && bytes > maxBytes {
		// The estimate assumes that the messages have equal sizes.
		excess = max(excess, n-int(float64(n)*float64(maxBytes)/float64(bytes)))
	}
	return excess
}

// makeRoom makes space in the queue for a message of size bytes, and returns false if it cannot. It
// drops expired messages first and then applies the overflow policy.
func (s *Session) makeRoom(now int64, size int, d *Delivery) bool {
	limit, maxBytes := s.QueueLimits()
	if limit <= 0 || size > maxBytes {
		return false
	}
	if s.out == nil {
		return true
	}
	q := &s.out.queue
	q.extra.n, q.extra.bytes = min(q.extra.n, q.n), min(q.extra.bytes, q.bytes)
	if limit != Unlimited {
		limit = s.chooseQueueLimit(now, q.n-q.stored.n-q.extra.n)
	}
	full := func() bool {
		return q.n-q.stored.n-q.extra.n >= limit || q.bytes-q.stored.bytes-q.extra.bytes+size > maxBytes
	}
	if x := &q.expiry; full() && x.earliest != 0 && now >= max(x.earliest, x.scannedAt+fullScanPause) {
		d.Expired = uint32(s.scanForExpired(now, maxExpiryStep))
	}
	// A queue that is far above a lowered limit shrinks in steps.
	for full() && d.Evicted < LongQueue {
		if s.limits.Overflow == DropNewest {
			return false
		}
		old, ok := q.evict()
		if !ok {
			break
		}
		s.reportDrop(&old, 0, drop.SessionQueueFull)
		old.m.Release()
		d.Evicted++
	}
	return true
}
