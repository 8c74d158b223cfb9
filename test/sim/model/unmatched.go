package model

import "slices"

// This file has the rules of queues.md, "Consumer group filters", for the messages that every group
// excludes.

// isKeptFor reports whether a work queue must have kept a message until the group got its present
// filter, which matches it. That is so if no other group can have taken the message.
func (b *Broker) isKeptFor(g *consumerGroup, m *Message) bool {
	q := &b.queue
	selects := func(join write[Subscription]) bool { return join.value.selectsStored(m) }
	mayHaveTaken := func(other *consumerGroup) bool {
		return anyMayFollow(other.skips, m.begin) || other != g && other.reader == nil && slices.ContainsFunc(other.joins, selects)
	}
	if g.reader != nil || m.outcome != Accepted || m.QoS == 0 || m.Payload == "" || m.Expiry > 0 || !q.settings.must(m.begin, m.end, m.isStoredBy) ||
		q.settings.may(m.begin, never, func(s QueueSettings) bool { return s.MaxAge > 0 || s.Log }) || anyMayFollow(q.removals, m.begin) ||
		slices.ContainsFunc(q.groups, mayHaveTaken) {
		return false
	}
	last := g.joins[len(g.joins)-1]
	return last.outcome == Accepted && selects(last) && last.conn.session.isReceiving() && !b.hadFault(last.begin) &&
		last.conn.session.subscriptions[last.value.Filter].must(b.now(), never, func(sub Subscription) bool { return sub.selectsStored(m) })
}

// mayBeUnmatched reports whether a change of the group's filter may have left a message in the
// queue instead of dead-lettering it. It cannot if another group had received the message before.
func (b *Broker) mayBeUnmatched(g *consumerGroup, m *Message) bool {
	return b.mayExclude(g, m, never) && !slices.ContainsFunc(b.queue.groups, func(other *consumerGroup) bool {
		return other != g && other.reader == nil && slices.ContainsFunc(other.leases, func(l *Lease) bool {
			return l.message == m && !b.mayExclude(g, m, l.received) && !b.mayExclude(other, m, never) && !b.hadFault(m.begin) && !b.mayRepeat(m, 2)
		})
	})
}
