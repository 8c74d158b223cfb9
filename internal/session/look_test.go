package session

import "github.com/millrace-mq/millrace/mqtt"

// What the tests ask and the broker does not.

// Version is the protocol version of the connection, or of the last one.
func (s *Session) Version() mqtt.Version { return s.version }

// Online tells whether the session has a connection.
func (s *Session) Online() bool { return s.state == online }

// Inflight is the number of messages that the client was sent and has not acknowledged.
func (s *Session) Inflight() int {
	if s.out == nil {
		return 0
	}
	return int(s.out.count)
}

// Queued is the number of messages that wait to be sent.
func (s *Session) Queued() int {
	if s.out == nil {
		return 0
	}
	return s.out.queue.n
}

// QueuedBytes is the size of the messages that wait, in bytes of topic, properties and payload.
func (s *Session) QueuedBytes() int {
	if s.out == nil {
		return 0
	}
	return s.out.queue.bytes
}

// ExpiryInterval is the session expiry interval in force, in seconds; Never for none.
func (s *Session) ExpiryInterval() uint32 { return s.has().expiry }

// Journal is what SetJournal set, nil for none.
func (s *Session) Journal() Journal {
	if s.has().journal == nil {
		return nil
	}
	return s.has().journal.Journal
}

// Running tells whether an authentication goes on.
func (x *AuthExchange) Running() bool { return x.run != nil }

// Connack is the packet that accepts the connection. A property that only says what its absence
// says too is left out.
func (a *ConnectResult) Connack() *mqtt.Connack {
	ack := new(mqtt.Connack)
	a.Fill(ack)
	return ack
}

// DefaultLimits are the limits of a server without settings: everything available, and everything
// that grows bounded.
func DefaultLimits() Limits {
	return Limits{
		ReceiveMaximum:          1024,
		MaxPacketSize:           1 << 20,
		TopicAliasMaximum:       32,
		TopicAliasMaximumOut:    0,
		MaximumQoS:              2,
		RetainAvailable:         true,
		WildcardAvailable:       true,
		SubscriptionIDAvailable: true,
		SharedAvailable:         true,
		MaxInflight:             1024,
		MaxQueued:               100_000,
		MaxQueuedBytes:          64 << 20,
		Overflow:                DropOldest,
		MaxSessionExpiry:        Never,
		KeepAliveMax:            0,
		MaxSubscriptions:        100_000,
	}
}
