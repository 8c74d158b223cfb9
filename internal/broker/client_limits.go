package broker

import "github.com/millrace-mq/millrace/internal/protocol/session"

// updateSessionLimits gives every session the current limits and quota. A connected client keeps
// the limits that its CONNACK has announced. It must not be called on an event loop.
func (b *Broker) updateSessionLimits() {
	isAnyConnected := false
	b.clients.each(func(c *Client) {
		if connection := c.connection(); connection != nil {
			isAnyConnected = true
			connection.conn.Loop().PostBulk((*quotaChangeTask)(connection))
		}
	})
	if isAnyConnected {
		b.awaitBulkTasks(b.stop)
	}
	var merged mergedLimits
	// This pass also covers the clients that have disconnected since the first pass.
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		limits := b.Access.limitsOf(c.identity(), c.id())
		c.sess.ExtendExpiry(limits)
		switch {
		case c.activeConn != nil:
		// The connection may still be open, so the limits from its CONNACK must stay.
		case c.durable.mayReattach():
			merged.apply(&c.sess, limits)
		default:
			c.sess.SetLimits(limits)
		}
	})
}

// mergedLimits caches the last result of session.Limits.WithAnnounced, which most sessions share.
type mergedLimits struct{ from, to, result *session.Limits }

// apply gives a session new limits, except for those that its connection has negotiated.
func (m *mergedLimits) apply(s *session.Session, limits *session.Limits) {
	if m.from != s.Limits() || m.to != limits {
		*m = mergedLimits{s.Limits(), limits, limits.WithAnnounced(s.Limits())}
	}
	s.SetLimits(m.result)
}

// CountExcess returns the number of queued messages beyond the given limits, over all sessions.
// Later messages would displace them. limitsOf returns the limits for a client.
func (b *Broker) CountExcess(limitsOf func(*ClientIdentity) *session.Limits) (messages int) {
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		who := c.identity()
		if who == nil {
			who = &ClientIdentity{ClientID: c.id()}
		}
		messages += c.sess.CountExcess(limitsOf(who))
	})
	return messages
}
