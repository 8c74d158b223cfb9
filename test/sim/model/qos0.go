package model

import "slices"

// This file has the rules of queues.md, "Consumers with QoS 0".

func (g *consumerGroup) hasHadQoS0Member() bool {
	return slices.ContainsFunc(g.joins, func(join write[Subscription]) bool { return join.value.QoS == 0 })
}

// checkQoS0Consumer checks that a QoS 0 consumer of a work queue receives no message that was
// stored before it subscribed or connected.
func (b *Broker) checkQoS0Consumer(c *Connection, g *consumerGroup, filter string, m *Message) {
	q, r := &b.queue, c.session.subscriptions[filter]
	isQoS0 := r.must(c.begin, never, func(sub Subscription) bool { return sub.QoS == 0 })
	isWorkQueue := g.reader == nil && q.settings.must(m.begin, never, func(s QueueSettings) bool { return !s.Log })
	wasStoredBefore := m.outcome == Accepted && m.QoS > 0 && m.end < max(c.begin, r.writes[0].begin)-clockSlack
	if isQoS0 && isWorkQueue && wasStoredBefore && !b.mayRepeat(m, 2) && !anyMayFollow(q.redrives, m.begin) {
		b.violate(RuleUnexpected, "%s receives %s at QoS 0, which was stored before it joined", c.Client, m.Payload)
	}
}

// mayBeWithheld reports whether a message may be too old for all connected members of a group.
func (b *Broker) mayBeWithheld(g *consumerGroup, m *Message) bool {
	q := &b.queue
	if g.reader != nil || !g.hasHadQoS0Member() || q.settings.must(m.begin, never, func(s QueueSettings) bool { return s.Log }) {
		return false
	}
	return !b.hasConsumer(func(s *session, filter string) bool {
		r := s.subscriptions[filter]
		wasPresent := s.conn.accepted < m.begin-clockSlack && r.writes[len(r.writes)-1].end < m.begin-clockSlack && !b.hadFault(m.begin)
		return q.groupOf(s, filter) == g && (wasPresent || r.must(b.now(), never, func(sub Subscription) bool { return sub.QoS > 0 }))
	})
}
