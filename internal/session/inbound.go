package session

import (
	"errors"

	"github.com/millrace-mq/millrace/mqtt"
)

// PublishVerdict is what to do with a PUBLISH of the client.
type PublishVerdict struct {
	// Ticket is for Acknowledge, once for each PUBLISH of QoS 1 and 2.
	Ticket AckTicket
	// Duplicate: the message has been taken before (QoS 2). Acknowledge it with Success, and do not
	// deliver it.
	Duplicate bool
	// Refuse, when it is not Success, is the code to acknowledge the message with, which is not
	// delivered.
	Refuse mqtt.ReasonCode
	// Freed: the client has given up the message of QoS 2 that had this packet identifier on an
	// earlier connection.
	Freed bool
}

var (
	errQoS            = refuse(mqtt.QoSNotSupported, "the quality of service is not supported")
	errReceiveMaximum = refuse(mqtt.ReceiveMaximumExceeded, "more messages without acknowledgement than Receive Maximum")
	errClientSubID    = refuse(mqtt.ProtocolError, "subscription identifier in a PUBLISH of a client")
)

// Publish takes a PUBLISH of the client, checks it against the limits and resolves its topic alias:
// afterwards p.Topic is the topic, which may belong to the session and is valid for the turn. An
// error ends the connection, ErrQuota excepted.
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
	if err := s.resolve(p); err != nil {
		return PublishVerdict{}, err
	}
	if p.QoS == 0 {
		return PublishVerdict{}, nil
	}
	if s.in == nil {
		next := s.has().arrivals
		s.in = &inboundWindow{first: next, birth: next}
	}
	return s.arrive(p)
}

// arrive takes a PUBLISH of QoS 1 or 2.
func (s *Session) arrive(p *mqtt.Publish) (PublishVerdict, error) {
	i := s.in
	f, known := i.ids.get(p.PacketID)
	if s.version == mqtt.V5 {
		unacknowledged := i.n + i.held
		if f&idLive != 0 && p.QoS == 2 {
			unacknowledged-- // it is among them
		}
		if unacknowledged >= s.limits.receiveMaximum() {
			return PublishVerdict{}, s.exceeded()
		}
	} else if i.n >= maxPacketID {
		return PublishVerdict{}, s.exceeded()
	}
	qos2 := p.QoS == 2
	var in PublishVerdict
	switch {
	case !qos2 && known && f&(idPending|idSeen) == 0:
		// A device without memory that was switched off before its PUBREL counts from 1 again. It
		// will never release the identifier.
		i.ids.remove(p.PacketID)
		in.Freed = true
	case !qos2 && known:
		in.Refuse = mqtt.PacketIdentifierInUse
	case qos2 && known: // [MQTT-4.3.3-10], whatever DUP says
		i.ids.set(p.PacketID, f|idSeen)
		in.Duplicate = true
	case qos2:
		i.ids.set(p.PacketID, idPending|idSeen)
	}
	in.Ticket = i.push(p.PacketID, qos2, in.Duplicate, in.Duplicate && f&idPending != 0)
	return in, nil
}

// PublishLike takes a PUBLISH of QoS 1 or 2 that differs from the last one, which Publish has let
// pass, by its packet identifier and payload alone. It gives false, and changes nothing, where
// Publish would have more to say than a ticket.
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

// ErrQuota is the answer to a PUBLISH that came too early: the client has as many without an
// acknowledgement as Receive Maximum allows, and some of these are ours to send. There are clients
// that do not heed it (4.9), and it need not cost them the connection as long as it is we who are
// slow. The owner keeps the packet, and reads no further until QuotaAgain.
var ErrQuota = errors.New("session: the client has to wait for acknowledgements")

// exceeded deals with a PUBLISH beyond Receive Maximum.
func (s *Session) exceeded() error {
	if s.in.n == 0 {
		return errReceiveMaximum // it is the client who owes PUBRELs: [MQTT-3.3.4-7], 3.3.4
	}
	s.flags |= awaitsQuota
	return ErrQuota
}

// QuotaAgain tells, once after each ErrQuota, that the client may go on. It is asked after
// Acknowledge.
func (s *Session) QuotaAgain() bool {
	if s.flags&awaitsQuota == 0 {
		return false
	}
	if i := s.in; i != nil && i.n > 0 && i.n+i.held > s.limits.receiveMaximum()/2 {
		return false
	}
	s.flags &^= awaitsQuota
	return true
}

// PublishAck is what a PUBLISH is acknowledged with.
type PublishAck struct {
	Code mqtt.ReasonCode
	// Note is the owner's: it comes back when the acknowledgement leaves, which may be much later
	// than Acknowledge. A duplicate of a message of QoS 2 that was acknowledged before has none.
	Note uint64
}

// SendAckFunc sends a PUBACK or PUBREC.
type SendAckFunc func(t mqtt.Type, id uint16, v PublishAck)

// Acknowledge tells that what a PUBLISH asked for has been done, or has failed with v.Code. emit is
// called for each PUBACK and PUBREC that may leave now: they leave in the order in which the
// messages came, also when they are done in another ([MQTT-4.6.0-2], [MQTT-4.6.0-3]). With a ticket
// of an earlier connection nothing leaves, as the client sends the message again; but a QoS 2
// message that has been stored stays known as such.
//
// An error ends the connection: 3.1.1 has no acknowledgement that says no, so that none is sent,
// nor any after it.
func (s *Session) Acknowledge(t AckTicket, v PublishAck, emit SendAckFunc) error {
	i := s.in
	if i == nil || t.number() < i.birth {
		return nil
	}
	a := i.find(t)
	switch {
	case t.repeats():
		if a != nil && !a.waiting {
			a.done, a.answer = true, v
		}
	default:
		answers := a != nil
		if answers {
			a.done, a.answer = true, v
		}
		if t.qos2() && i.stored(t.id(), v) {
			answers = true
		}
		if answers && v.Code.IsError() && s.version != mqtt.V5 {
			return refuse(v.Code, "the message was refused, which MQTT 3.1.1 cannot say")
		}
	}
	s.leave(emit)
	return nil
}

// stored ends the wait for a message of QoS 2, and that of its duplicates; it tells whether there
// were any.
func (i *inboundWindow) stored(id uint16, v PublishAck) (duplicates bool) {
	f, known := i.ids.get(id)
	switch {
	case !known || f&idPending == 0:
		return false
	case v.Code.IsError():
		i.ids.remove(id) // the identifier is free again (4.3.3)
	default:
		i.ids.set(id, f&^idPending)
	}
	for n := i.first; n < i.next(); n++ {
		if a := i.at(n); a.waiting && a.id == id {
			a.done, a.waiting, a.answer = true, false, v
			duplicates = true
		}
	}
	return duplicates
}

// leave lets the acknowledgements go whose turn has come.
func (s *Session) leave(emit SendAckFunc) {
	i := s.in
	for i.n > 0 {
		a := i.at(i.first)
		if !a.done || a.answer.Code.IsError() && s.version != mqtt.V5 {
			return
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
}

// Pubrel takes the PUBREL of the client, which may use the identifier for another message from now
// on, and gives the code for the PUBCOMP ([MQTT-4.3.3-11], [MQTT-4.3.3-12]). A client that resumes
// its session sends PUBREL again if the PUBCOMP was lost: it has succeeded, and there are clients
// that would report anything else as a failure (3.7.2.1).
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

// forgetInflow drops what came in. Tickets that are still out find nothing.
func (s *Session) forgetInflow() {
	s.gets().arrivals = s.in.next()
	s.in = nil
}
