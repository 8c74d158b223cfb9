package broker

import (
	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/topic"
)

// This file keeps forbidden messages out of offline sessions, where they would displace allowed
// ones. See "Offline sessions" in docs/design/access.md.

// storeRights adds the client's rights to its session header. The caller must hold c.mu.
func (ac *AccessControl) storeRights(c *Client, head *session.Snapshot) {
	if rights, ok := c.readRare().rights.(interface{ Encode() string }); ok {
		head.Rights, head.AccessVersion = rights.Encode(), ac.versions.seen.Load()
	}
}

// noteChangedAnswers schedules a write of the session header if an external authorization source
// has changed its answers for the client. The header stores those answers. If it kept the old ones,
// the session would refuse newly allowed messages after a crash. The caller must hold c.mu.
func (c *Client) noteChangedAnswers(w *Worker) {
	sources, isEncoded := c.readRare().rights.(*access.SourceRights)
	if isEncoded && c.durable != nil && sources.HasChanged() {
		c.markHeader(w)
	}
}

// importRights adds the rights that are known for a session from another broker.
func (ac *AccessControl) importRights(n *session.Snapshot) {
	if restorer, ok := ac.b.o.Access.(RightsRestorer); ok {
		t, id := tenant.Split(n.ClientID)
		n.Rights = restorer.ImportedRights(&ClientIdentity{ClientID: id, User: n.User, Tenant: t})
	}
}

// restoreRights applies the stored rights of a client that is not registered yet.
func (ac *AccessControl) restoreRights(c *Client, n *session.Snapshot) {
	restorer, ok := ac.b.o.Access.(RightsRestorer)
	if !ok || n.Rights == "" {
		return
	}
	rights := restorer.RestoreRights(n.Rights)
	if rights == nil {
		return
	}
	c.ensureRare().rights = rights
	if ac.versions.applied.Load() >= n.AccessVersion { // otherwise a review follows
		ac.updateOfflineReach(c, func(string) {})
	}
}

// reviewOffline applies changed ACL rules to the subscriptions of a client, if it is offline.
func (ac *AccessControl) reviewOffline(c *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if x := c.readRare(); c.activeConn == nil && x.rights != nil && x.sources == nil {
		ac.updateOfflineReach(c, ac.b.router.Touch)
	}
}

// updateOfflineReach reauthorizes the ordinary subscriptions of an offline client that has rights,
// and calls onChange with each filter whose permission has changed. The caller must hold c.mu.
func (ac *AccessControl) updateOfflineReach(c *Client, onChange func(filter string)) {
	stored, isStored := c.readRare().rights.(*access.StoredRights)
	checksMessages := false
	for s := range c.sess.All() {
		filter := authorizedFilter(s)
		// A session from disk does not know whether its client has the tenant *.
		isUnknown := isStored && c.tenant() == "" && tenant.IsGlobal(filter)
		if isUnknown || leaseSourceOf(s) != nil || rewindOf(s) != nil {
			continue
		}
		had := s.Reach
		s.Reach, _ = ac.authorizeSubscription(c, s, filter)
		if s.Reach != had {
			onChange(filter)
		}
		checksMessages = checksMessages || s.Reach == session.ReachSome
	}
	if isStored && !checksMessages {
		stored.Compact()
	}
}

// authorizedFilter returns the filter of s without a prefix such as $share/<group>/.
func authorizedFilter(s *subscription) string {
	if from, shared := sharedSource(s); shared {
		return from.filter
	}
	return routingFilter(s.Filter)
}

// deniedFilters holds the filters of a session that has a denied subscription. It is empty for
// other sessions.
type deniedFilters struct{ denied, allowed [][]byte }

// findDeniedFilters must be called with c.mu held.
func (c *Client) findDeniedFilters() (f deniedFilters) {
	for s := range c.sess.All() {
		if s.Reach == session.ReachNone {
			f.denied = append(f.denied, []byte(authorizedFilter(s)))
		}
	}
	if f.denied == nil {
		return f
	}
	for s := range c.sess.All() {
		if s.Reach != session.ReachNone {
			f.allowed = append(f.allowed, []byte(authorizedFilter(s)))
		}
	}
	return f
}

// excludes reports whether a topic matches a denied subscription, and no other.
func (f *deniedFilters) excludes(name []byte) bool {
	return matchesAnyFilter(f.denied, name) && !matchesAnyFilter(f.allowed, name)
}

func matchesAnyFilter(filters [][]byte, name []byte) bool {
	for _, filter := range filters {
		if topic.Match(filter, name) {
			return true
		}
	}
	return false
}
