package session

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// DeliveryStage is the state of an outbound packet identifier, as seen on the connection.
type DeliveryStage uint8

// The delivery stages. Nodes exchange these numbers, so they must not change.
const (
	Unused    DeliveryStage = iota // not used on this connection
	OpenQoS1                       // PUBLISH was sent, and PUBACK is outstanding
	OpenQoS2                       // PUBLISH or PUBREL was sent, and PUBCOMP is outstanding
	Completed                      // the client has finished the latest delivery
)

// ObservedDelivery describes the latest use of an outbound packet identifier on a connection.
type ObservedDelivery struct {
	Number   uint64 // journal number of a QoS 1 message, or 0 if it is unknown
	Checksum uint32 // guards against a journal number that was reused after a failover
	Stage    DeliveryStage
}

// ConnectionState is the state of a live connection that its session does not store.
type ConnectionState struct {
	Deliveries []ObservedDelivery // indexed by packet identifier minus one; at most 65,535
	Aliases    [][]byte           // inbound topics, indexed by alias minus one; nil if unmapped
}

// ForgetNumbersAbove sets the journal number of each observed delivery to 0 (unknown) if it is
// greater than the given number. The caller uses it to discard journal numbers that were never
// committed.
func (c *ConnectionState) ForgetNumbersAbove(last uint64) {
	for i := range c.Deliveries {
		if d := &c.Deliveries[i]; d.Number > last {
			d.Number = 0
		}
	}
}

func (c *ConnectionState) stage(id uint16) DeliveryStage {
	if int(id) > len(c.Deliveries) {
		return Unused
	}
	return c.Deliveries[id-1].Stage
}

// DescribeDelivery returns the description of the in-flight QoS 1 message with the given packet
// identifier.
func (s *Session) DescribeDelivery(id uint16) ObservedDelivery {
	sl := s.out.at(id)
	if sl == nil || sl.number == 0 {
		return ObservedDelivery{Stage: OpenQoS1}
	}
	return ObservedDelivery{sl.number, sl.checksum(), OpenQoS1}
}

// DigestAnnounced returns a checksum of the limits that CONNACK announces to a client with protocol
// version v. Those limits must not change during a connection.
func (l *Limits) DigestAnnounced(v mqtt.Version) uint32 {
	if v != mqtt.V5 {
		return 0
	}
	b := make([]byte, 0, 32)
	for _, n := range [...]uint16{l.ReceiveMaximum, l.TopicAliasMaximum, l.KeepAliveMax, l.KeepAliveServer, uint16(l.MaximumQoS)} {
		b = binary.BigEndian.AppendUint16(b, n)
	}
	expiry := l.MaxSessionExpiry
	if l.IsExpiryAuto { // so that the rise of the feature level keeps connections reattachable
		expiry = BaseExpiry
	}
	b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, l.MaxPacketSize), expiry)
	for i, available := range [...]bool{l.RetainAvailable, l.WildcardAvailable, l.SubscriptionIDAvailable, l.SharedAvailable} {
		if available {
			b = append(b, byte(i))
		}
	}
	return crc32.ChecksumIEEE(b)
}

// WithAnnounced returns the limits l, except for those that a connection has negotiated under the
// limits old.
func (l *Limits) WithAnnounced(old *Limits) *Limits {
	kept := *l
	kept.ReceiveMaximum, kept.MaxPacketSize, kept.MaximumQoS = old.ReceiveMaximum, old.MaxPacketSize, old.MaximumQoS
	kept.TopicAliasMaximum, kept.TopicAliasMaximumOut = old.TopicAliasMaximum, old.TopicAliasMaximumOut
	kept.KeepAliveMax, kept.KeepAliveServer = old.KeepAliveMax, old.KeepAliveServer
	if !l.LiftsBaseExpiry(old) {
		kept.MaxSessionExpiry, kept.IsExpiryAuto = old.MaxSessionExpiry, old.IsExpiryAuto
	}
	kept.RetainAvailable, kept.WildcardAvailable = old.RetainAvailable, old.WildcardAvailable
	kept.SubscriptionIDAvailable, kept.SharedAvailable = old.SubscriptionIDAvailable, old.SharedAvailable
	if kept == *l {
		return l
	}
	return &kept
}

var (
	errNotResumable     = errors.New("the session has ended or is in use")
	errDeliveryConflict = errors.New("the in-flight messages on the connection do not match the stored session")
)

// Reattach is like Connect for a connection that is already established. c is the connection's
// original CONNECT, with Clean Start and the will removed. The session keeps the will that it
// already has. Next then returns only the packets that the client has not seen ([MQTT-4.4.0-1]).
// See docs/design/reattach.md.
//
// An error means that the connection cannot continue safely. It leaves the session unchanged.
func (s *Session) Reattach(now int64, c *mqtt.Connect, seen *ConnectionState) (ConnectResult, error) {
	if s.state != offline || s.Ended(now) || c.CleanStart {
		return ConnectResult{}, errNotResumable
	}
	if s.out.contradicts(seen) {
		return ConnectResult{}, errDeliveryConflict
	}
	will := s.Will()
	result, err := s.Connect(now, c, true)
	if err != nil {
		return result, err
	}
	r := s.mutableRare()
	r.will = will
	if will != nil {
		will.at = noDeadline
		will.Disconnect = message.DisconnectWindow{}
	}
	if len(seen.Aliases) > 0 {
		if r.aliases == nil {
			r.aliases = new(topicAliases)
		}
		r.aliases.in = slices.Clone(seen.Aliases)
	}
	if s.out == nil && len(seen.Deliveries) > 0 {
		s.out = new(outboundWindow)
	}
	if s.out != nil {
		open, unsent := s.matchDeliveries(seen)
		s.out.rebuild(open, unsent, seen)
		s.updateLoad()
	}
	return result, nil
}

// contradicts reports whether the window conflicts with the deliveries observed on a connection, so
// that the two cannot be combined. For example, they conflict if combining them would change the
// packet identifier of a QoS 2 message. That identifier is stored, so it must stay the same. The
// receiver may be nil.
func (o *outboundWindow) contradicts(seen *ConnectionState) bool {
	needed := 0
	if o != nil {
		needed = int(o.count)
	}
	for i, d := range seen.Deliveries {
		sl := o.at(uint16(i + 1))
		qos2 := sl != nil && sl.qos == 2
		switch {
		case d.Stage == OpenQoS2 && !qos2, d.Stage == OpenQoS1 && qos2 && (sl.state == sent || sl.token != 0):
			return true
		case d.Stage == OpenQoS1:
			needed++
		}
	}
	return needed > maxPacketID
}

// numberedSlot is an in-flight message with its packet identifier, or with 0 if it needs one.
type numberedSlot struct {
	inflightSlot
	packetID uint16
}

// matchDeliveries compares the session's messages with the deliveries observed on a connection, and
// deletes the messages whose delivery is complete. It returns two lists. The first has the messages
// that were sent to the client and are not fully acknowledged, including any that the session still
// has in its queue. The second has the remaining in-flight messages. The caller must pass both
// lists to outboundWindow.rebuild.
func (s *Session) matchDeliveries(seen *ConnectionState) (open, unsent []numberedSlot) {
	o, ids := s.out, map[uint64]uint16{}
	for i, d := range seen.Deliveries {
		if d.Number != 0 {
			ids[d.Number] = uint16(i + 1)
		}
	}
	matchQoS1 := func(e *outboundMessage) bool {
		id := ids[e.number]
		switch {
		case id == 0 || e.qos != 1 || seen.Deliveries[id-1].Checksum != e.checksum():
			return false
		case seen.stage(id) == Completed:
			s.journalDrop(e, 0)
			e.m.Release()
		default:
			open = append(open, numberedSlot{inflightSlot{outboundMessage: *e, state: sent}, id})
		}
		return true
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		switch sl, stage := o.slots[id-1], seen.stage(id); {
		case sl.qos == 1:
			if !matchQoS1(&sl.outboundMessage) {
				unsent = append(unsent, numberedSlot{sl, 0})
			}
		case stage == OpenQoS2:
			open = append(open, numberedSlot{sl, id})
		case sl.state == received && stage != Unused && sl.token == 0: // the PUBCOMP was not stored
			s.journalDrop(&sl.outboundMessage, id)
		default:
			unsent = append(unsent, numberedSlot{sl, id})
		}
	}
	highest := slices.Max(slices.AppendSeq([]uint64{0}, maps.Keys(ids)))
	o.queue.filter(func(seg *segment) bool { return seg.lowest <= highest }, func(e *outboundMessage) bool { return !matchQoS1(e) })
	return open, unsent
}

// rebuild replaces the in-flight messages with the two lists that matchDeliveries returned. The
// client may also have to acknowledge packet identifiers that belong to none of those messages.
// rebuild marks these identifiers as reserved, so that they are not reused yet.
func (o *outboundWindow) rebuild(open, unsent []numberedSlot, seen *ConnectionState) {
	*o = outboundWindow{slots: make([]inflightSlot, max(len(o.slots), len(seen.Deliveries))), queue: o.queue, reattached: true}
	all := slices.Concat(open, unsent)
	for _, n := range all {
		if n.packetID != 0 {
			o.slots[n.packetID-1].state = n.state
		}
	}
	for i := range o.slots {
		switch id := uint16(i + 1); {
		case o.slots[i].state != free:
		case seen.stage(id) == OpenQoS1:
			o.slots[i].state = reserved
			o.used++
		default:
			o.recycle(id)
		}
	}
	for i, n := range all {
		id := n.packetID
		if id == 0 {
			id = o.takeFreeID()
		}
		sl := &o.slots[id-1]
		*sl = n.inflightSlot
		sl.next, sl.live = 0, i < len(open)
		o.append(id, sl)
		if sl.stored {
			o.stored++
		}
		if sl.live {
			o.used++
		} else if o.resend == 0 {
			o.resend = id
		}
	}
}

// releaseReserved frees id if it is reserved, and reports whether it was. o may be nil.
func (o *outboundWindow) releaseReserved(id uint16) bool {
	if o == nil || id == 0 || int(id) > len(o.slots) || o.slots[id-1].state != reserved {
		return false
	}
	o.slots[id-1].state = free
	o.used--
	o.recycle(id)
	return true
}
