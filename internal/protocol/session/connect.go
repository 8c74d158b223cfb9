package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// ConnectResult holds the parameters negotiated by a CONNECT, which are sent to the client in
// CONNACK.
type ConnectResult struct {
	SessionPresent bool
	// KeepAlive is the keep alive interval in seconds; 0 disables it. The connection is considered
	// lost if no packet arrives for 1.5 times this interval (3.1.2.10).
	KeepAlive uint16
	// SessionExpiry is the granted session expiry interval in seconds.
	SessionExpiry uint32
	// ResponseInformation reports that the client requested Response Information, so the caller may
	// add it to the CONNACK ([MQTT-3.1.2-28]).
	ResponseInformation bool
	// Identity reports that the client requested the broker's identity. See IdentityProperty.
	Identity bool

	version       mqtt.Version
	limits        *Limits
	assigned      string
	sendKeepAlive bool
	sendExpiry    bool
}

var (
	errConnected = newMQTTError(mqtt.ImplementationSpecificError, "the session is already connected")
	errWillQoS   = newMQTTError(mqtt.QoSNotSupported, "will QoS exceeds the server's maximum QoS")
	errRetain    = newMQTTError(mqtt.RetainNotSupported, "retained messages are disabled on this server")
)

// Connect attaches a new connection to the session. The time is in Unix milliseconds. If the
// session is still connected, the caller must first call Close with the cause TakenOver.
//
// The parameter resumed specifies whether the client resumes this session. The caller derives it
// from the Clean Start flag and the result of Ended. If resumed is false, the session's state is
// discarded as by End. A caller that needs the old will or subscriptions must call End itself. An
// MQTT 5.0 client that sent an empty client identifier is assigned the session's identifier.
//
// An error is always a *mqtt.Error, and the caller must send its code in CONNACK. After an error,
// the session is unchanged.
func (s *Session) Connect(now int64, c *mqtt.Connect, resumed bool) (ConnectResult, error) {
	if s.state == online {
		return ConnectResult{}, errConnected
	}
	if w := &c.Will; c.HasWill {
		if w.QoS > s.limits.MaximumQoS {
			return ConnectResult{}, errWillQoS // [MQTT-3.2.2-12]
		}
		if w.Retain && !s.limits.RetainAvailable {
			return ConnectResult{}, errRetain // [MQTT-3.2.2-13]
		}
	}
	resumed = resumed && !c.CleanStart && !s.Ended(now) // [MQTT-3.1.2-4], [MQTT-3.1.2-5]
	if !resumed {
		s.End()
	}
	s.state = online
	s.version = c.Version
	s.flags = s.flags & bridgeSubscription
	if !resumed {
		s.flags = 0
	}
	if c.Bridge {
		s.flags |= bridge
	}
	s.DropWill() // cancels the previous connection's delayed will ([MQTT-3.1.3-9])
	if c.HasWill {
		s.mutableRare().will = newWill(&c.Will)
	}
	a := ConnectResult{SessionPresent: resumed, version: c.Version, limits: s.limits}
	s.negotiate(c, &a)
	s.keepAlive = a.KeepAlive
	if resumed {
		s.flags |= wasResumed
	}
	s.resume()
	return a, nil
}

// negotiate combines the CONNECT with the server's limits to determine the connection's parameters.
func (s *Session) negotiate(c *mqtt.Connect, a *ConnectResult) {
	l, p := s.limits, &c.Properties
	a.KeepAlive = l.KeepAliveOf(c)
	s.dropAliases()
	if c.Version != mqtt.V5 {
		s.window, s.maxPacket = l.window(maxPacketID), 0
		if !c.CleanStart {
			a.SessionExpiry = l.mqtt3Expiry()
		}
		s.setExpiry(a.SessionExpiry)
		return
	}
	a.sendKeepAlive = a.KeepAlive != c.KeepAlive || l.KeepAliveServer != 0
	var expiry uint32
	if p.Has.Contains(mqtt.PropSessionExpiry) {
		expiry = p.SessionExpiry
	}
	if expiry == 0 {
		s.flags |= expiryAskedZero
	}
	a.SessionExpiry, a.sendExpiry = min(expiry, l.MaxSessionExpiry), expiry > l.MaxSessionExpiry
	s.setExpiry(a.SessionExpiry)
	receive := uint16(maxPacketID)
	if p.Has.Contains(mqtt.PropReceiveMaximum) {
		receive = p.ReceiveMaximum
		s.flags |= hasReceiveMaximum
	}
	s.window = l.window(receive)
	s.maxPacket = 0
	if p.Has.Contains(mqtt.PropMaximumPacketSize) {
		s.maxPacket = p.MaximumPacketSize
	}
	if p.Has.Contains(mqtt.PropTopicAliasMaximum) {
		if n := min(p.TopicAliasMaximum, l.TopicAliasMaximumOut); n > 0 {
			s.mutableRare().aliases = &topicAliases{outMax: n}
		}
	}
	if p.Has.Contains(mqtt.PropRequestProblemInfo) && !p.RequestProblemInfo {
		s.flags |= noProblemInformation
	}
	a.ResponseInformation = p.Has.Contains(mqtt.PropRequestResponseInfo) && p.RequestResponseInfo
	_, a.Identity = p.User.Get(IdentityProperty)
	a.Identity = a.Identity && p.Has.Contains(mqtt.PropUser)
	if a.Identity {
		s.flags |= connector
	}
	if len(c.ClientID) == 0 {
		_, a.assigned = tenant.Split(s.id) // [MQTT-3.1.3-7], [MQTT-3.2.2-16]
	}
}

// resume marks in-flight messages for retransmission and resets the per-connection state of the
// inbound window.
func (s *Session) resume() {
	if o := s.out; o != nil {
		o.resend = o.first
	}
	if i := s.in; i != nil {
		i.reconnect()
	}
}

// IdentityProperty is the user property that carries this broker's identity. Another broker's
// connector sets it in CONNECT to request the identity, and receives the identity in CONNACK. The
// connector uses the identity to avoid sending messages back to the broker they came from.
//
// Setting the property also identifies the client as a connector. The broker can then expect the
// client to reconnect and resend a message that was rejected temporarily.
const IdentityProperty = "millrace-identity"

// Fill overwrites ack with the CONNACK that accepts the connection. Properties that have their
// default value are omitted.
func (r *ConnectResult) Fill(ack *mqtt.Connack) {
	ack.SessionPresent, ack.Code = r.SessionPresent, mqtt.Success
	ack.Properties.Reset()
	if r.version != mqtt.V5 {
		return
	}
	p, l := &ack.Properties, r.limits
	tell := func(id mqtt.Property, condition bool) {
		if condition {
			p.Has = p.Has.With(id)
		}
	}
	p.SessionExpiry, p.ServerKeepAlive = r.SessionExpiry, r.KeepAlive
	tell(mqtt.PropSessionExpiry, r.sendExpiry)
	tell(mqtt.PropServerKeepAlive, r.sendKeepAlive)
	p.ReceiveMaximum = uint16(l.receiveMaximum())
	tell(mqtt.PropReceiveMaximum, p.ReceiveMaximum != maxPacketID)
	p.MaximumQoS = min(l.MaximumQoS, 1)
	tell(mqtt.PropMaximumQoS, l.MaximumQoS < 2)
	// Paho for Python rejects a value above the largest Remaining Length.
	p.MaximumPacketSize = min(l.MaxPacketSize, 1<<28-1)
	tell(mqtt.PropMaximumPacketSize, l.MaxPacketSize != 0)
	p.TopicAliasMaximum = l.TopicAliasMaximum
	tell(mqtt.PropTopicAliasMaximum, l.TopicAliasMaximum != 0)
	p.RetainAvailable, p.WildcardAvailable = l.RetainAvailable, l.WildcardAvailable
	tell(mqtt.PropRetainAvailable, !l.RetainAvailable)
	tell(mqtt.PropWildcardAvailable, !l.WildcardAvailable)
	p.SubscriptionIDAvailable, p.SharedAvailable = l.SubscriptionIDAvailable, l.SharedAvailable
	tell(mqtt.PropSubscriptionIDAvailable, !l.SubscriptionIDAvailable)
	tell(mqtt.PropSharedAvailable, !l.SharedAvailable)
	if r.assigned != "" {
		p.AssignedClientID = []byte(r.assigned)
		tell(mqtt.PropAssignedClientID, true)
	}
}

// KeepAliveOf returns the keep alive interval, in seconds, that Connect grants to c.
func (l *Limits) KeepAliveOf(c *mqtt.Connect) uint16 {
	switch {
	case c.Version != mqtt.V5:
	case l.KeepAliveServer != 0:
		return l.KeepAliveServer // [MQTT-3.2.2-22]
	case l.KeepAliveMax != 0 && (c.KeepAlive == 0 || c.KeepAlive > l.KeepAliveMax):
		return l.KeepAliveMax // [MQTT-3.2.2-21]
	}
	return c.KeepAlive
}
