package broker

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// limitSettings serializes the changes of Broker.limits.
type limitSettings struct {
	mu sync.Mutex // is held while the sessions are updated, so no event loop may acquire it
	// pending holds the limits that take effect at feature.Keep, or is nil. It is written under mu.
	pending atomic.Pointer[Limits]
}

// LimitsInEffect returns the limits that l stands for at the cluster's feature level. Below
// feature.Keep, auto means the fixed limits of earlier versions, whose nodes would drop the excess.
func (b *Broker) LimitsInEffect(l *Limits) *Limits {
	if b.Allows(feature.Keep) {
		return l
	}
	base := *l
	s := &base.Session
	if s.IsExpiryAuto {
		s.MaxSessionExpiry = session.BaseExpiry
	}
	s.IsMaxQueuedAuto, s.IsMaxQueuedBytesAuto, s.IsExpiryAuto = false, false, false
	return &base
}

// applyLimits implements SetLimits. The caller must hold b.settings.mu.
func (b *Broker) applyLimits(l *Limits) {
	next := b.LimitsInEffect(l)
	old := b.limits.Swap(next)
	b.Retained.store.SetLimits(next.Retained)
	b.updateSessionLimits()
	if next.Session.LiftsBaseExpiry(&old.Session) {
		b.liftBaseExpiry()
	}
	if next == l {
		l = nil
	}
	b.settings.pending.Store(l)
}

// liftBaseExpiry calls session.Session.LiftBaseExpiry for every session, and stores the result.
func (b *Broker) liftBaseExpiry() {
	hasChanged := false
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.hasFlag(dead) && c.sess.LiftBaseExpiry() {
			c.markHeader(nil)
			hasChanged = true
		}
	})
	if hasChanged {
		b.flushState()
	}
}

// followFeatureLevel updates the limits if the feature level has risen. It must not be called on an
// event loop.
func (b *Broker) followFeatureLevel() {
	if b.settings.pending.Load() == nil || !b.Allows(feature.Keep) {
		return
	}
	b.settings.mu.Lock()
	defer b.settings.mu.Unlock()
	if l := b.settings.pending.Load(); l != nil {
		b.applyLimits(l)
	}
}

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
