package session

import "github.com/millrace-mq/millrace/mqtt"

// SettledDelivery reports the end of a delivery to the message's source: what Lease and
// RareSubOptions.Source said of it, and the client's verdict. With no more than four fields and
// four words the compiler keeps it in registers.
type SettledDelivery struct {
	Outcome
	Token  uint64 // of Lease; 0: of none, or it has run out
	Source any
}

// Outcome is what an acknowledgement has done to a delivery.
type Outcome struct {
	Done bool // it has ended it
	Code mqtt.ReasonCode
	// Oldest: it was the oldest message that the client had by Lease, so that the client goes on
	// with the next one.
	Oldest bool
}

var (
	errAckType  = refuse(mqtt.ProtocolError, "acknowledgement of another quality of service than the message's")
	errAckEarly = refuse(mqtt.ProtocolError, "PUBCOMP without PUBREC")
)

// settle ends a delivery.
func (s *Session) settle(id uint16, sl *inflightSlot, code mqtt.ReasonCode) SettledDelivery {
	done := SettledDelivery{Outcome: Outcome{Done: true, Code: code}, Token: sl.lease(), Source: sl.more.source()}
	done.Oldest = done.Token != 0 && (sl.prev == 0 || s.out.oldestLease() == id)
	if code.IsError() {
		s.giveUp(&sl.outboundMessage, id, "rejected")
	} else {
		s.journalDrop(&sl.outboundMessage, id)
	}
	s.out.remove(id)
	s.out.quiet = 0
	s.updateLoad()
	return done
}

// Puback takes the client's PUBACK: the message is done, whatever the code says (4.3.2). One for an
// identifier that is not in flight is ignored. After each acknowledgement that ended something the
// owner calls Next.
func (s *Session) Puback(id uint16, code mqtt.ReasonCode) (SettledDelivery, error) {
	sl := s.out.at(id)
	if sl == nil {
		return SettledDelivery{}, nil
	}
	if sl.qos != 1 {
		return SettledDelivery{}, errAckType
	}
	return s.settle(id, sl, code), nil
}

// Pubrel is the PUBREL that answers a PUBREC.
type Pubrel struct {
	Send bool
	Code mqtt.ReasonCode
}

// Pubrec takes the client's PUBREC. With a failure code the message is done and nothing is answered
// (4.3.3, [MQTT-4.3.3-4]); else it is the client's, its bytes go, and PUBREL is sent until PUBCOMP
// comes. An identifier that is not in flight is answered with Packet Identifier not found.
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
		if s.has().journal != nil && sl.number != 0 {
			s.rare.journal.Received(sl.number, id)
		}
		s.out.take(sl).Release()
	}
	s.out.goLive(id, sl)
	return Pubrel{Send: true}, SettledDelivery{}, nil
}

// Pubcomp takes the client's PUBCOMP: the message is done. One for an identifier that is not in
// flight is ignored.
func (s *Session) Pubcomp(id uint16, code mqtt.ReasonCode) (SettledDelivery, error) {
	sl := s.out.at(id)
	switch {
	case sl == nil:
		return SettledDelivery{}, nil
	case sl.state != received:
		return SettledDelivery{}, errAckEarly
	}
	if code == mqtt.PacketIdentifierNotFound {
		code = mqtt.Success // the client had finished before and we had not heard of it
	}
	return s.settle(id, sl, code), nil
}
