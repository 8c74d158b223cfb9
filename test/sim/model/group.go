package model

import (
	"slices"
	"strings"
	"time"
)

// The defaults and promises of docs/messaging/shared-subscriptions.md.
const (
	backlogExpiry = 5 * time.Minute
	// initialWindow is the window of a member without a Receive Maximum that has acknowledged
	// nothing.
	initialWindow = 20
	// maxGroupDeliveries is the lowest queues.defaults.max_deliveries of any sequence.
	maxGroupDeliveries = 5
	// maxOvertakingWindows is how many windows of other subscriptions may precede a message that
	// waits for the same session.
	maxOvertakingWindows = 8
)

// hasBacklog reports whether a group has certainly had a backlog ever since m was published,
// whether or not it has had members.
func (b *Broker) hasBacklog(filter string, m *Message) bool {
	return slices.ContainsFunc(b.sessions, func(s *session) bool {
		r := s.subscriptions[filter]
		return r != nil && (s.tenant == "" || len(s.deletions) == 0) && slices.ContainsFunc(r.writes, func(w write[Subscription]) bool {
			isDurable := w.conn != nil && w.conn.Expiry > 0
			return isDurable && w.value.QoS > 0 && w.value.selects(s, m) && w.outcome == Accepted && w.end < m.begin && b.now() < w.begin+backlogExpiry
		})
	})
}

// mayBeDeadLetter reports whether enough members have lost their connections for m to have moved to
// the group's dead-letter queue.
func (b *Broker) mayBeDeadLetter(filter string, m *Message) bool {
	failures := 0
	for _, c := range b.lost {
		if c.closed >= b.idleBefore(m.begin) && c.session.subscriptions[filter] != nil {
			failures++
		}
	}
	return failures >= maxGroupDeliveries
}

// group returns the filter of the shared subscription that has certainly caused a delivery, or "".
func (r *receipt) group() string {
	isOther := func(sub Subscription) bool { return sub.Filter != r.shared[0].Filter }
	if len(r.shared) == 0 || len(r.live)+len(r.replays) > 0 || slices.ContainsFunc(r.shared, isOther) {
		return ""
	}
	return r.shared[0].Filter
}

// checkSuback checks that a stored message does not precede the SUBACK of a new subscription.
func (b *Broker) checkSuback(s *session, filter string, m *Message) {
	if w := s.subscriptions[filter].writes; len(w) == 1 && w[0].conn == s.conn && !w[0].answered && !b.hadFault(w[0].begin) {
		b.violate(RuleFair, "%s receives %s before the SUBACK for %s", s.name, m.Payload, filter)
	}
}

// checkFairness checks a delivery from a backlog.
func (b *Broker) checkFairness(s *session, r *receipt) {
	if filter := r.group(); filter != "" && r.QoS > 0 && b.hasBacklog(filter, r.message) {
		b.checkSuback(s, filter, r.message)
		b.checkWindow(s, r)
		b.checkTurn(s, r)
	}
}

// checkWindow checks that a member that has never acknowledged a message holds at most
// initialWindow messages of its group for each SUBSCRIBE, so that other members can take the rest.
func (b *Broker) checkWindow(s *session, r *receipt) {
	c, held := s.conn, 1
	if c.Window > 0 || !c.withholds || c.hasAcknowledged || b.hadFault(c.begin) {
		return
	}
	for _, other := range s.received {
		if other.conn == c && other.QoS > 0 && !other.Dup && other.group() == r.group() && b.hasBacklog(r.group(), other.message) {
			held++
		}
	}
	if subscribes := len(s.subscriptions[r.group()].writes); held > initialWindow*subscribes {
		b.violate(RuleFair, "%s holds %d messages of %s, and has acknowledged none", s.name, held, r.group())
	}
}

// checkTurn checks that a group's message, which has waited since the cluster was last idle, was
// not overtaken by too many messages of the session's other subscriptions.
func (b *Broker) checkTurn(s *session, r *receipt) {
	m, since, overtaking := r.message, b.idleBefore(b.now()), 0
	isSteady := !b.hadFault(m.begin) && b.commandAt < m.begin && b.closedAt < m.begin && s.conn.accepted < m.begin
	if !isSteady || s.conn.Window == 0 || b.HashesGroups || m.answeredAt > since || !m.answered || !s.isSubscribed(r.group(), m) {
		return
	}
	// Skip the check if another connected member may have held the message meanwhile.
	for _, other := range b.sessions {
		if other != s && other.subscriptions[r.group()] != nil && other.subscriptions[r.group()].may(m.begin, never, Subscription.exists) && other.conn.isOpen() {
			return
		}
	}
	for _, other := range slices.Backward(s.received) {
		if other.at < since || slices.ContainsFunc(other.shared, func(sub Subscription) bool { return sub.Filter == r.group() }) {
			break
		} else if other.QoS > 0 {
			overtaking++
		}
	}
	if overtaking > maxOvertakingWindows*s.conn.Window {
		b.violate(RuleFair, "%s of %s has waited for %d other messages to %s", m.Payload, strings.TrimPrefix(r.group(), "$share/"), overtaking, s.name)
	}
}
