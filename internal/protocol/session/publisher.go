package session

import (
	"github.com/millrace-mq/millrace/mqtt"
)

// Negotiated holds the parameters of a connection that apply to its QoS 0 and QoS 1 publishes.
type Negotiated struct {
	maxPacket uint32
	keepAlive uint16
	version   mqtt.Version
	flags     flags
}

// Negotiate returns the parameters that Session.Connect would derive from c.
func (l *Limits) Negotiate(c *mqtt.Connect) Negotiated {
	n := Negotiated{keepAlive: l.KeepAliveOf(c), version: c.Version}
	p := &c.Properties
	if p.Has.Contains(mqtt.PropMaximumPacketSize) {
		n.maxPacket = p.MaximumPacketSize
	}
	if p.Has.Contains(mqtt.PropRequestProblemInfo) && !p.RequestProblemInfo {
		n.flags = noProblemInformation
	}
	return n
}

// NewPublisher returns a connected session that handles only the QoS 0 and QoS 1 publishes of a
// connection, which depend on no Session State (4.1). aliases is as in ConnectionState, and the
// session takes ownership of it.
func NewPublisher(l *Limits, clientID string, n Negotiated, aliases [][]byte) Session {
	var rare *rareFields
	if aliases != nil {
		rare = &rareFields{aliases: &topicAliases{in: aliases}}
	}
	return Session{
		limits: l, id: clientID, sender: SenderOf(clientID), tenantLen: measureTenant(clientID), rare: rare,
		maxPacket: n.maxPacket, keepAlive: n.keepAlive, version: n.version, flags: n.flags, state: online,
	}
}

// InboundAliases returns the client's topic aliases as in ConnectionState, without copying them.
func (s *Session) InboundAliases() [][]byte {
	if a := s.readRare().aliases; a != nil {
		return a.in
	}
	return nil
}

// HasUnreleased reports whether the session holds the packet identifier of a QoS 2 message from the
// client.
func (s *Session) HasUnreleased() bool { return s.in != nil && s.in.ids.n > 0 }
