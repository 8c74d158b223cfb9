package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// SettledDelivery is the result of an acknowledgement. The caller passes it on to the message's
// source (RareSubOptions.Source). The struct is limited to four fields and four machine words so
// that the compiler keeps it in registers.
type SettledDelivery struct {
	Outcome
	Token  uint64 // token passed to Lease; 0 if not leased or the lease expired
	Source any
}

// Outcome is the effect of an acknowledgement on a delivery.
type Outcome struct {
	Done bool // the acknowledgement completed the delivery
	Code mqtt.ReasonCode
	// Oldest reports that the acknowledged message was the client's oldest leased message. The
	// client is then assumed to start processing its next message now.
	Oldest bool
	// IsUnstored is never set by the session. The caller sets it to tell the message's source that
	// the journal has rejected a Held message.
	IsUnstored bool
}

var (
	errAckType  = newMQTTError(mqtt.ProtocolError, "acknowledgement type does not match the QoS of the message")
	errAckEarly = newMQTTError(mqtt.ProtocolError, "received PUBCOMP before PUBREC")
)

// settle completes a delivery with the client's reason code and frees its packet identifier.
func (s *Session) settle(id uint16, sl *inflightSlot, code mqtt.ReasonCode) SettledDelivery {
	done := SettledDelivery{Outcome: Outcome{Done: true, Code: code}, Token: sl.lease(), Source: sl.more.source()}
	done.Oldest = done.Token != 0 && (sl.prev == 0 || s.out.oldestLease() == id)
	if code.IsError() {
		s.reportInflightDrop(id, sl, drop.Rejected)
	} else {
		s.reportReceipt(sl.m)
		s.journalDrop(&sl.outboundMessage, id)
	}
	s.out.remove(id)
	s.out.unackedSince = 0
	s.out.settled++
	s.updateLoad()
	return done
}

// reportReceipt notifies the Observer that the client has received m, which may be nil.
func (s *Session) reportReceipt(m *message.Message) {
	if m != nil && m.IsWatched() && s.limits.Observer != nil {
		s.limits.Observer.Acknowledged(s, m)
	}
}

// Puback processes a PUBACK from the client, which completes the delivery regardless of the reason
// code (4.3.2). It ignores an identifier that is not in flight. The caller must call Next after
// every acknowledgement that completes a delivery.
func (s *Session) Puback(id uint16, code mqtt.ReasonCode) (SettledDelivery, error) {
	sl := s.out.at(id)
	if sl == nil {
		return SettledDelivery{Outcome: Outcome{Done: s.out.releaseReserved(id)}}, nil
	}
	if sl.qos != 1 {
		return SettledDelivery{}, errAckType
	}
	return s.settle(id, sl, code), nil
}

// Pubrel describes the PUBREL to send in response to a PUBREC.
type Pubrel struct {
	Send bool
	Code mqtt.ReasonCode
}

// Pubrec processes a PUBREC from the client. A failure code ends the delivery without a PUBREL
// (4.3.3, [MQTT-4.3.3-4]). Otherwise the session releases the message, and the caller must send a
// PUBREL. The PUBREL is retransmitted after each reconnect until PUBCOMP arrives. For an identifier
// that is not in flight, the PUBREL has the code Packet Identifier not found (0x92).
func (s *Session) Pubrec(id uint16, code mqtt.ReasonCode) (Pubrel, SettledDelivery, error) {
	sl := s.out.at(id)
	if sl == nil {
		if code.IsError() {
			return Pubrel{}, SettledDelivery{}, nil
		}
		return Pubrel{Send: true, Code: mqtt.PacketIdentifierNotFound}, SettledDelivery{}, nil
	}
	if sl.qos != 2 {
		return Pubrel{}, SettledDelivery{}, errAckType
	}
	if code.IsError() {
		return Pubrel{}, s.settle(id, sl, code), nil
	}
	if sl.state == sent {
		sl.state = received
		if s.readRare().journal != nil && sl.number != 0 {
			s.rare.journal.Received(sl.number, id)
		}
		s.reportReceipt(sl.m)
		s.out.detachMessage(sl).Release()
	}
	s.out.markSent(id, sl)
	return Pubrel{Send: true}, SettledDelivery{}, nil
}

// Pubcomp processes a PUBCOMP from the client, which completes the delivery. It ignores an
// identifier that is not in flight.
func (s *Session) Pubcomp(id uint16, code mqtt.ReasonCode) (SettledDelivery, error) {
	sl := s.out.at(id)
	switch {
	case sl == nil:
		return SettledDelivery{}, nil
	case sl.state != received:
		return SettledDelivery{}, errAckEarly
	}
	if code == mqtt.PacketIdentifierNotFound {
		code = mqtt.Success // the client had already finished, but its first PUBCOMP was lost
	}
	return s.settle(id, sl, code), nil
}
