package broker

import (
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/topic"
)

// RetainedExpiry limits how long the retained messages that match a filter are kept.
type RetainedExpiry struct {
	Filter []byte
	After  time.Duration // 0 means without a limit
}

// storedForm returns the form of a message that the retained store gets. Only that copy expires by
// a setting, because a session or a queue must still deliver the message. isNew is as for
// Publication.retain.
func (rm *RetainedMessages) storedForm(m *message.Message, isNew bool) *message.Message {
	expires, stamp := m.Expires, m.Stamp
	if lifetime := rm.findLifetime(m, isNew); lifetime > 0 {
		if end := rm.b.clock.Now() + lifetime.Milliseconds(); expires == 0 || end < expires {
			expires = end
		}
	}
	if !rm.b.Allows(feature.Keep) { // the previous version must be able to read the store
		stamp = 0
	}
	if expires == m.Expires && stamp == m.Stamp {
		return m
	}
	return &message.Message{
		Topic: m.Topic, Props: m.Props, Payload: m.Payload, Expires: expires, Sender: m.Sender, Stamp: stamp, Author: m.Author, QoS: m.QoS, Retain: m.Retain,
	}
}

// findLifetime returns how long the settings keep m as a retained message, or 0 for no limit.
func (rm *RetainedMessages) findLifetime(m *message.Message, isNew bool) time.Duration {
	switch {
	case len(m.Payload) == 0:
		return 0
	case presence.IsTopic(m.Topic):
		return rm.findStatusLifetime(m)
	case !isNew || message.Reserved(m.Topic):
		return 0
	}
	for _, rule := range rm.b.limits.Load().RetainedExpiry {
		if topic.Match(rule.Filter, m.Topic) {
			return rule.After
		}
	}
	return 0
}

// findStatusLifetime is like findLifetime for a client's status. Only an offline status expires.
func (rm *RetainedMessages) findStatusLifetime(m *message.Message) time.Duration {
	if m.Expires != 0 || presence.Summarize(m.Payload).Online {
		return 0
	}
	expiry := rm.b.o.Presence.Expiry
	isExcess := rm.store.ExceedsLimits() || rm.b.Tenants.isOverRetainedLimits(m)
	if isExcess && (expiry == 0 || expiry > excessStatusExpiry) {
		return excessStatusExpiry
	}
	return expiry
}
