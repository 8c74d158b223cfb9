package model

import (
	"slices"
	"time"
)

func (b *Broker) retainedOf(tenant, topic string) *register[*Message] {
	key := tenant + ":" + topic
	if b.retained[key] == nil {
		b.retained[key] = new(register[*Message])
	}
	return b.retained[key]
}

// retain replaces or clears the retained message of a topic ([MQTT-3.3.1-5], [MQTT-3.3.1-6]).
func (b *Broker) retain(m *Message) {
	value := m
	if m.Payload == "" {
		value = nil
	}
	b.retainedOf(m.from.Tenant, m.Topic).set(m.Operation, value)
}

// ClearRetained begins an operator's deletion of the retained messages of the given topics.
func (b *Broker) ClearRetained(tenant string, topics []string) *Operation {
	op := b.start(nil)
	for _, topic := range topics {
		b.retainedOf(tenant, topic).set(op, nil)
	}
	return op
}

// LoseAllNodes records that all nodes crash. Retained QoS 0 messages may not be on disk yet.
func (b *Broker) LoseAllNodes() {
	for _, r := range b.retained {
		for i, w := range r.writes {
			isUnsynced := func(m *Message) bool { return m.Operation == w.Operation && m.QoS == 0 }
			if w.outcome == Accepted && (w.begin == w.end || slices.ContainsFunc(b.messages, isUnsynced)) {
				unknown := *w.Operation
				unknown.outcome = Unknown
				r.writes[i].Operation = &unknown
			}
		}
	}
}

// retainedValues returns the retained messages that a client may have been able to receive for a
// topic since the given time. nil stands for none.
func (b *Broker) retainedValues(to *client, topic string, since time.Duration) []*Message {
	values := b.retainedOf(to.tenant, topic).values(since, never)
	if slices.ContainsFunc(values, func(m *Message) bool { return m != nil && (b.mayBeDropped(m, to) || b.mayBeRevoked(m)) }) {
		values = append(values, nil)
	}
	return slices.DeleteFunc(values, func(m *Message) bool { return m != nil && m.isPurged(since) })
}

// isPurged reports whether a purge of its publisher has deleted the message before the given time.
func (m *Message) isPurged(before time.Duration) bool {
	return slices.ContainsFunc(m.from.client.purges, func(op *Operation) bool { return op.outcome == Accepted && m.end < op.begin && op.end < before })
}

// CheckRetained checks the payload that a node retains for a topic, or "" for none. The cluster
// must be idle. From then on, all nodes must agree with it.
func (b *Broker) CheckRetained(node, tenant, topic, payload string) {
	now := b.now()
	var allowed []string
	for _, m := range b.retainedValues(&client{tenant: tenant}, topic, now) {
		if m == nil {
			allowed = append(allowed, "")
			continue
		}
		allowed = append(allowed, m.Payload)
		if m.Payload == payload {
			b.retainedOf(tenant, topic).set(&Operation{begin: now, end: now, outcome: Accepted}, m)
		}
	}
	if !slices.Contains(allowed, payload) {
		b.violate(RuleRetained, "%s retains %q on %s instead of one of %q", node, payload, topic, allowed)
	} else if payload == "" && slices.Contains(b.retainedOf(tenant, topic).values(now, now), nil) && len(b.denial.writes) == 0 {
		b.retainedOf(tenant, topic).set(&Operation{begin: now, end: now, outcome: Accepted}, nil)
	}
}

// A replay is the sending of retained messages for a SUBSCRIBE.
type replay struct {
	Subscription
	*Operation
	isRequired bool
	finished   time.Duration
}

// planReplay applies Retain Handling ([MQTT-3.3.1-9] to [MQTT-3.3.1-11]) to a subscription that
// replaces one of the given ones.
func (b *Broker) planReplay(s *session, op *Operation, sub Subscription, replaced []Subscription) {
	group, _ := splitShared(sub.Filter)
	mayBeNew := slices.Contains(replaced, Subscription{})
	if group == "" && (sub.RetainHandling == 0 || sub.RetainHandling == 1 && mayBeNew) {
		s.replays = append(s.replays, &replay{sub, op, sub.RetainHandling == 0 || len(replaced) == 1, never})
	}
}

// findReplays returns the replays that can have caused a delivery.
func (b *Broker) findReplays(s *session, m *Message, d Delivery) (found []*replay) {
	for _, r := range s.replays {
		if !d.Retain || r.outcome == Rejected || !matches(r.Filter, m.Topic) || !s.hasID(d, r.Subscription) {
			continue
		}
		isActive := r.finished == never || d.Dup || b.hadFault(r.finished)
		if isActive && slices.Contains(b.retainedValues(s.client, m.Topic, r.begin), m) {
			found = append(found, r)
		}
	}
	return found
}

// checkReplays checks that each new subscription has received the retained message of each topic.
// If one was published meanwhile, the client receives it live or as a retained message.
func (b *Broker) checkReplays(s *session) {
	for _, r := range s.replays {
		if r.finished != never {
			continue
		}
		r.finished = b.now()
		writes := s.subscriptions[r.Filter].writes
		if !r.isRequired || r.outcome != Accepted || writes[len(writes)-1].Operation != r.Operation || r.conn != s.conn || b.hadFault(r.begin) {
			continue
		}
		for _, m := range b.messages {
			values := b.retainedValues(s.client, m.Topic, r.begin)
			isReceived := func(value *Message) bool {
				return slices.ContainsFunc(s.receiptsOf(value), func(got *receipt) bool { return got.at > r.begin })
			}
			mayBeOwn := r.NoLocal && slices.ContainsFunc(values, func(value *Message) bool { return value != nil && value.from.client == s.client })
			if m == values[0] && matches(r.Filter, m.Topic) && !slices.Contains(values, nil) && !mayBeOwn && !slices.ContainsFunc(values, isReceived) {
				b.violate(RuleRetained, "%s has not received the retained message %s for %s", s.name, m.Payload, r.Filter)
			}
		}
	}
}
