package session

import (
	"errors"
	"math"

	"github.com/millrace-mq/millrace/mqtt"
)

// PublishVerdict describes how the caller must handle a PUBLISH from the client.
type PublishVerdict struct {
	// Ticket must be passed to Acknowledge exactly once. It is set only for QoS 1 and 2.
	Ticket AckTicket
	// Duplicate reports that this QoS 2 message was already received. Acknowledge it with Success
	// and do not deliver it.
	Duplicate bool
	// Refuse is Success unless the message is rejected. In that case, acknowledge it with this code
	// and do not deliver it.
	Refuse mqtt.ReasonCode
	// Freed reports that the client has reused the packet identifier of a QoS 2 message from an
	// earlier connection, and so has abandoned that message.
	Freed bool
}

var (
	errQoS            = newMQTTError(mqtt.QoSNotSupported, "QoS exceeds the server's maximum QoS")
	errReceiveMaximum = newMQTTError(mqtt.ReceiveMaximumExceeded, "number of unacknowledged messages exceeds Receive Maximum")
	errClientSubID    = newMQTTError(mqtt.ProtocolError, "a PUBLISH from a client must not contain a subscription identifier")
)

// Publish processes a PUBLISH from the client: it checks the limits and resolves the topic alias.
// On return, p.Topic is the full topic; it may alias session memory and is valid for the current
// turn. The caller must close the connection on any error except ErrQuota.
func (s *Session) Publish(p *mqtt.Publish) (PublishVerdict, error) {
	l := s.limits
	switch {
	case p.QoS > l.MaximumQoS:
		return PublishVerdict{}, errQoS // [MQTT-3.2.2-11]
	case p.Retain && !l.RetainAvailable:
		return PublishVerdict{}, errRetain // [MQTT-3.2.2-14]
	case s.version == mqtt.V5 && p.Properties.Has.Contains(mqtt.PropSubscriptionID):
		return PublishVerdict{}, errClientSubID // [MQTT-3.3.4-6]
	}
	if err := s.ResolveAlias(p); err != nil {
		return PublishVerdict{}, err
	}
	if p.QoS == 0 {
		return PublishVerdict{}, nil
	}
	if s.in == nil {
		s.in = inboundWindows.Get().(*inboundWindow)
		s.in.first = s.readRare().arrivals
		s.in.firstTicket = s.in.first
	}
	return s.trackInbound(p)
}

// trackInbound adds a QoS 1 or 2 PUBLISH to the inbound window, enforcing Receive Maximum and
// detecting duplicates.
func (s *Session) trackInbound(p *mqtt.Publish) (PublishVerdict, error) {
	i := s.in
	f, known := i.ids.get(p.PacketID)
	if s.version == mqtt.V5 {
		unacknowledged := i.n + i.held
		if f&idLive != 0 && p.QoS == 2 {
			// This PUBLISH is a duplicate of a message that is already counted. Subtract that
			// message, so that the duplicate does not count against Receive Maximum a second time.
			unacknowledged--
		}
		if unacknowledged >= s.limits.receiveMaximum() {
			return PublishVerdict{}, s.handleQuotaExceeded()
		}
	} else if i.n >= maxPacketID {
		return PublishVerdict{}, s.handleQuotaExceeded()
	}
	qos2 := p.QoS == 2
	var in PublishVerdict
	switch {
	case !qos2 && known && f&(idPending|idSeen) == 0:
		// A QoS 1 message reuses the identifier of a QoS 2 message from an earlier connection, so
		// the client has abandoned the QoS 2 message. For example, a device without persistent
		// storage loses power before sending PUBREL, and then restarts its identifiers at 1. It
		// will never send that PUBREL, so free the identifier now.
		i.ids.remove(p.PacketID)
		in.Freed = true
	case !qos2 && known:
		in.Refuse = mqtt.PacketIdentifierInUse
	case qos2 && known: // [MQTT-4.3.3-10], regardless of the DUP flag
		i.ids.set(p.PacketID, f|idSeen)
		in.Duplicate = true
	case qos2:
		i.ids.set(p.PacketID, idPending|idSeen)
	}
	in.Ticket = i.push(p.PacketID, qos2, in.Duplicate, in.Duplicate && f&idPending != 0)
	return in, nil
}

// PublishLike is a fast path of Publish for a QoS 1 or 2 PUBLISH that differs from the previously
// accepted one only in its packet identifier and payload. It returns false, without changing any
// state, if the packet needs the full handling of Publish.
func (s *Session) PublishLike(qos byte, id uint16) (AckTicket, bool) {
	i := s.in
	if _, known := i.ids.find(id); known || id == 0 || i.n+i.held >= s.limits.receiveMaximum() {
		return 0, false
	}
	if qos == 2 {
		i.ids.set(id, idPending|idSeen)
	}
	return i.push(id, qos == 2, false, false), true
}

// ErrQuota is returned by Publish if the client exceeds Receive Maximum while the server still has
// acknowledgements to send. Some clients ignore Receive Maximum (4.9). The server does not
// disconnect such a client as long as the server itself is behind with its acknowledgements.
// Instead, the caller must keep the packet and stop reading until QuotaRestored returns true.
var ErrQuota = errors.New("session: Receive Maximum reached, waiting for acknowledgements to be sent")

// handleQuotaExceeded returns the error for a PUBLISH that exceeds Receive Maximum. If the error is
// ErrQuota, it also marks the session as waiting for quota.
func (s *Session) handleQuotaExceeded() error {
	if s.in.n == 0 {
		return errReceiveMaximum // only the client's PUBRELs are outstanding: [MQTT-3.3.4-7], 3.3.4
	}
	s.flags |= awaitsQuota
	return ErrQuota
}

// QuotaRestored reports whether the caller may resume reading after ErrQuota. It returns true once
// for each ErrQuota. Call it after Acknowledge.
func (s *Session) QuotaRestored() bool {
	if s.flags&awaitsQuota == 0 {
		return false
	}
	if i := s.in; i != nil && i.n > 0 && (i.first < i.awaited || i.n+i.held > s.limits.receiveMaximum()/2) {
		return false
	}
	s.flags &^= awaitsQuota
	return true
}

// AwaitAcks reports whether any acknowledgement has yet to be sent. If so, the caller must stop
// reading, as it does after ErrQuota. QuotaRestored then returns true once all acknowledgements
// have been sent.
func (s *Session) AwaitAcks() bool {
	if s.Unanswered() == 0 {
		return false
	}
	s.in.awaited, s.flags = s.in.next(), s.flags|awaitsQuota
	return true
}

// Unanswered returns the number of PUBLISH packets whose PUBACK or PUBREC has not been sent.
func (s *Session) Unanswered() int {
	if s.in == nil {
		return 0
	}
	return s.in.n
}

// FirstUnanswered returns a value that separates answered from unanswered tickets. A ticket is
// answered once its PUBACK or PUBREC has been sent. All answered tickets are below the result, and
// all unanswered tickets are at or above it. The result is never 0.
func (s *Session) FirstUnanswered() AckTicket {
	if s.Unanswered() == 0 {
		return math.MaxUint64
	}
	return AckTicket(s.in.first<<ticketShift | 1)
}

// PublishAck is the content of the acknowledgement for a PUBLISH.
type PublishAck struct {
	Code mqtt.ReasonCode
	// Note is an opaque value for the caller. It is passed to the SendAckFunc when the
	// acknowledgement is sent, which may be long after Acknowledge. It is zero for a duplicate of a
	// QoS 2 message that was already acknowledged.
	Note uint64
}

// SendAckFunc sends a PUBACK or PUBREC.
type SendAckFunc func(t mqtt.Type, id uint16, v PublishAck)

// Acknowledge records that the PUBLISH identified by t has been processed, with the result v.Code.
// It calls emit for each PUBACK or PUBREC that can now be sent. Acknowledgements are sent in the
// order in which the messages arrived, even if processing completes in a different order
// ([MQTT-4.6.0-2], [MQTT-4.6.0-3]). No acknowledgement is sent for a ticket from an earlier
// connection, because the client will resend the message. If it is a QoS 2 message that was already
// stored, the resent copy is recognized as a duplicate.
//
// MQTT 3.1.1 has no negative acknowledgement. When a rejected message is next in order, Acknowledge
// returns a *RejectedError, and the caller must close the connection. All earlier messages have
// been acknowledged by then, so the client does not resend them.
func (s *Session) Acknowledge(t AckTicket, v PublishAck, emit SendAckFunc) error {
	i := s.in
	if i == nil || t.number() < i.firstTicket {
		return nil
	}
	a := i.find(t)
	switch {
	case t.repeats():
		if a != nil && !a.waiting {
			a.done, a.answer = true, v
		}
	default:
		if a != nil {
			a.done, a.answer = true, v
		}
		if t.qos2() {
			i.recordResult(t.id(), v)
		}
	}
	return s.emitAcks(emit)
}

// RejectedError reports that a PUBLISH from an MQTT 3.1.1 client was rejected.
type RejectedError struct {
	Ack PublishAck // the acknowledgement that an MQTT 5.0 client would receive
}

func (*RejectedError) Error() string {
	return "the message was rejected; MQTT 3.1.1 can report a rejection only by closing the connection"
}

// Unwrap returns an *mqtt.Error with the reason code of the rejection.
func (e *RejectedError) Unwrap() error { return newMQTTError(e.Ack.Code, e.Error()) }

// Abandon discards a PUBLISH whose outcome is unknown. No acknowledgement is sent for it or for any
// later message, so the caller must close the connection. The packet identifier of a QoS 2 message
// is freed, and the client's retry is handled as a new message.
func (s *Session) Abandon(t AckTicket) {
	i := s.in
	if i == nil || t.number() < i.firstTicket || !t.qos2() || t.repeats() {
		return
	}
	if f, known := i.ids.get(t.id()); known && f&idPending != 0 {
		i.ids.remove(t.id())
	}
}

// recordResult records the result of a QoS 2 message and completes any duplicates that are waiting
// for it.
func (i *inboundWindow) recordResult(id uint16, v PublishAck) {
	f, known := i.ids.get(id)
	switch {
	case !known || f&idPending == 0:
		return
	case v.Code.IsError():
		i.ids.remove(id) // the identifier is free again (4.3.3)
	default:
		i.ids.set(id, f&^idPending)
	}
	for n := i.first; n < i.next(); n++ {
		if a := i.at(n); a.waiting && a.id == id {
			a.done = true
			a.waiting = false
			a.answer = v
		}
	}
}

// emitAcks emits the completed acknowledgements at the front of the inbound window. It returns a
// *RejectedError as described for Acknowledge.
func (s *Session) emitAcks(emit SendAckFunc) error {
	i := s.in
	for i.n > 0 {
		a := i.at(i.first)
		if !a.done {
			return nil
		}
		if a.answer.Code.IsError() && s.version != mqtt.V5 {
			return &RejectedError{a.answer}
		}
		i.first++
		i.n--
		if !a.qos2 {
			emit(mqtt.PUBACK, a.id, a.answer)
			continue
		}
		if f, known := i.ids.get(a.id); known && !a.answer.Code.IsError() && f&idLive == 0 {
			i.ids.set(a.id, f|idLive)
			i.held++
		}
		emit(mqtt.PUBREC, a.id, a.answer)
	}
	return nil
}

// Pubrel processes a PUBREL from the client, frees its packet identifier, and returns the reason
// code for the PUBCOMP ([MQTT-4.3.3-11], [MQTT-4.3.3-12]).
//
// On a resumed session, an unknown identifier results in Success. The client is repeating a PUBREL
// whose PUBCOMP was lost, and some clients report any other code as a failure (3.7.2.1).
func (s *Session) Pubrel(id uint16) mqtt.ReasonCode {
	var f packetIDFlags
	known := false
	i := s.in
	if i != nil {
		f, known = i.ids.get(id)
	}
	switch {
	case !known && s.flags&wasResumed != 0:
		return mqtt.Success
	case !known || f&idPending != 0:
		return mqtt.PacketIdentifierNotFound
	}
	if f&idLive != 0 {
		i.held--
	}
	i.ids.remove(id)
	return mqtt.Success
}

// discardInboundWindow frees the inbound window. Outstanding tickets become no-ops.
func (s *Session) discardInboundWindow() {
	s.mutableRare().arrivals = s.in.next()
	s.in = nil
}
