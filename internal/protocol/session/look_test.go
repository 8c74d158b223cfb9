package session

import "github.com/millrace-mq/millrace/mqtt"

// This file has accessors that only tests use.

// Version returns the protocol version of the current or last connection.
func (s *Session) Version() mqtt.Version { return s.version }

// Online reports whether the session has a connection.
func (s *Session) Online() bool { return s.state == online }

// Inflight returns the number of in-flight messages.
func (s *Session) Inflight() int {
	if s.out == nil {
		return 0
	}
	return int(s.out.count)
}

// Queued returns the number of queued messages.
func (s *Session) Queued() int {
	if s.out == nil {
		return 0
	}
	return s.out.queue.n
}

// QueuedBytes returns the total size of the queued topics, properties and payloads.
func (s *Session) QueuedBytes() int {
	if s.out == nil {
		return 0
	}
	return s.out.queue.bytes
}

// Journal returns the journal set by SetJournal, or nil.
func (s *Session) Journal() Journal {
	if s.readRare().journal == nil {
		return nil
	}
	return s.readRare().journal.Journal
}

// Running reports whether an exchange is in progress.
func (e *AuthExchange) Running() bool { return e.run != nil }

// Connack returns the CONNACK that accepts the connection, without properties that have their
// default value.
func (r *ConnectResult) Connack() *mqtt.Connack {
	ack := new(mqtt.Connack)
	r.Fill(ack)
	return ack
}

// DefaultLimits returns the limits of a server with default settings: all features are enabled and
// all resources are limited.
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
