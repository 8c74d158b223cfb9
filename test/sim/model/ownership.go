package model

import (
	"slices"
	"time"
)

// HoldsMessages reports whether the client is offline, and its session certainly holds an
// undelivered message for another minute. The broker must then keep the session from other users;
// see persistent-sessions.md.
func (b *Broker) HoldsMessages(tenant, name string) bool {
	i := slices.IndexFunc(b.clients, func(c *client) bool { return c.tenant == tenant && c.name == name })
	if i < 0 || len(b.clients[i].sessions) != 1 {
		return false
	}
	s := b.clients[i].sessions[0]
	outlasts := func(expiry time.Duration) bool { return s.conn.closed+expiry > b.now()+time.Minute }
	if s.conn.isOpen() || s.connectAt != s.conn.begin || !s.lasts() || !s.expiry.must(s.conn.closed, never, outlasts) {
		return false
	}
	return slices.ContainsFunc(b.messages, func(m *Message) bool {
		isStored := m.outcome == Accepted && m.end != never && m.QoS > 0 && m.Expiry == 0 && m.begin > s.conn.closed
		return isStored && !b.mayBeDropped(m, s.client) && slices.ContainsFunc(s.filters, func(filter string) bool {
			group, _ := splitShared(filter)
			return group == "" && s.subscriptions[filter].must(m.begin, m.end, func(sub Subscription) bool { return sub.QoS > 0 && sub.selects(s, m) })
		})
	})
}

// AcceptRival records that the broker has accepted another user with a client ID for which
// HoldsMessages is true. Only a clean session can be accepted, without the owner of the stored one,
// which must survive that.
func (b *Broker) AcceptRival(p Connect) {
	if !p.CleanStart || p.Expiry > 0 || !b.hadFault(b.idleBefore(b.now())) {
		b.violate(RuleSession, "another user is accepted as %s, whose session holds undelivered messages", p.Client)
	}
}
