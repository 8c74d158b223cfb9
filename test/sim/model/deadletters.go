package model

import (
	"slices"
	"strings"
)

// receiveDeadLetter checks a delivery from the dead-letter queue; see queues.md, "Dead-letter queue
// (DLQ)".
func (b *Broker) receiveDeadLetter(c *Connection, m *Message, at position, d Delivery) *Lease {
	if d.QoS == 0 {
		b.violate(RuleLost, "%s receives the dead letter %s at QoS 0, so it leaves without an acknowledgement", c.Client, m.Payload)
	}
	l := &Lease{position: at, message: m, conn: c, received: b.now()}
	b.queue.letterLeases = append(b.queue.letterLeases, l)
	return l
}

// checkRejectedDeadLetters checks that a dead letter that a reader has rejected is delivered again
// to a reader that has connected since.
func (b *Broker) checkRejectedDeadLetters() {
	q := &b.queue
	for i, l := range q.letterLeases {
		isSettledOrRepeated := slices.ContainsFunc(q.letterLeases[:i], func(old *Lease) bool { return old.message == l.message && old.result == Acknowledged }) ||
			slices.ContainsFunc(q.letterLeases[i+1:], func(next *Lease) bool { return next.message == l.message })
		if l.result != Poisoned || isSettledOrRepeated || anyMayFollow(slices.Concat(q.redrives, q.deletions), b.idleBefore(l.received)) {
			continue
		}
		if b.hasConsumer(func(s *session, filter string) bool {
			return strings.HasPrefix(filter, DeadLetters) && s.conn.begin > l.settled
		}) {
			b.violate(RuleLost, "the dead letter %s has left because %s rejected it", l.message.Payload, l.conn.Client)
		}
	}
}

// checkIsolation checks that a client receives nothing else while it holds the last attempt of a
// suspect; see queues.md, "Retrying suspects one at a time". count is the delivery-count of l.
func (b *Broker) checkIsolation(l *Lease, count int) {
	q, g, s := &b.queue, l.group, l.conn.session
	// Without a nack, all earlier attempts have ended with a lost connection or an expired lease.
	wasNacked := slices.ContainsFunc(g.leases, func(old *Lease) bool { return old.message == l.message && old.result != Withheld })
	l.isAlone = g.reader == nil && count > 1 && !wasNacked && q.settings.must(l.message.begin, never, func(s QueueSettings) bool { return count == s.MaxDeliveries })
	for _, old := range g.leases {
		if old.conn != l.conn || old.result != Withheld || !old.isAlone && !l.isAlone {
			continue
		}
		since := min(old.message.begin, l.message.begin)
		isInFlight := q.settings.must(since, never, func(s QueueSettings) bool { return l.received-old.received < s.Lease/2 })
		mayHaveLeft := slices.ContainsFunc(s.filters, func(filter string) bool {
			return q.groupOf(s, filter) == g && slices.ContainsFunc(s.subscriptions[filter].writes, func(w write[Subscription]) bool {
				return !w.value.exists() && w.end > old.received
			})
		})
		if isInFlight && !mayHaveLeft && !b.hadFault(since) && !anyMayFollow(slices.Concat(q.removals, g.skips, g.rewinds), since) {
			b.violate(RuleRetries, "%s holds %s and %s during the last attempt of one of them", l.conn.Client, old.message.Payload, l.message.Payload)
		}
	}
}
