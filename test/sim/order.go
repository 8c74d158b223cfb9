package sim

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// firstCopies holds the distinct messages that one receiver has received, by publisher and sorted
// by message number. It is used to check the order of first deliveries.
type firstCopies map[*PlannedClient][]*publishedMessage

// add records the first delivery of m and checks its order. The order is violated if a message that
// was published after m has already been delivered, and mustPrecede reports that m had to arrive
// first. add returns that later message, or nil if there is no violation.
func (f firstCopies) add(m *publishedMessage, mustPrecede func(m, later *publishedMessage) bool) *publishedMessage {
	list := f[m.by]
	at, _ := slices.BinarySearchFunc(list, m.number, func(one *publishedMessage, n int) int { return one.number - n })
	list = slices.Insert(list, at, m)
	f[m.by] = list
	for _, later := range list[at+1:] {
		if mustPrecede(m, later) {
			return later
		}
	}
	return nil
}

// alwaysSentBefore reports whether m was sent ahead of the given later message on every connection
// that carried the later message.
func (m *publishedMessage) alwaysSentBefore(later *publishedMessage) bool {
	return later.lastAttempt().connection <= m.lastAttempt().connection
}

// wasOpenAt reports whether m had no outcome yet at the given time.
func (m *publishedMessage) wasOpenAt(at time.Time) bool { return m.ended.IsZero() || m.ended.After(at) }

// mustPrecede reports whether m must be delivered before a later message from the same publisher.
// That is true unless the publisher gave up on m when it lost a connection.
func (m *publishedMessage) mustPrecede(later *publishedMessage) bool {
	return m.acked || m.alwaysSentBefore(later)
}

// checkOrder checks that a session received each publisher's messages in order, ignoring
// redeliveries. The argument is the single connection of a clean session, or all connections of a
// persistent session. The caller holds mu.
func (w *World) checkOrder(session []*subscriberConnection) {
	p := session[0].client
	var owedFrom time.Time
	had, order := map[*publishedMessage]bool{}, firstCopies{}
	mustPrecede := func(m, later *publishedMessage) bool {
		switch {
		case m.wasResent() && (owedFrom.IsZero() || m.sent.Before(owedFrom)):
			return false // the first attempt of m may have preceded the subscription
		case m.by.Persistent && m.sent.Before(owedFrom) && m.wasOpenAt(later.sent) && w.hasFault(m.sent, cmp.Or(m.ended, time.Now()), (*Fault).disrupts):
			return false // likewise, if the publisher's node resent m because its session moved
		case !p.Persistent && !m.alwaysSentBefore(later) && w.hasFault(m.sent.Add(-answerTime), later.lastAttempt().sent, (*Fault).disrupts):
			return false // the publisher's previous node may have buffered m during an outage
		}
		return m.mustPrecede(later)
	}
	for _, v := range session {
		if owedFrom.IsZero() && !v.since.IsZero() {
			owedFrom = w.findPropagation(v.since)
		}
		for _, m := range v.received {
			if had[m] {
				continue
			}
			had[m] = true
			if later := order.add(m, mustPrecede); later != nil {
				w.report.addViolation(ruleOrder, p.Name+" "+m.by.Name, fmt.Sprintf("%s, connected to %s, receives %s out of order, after %s", p.Name, nameOf(v.node), w.describeAttempts(m), w.describeAttempts(later)))
				return
			}
		}
	}
}

// describeAttempts formats a message and its send times for the report.
func (w *World) describeAttempts(m *publishedMessage) string {
	if !m.wasResent() {
		return fmt.Sprintf("%q (sent at %s)", m.text, w.report.formatTime(m.sent))
	}
	return fmt.Sprintf("%q (sent %d times from %s to %s)", m.text, len(m.attempts), w.report.formatTime(m.sent), w.report.formatTime(m.lastAttempt().sent))
}

// hashesGroups reports whether shared subscriptions use a hash strategy.
func (p *Plan) hashesGroups() bool {
	return slices.ContainsFunc(p.Settings, func(s string) bool { return strings.HasPrefix(s, "mqtt.shared_strategy=hash") })
}

// checkMemberOrder calls checkOrder for each member, given all connections of its group. It omits
// the messages that reached several members, because all but one of them got a redelivery. The
// caller holds mu.
func (w *World) checkMemberOrder(group []*subscriberConnection) {
	receiver, isRedelivered := map[*publishedMessage]*PlannedClient{}, map[*publishedMessage]bool{}
	for _, v := range group {
		for _, m := range v.received {
			receiver[m] = cmp.Or(receiver[m], v.client)
			isRedelivered[m] = isRedelivered[m] || receiver[m] != v.client
		}
	}
	for i := range w.plan.Clients {
		var session []*subscriberConnection
		for _, v := range group {
			if v.client == &w.plan.Clients[i] {
				own := *v
				own.received = slices.DeleteFunc(slices.Clone(v.received), func(m *publishedMessage) bool { return isRedelivered[m] })
				session = append(session, &own)
			}
		}
		if session != nil {
			w.checkOrder(session)
		}
	}
}
