package broker

import (
	"cmp"
	"net/netip"

	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// banList holds the bans in effect and their purges. It is immutable.
type banList struct {
	index  *ban.Index
	purges *purgeList // nil if there are none
}

// check is like ban.Index.Check, but the node's own clients are never banned. l may be nil.
func (l *banList) check(b *Broker, now int64, id, user string, address netip.Addr) error {
	if l == nil || b.isOwnClient(id) {
		return nil
	}
	return l.index.Check(now, id, user, address)
}

// IsUserBanned reports whether a ban of the user is in force. It is safe for concurrent use.
func (ac *AccessControl) IsUserBanned(user string) bool {
	return ac.CheckBans("", user, netip.Addr{}) != nil
}

// CheckBans returns the error with which a ban would refuse a client, or nil.
func (ac *AccessControl) CheckBans(id, user string, from netip.Addr) error {
	if l := ac.bans.Load(); l != nil {
		return l.index.Check(ac.b.clock.Now(), id, user, from)
	}
	return nil
}

// isDeleting reports whether a tenant is being deleted.
func (ac *AccessControl) isDeleting(t tenant.ID) bool {
	l := ac.bans.Load()
	return l != nil && l.index.IsDeleting(t)
}

// SetBans replaces all bans. It disconnects the clients that match new bans, and carries out new
// purges on this node. It must not be called from an event loop, and calls must not overlap.
func (ac *AccessControl) SetBans(all []ban.Ban) {
	if len(all) == 0 {
		ac.bans.Store(nil)
		return
	}
	l := &banList{ban.NewIndex(all), newPurgeList(all)}
	old := cmp.Or(ac.bans.Swap(l), new(banList))
	purges := l.purges != nil && (old.purges == nil || l.purges.latest != old.purges.latest)
	ofClientIDs, ofOthers := l.index.Compare(old.index)
	if purges || ofOthers {
		ac.RecheckRights()
	} else if ofClientIDs {
		ac.recheck(func(visit func(*Client)) {
			for id := range l.index.ClientIDs() {
				if c := ac.b.clients.find(id); c != nil {
					visit(c)
				}
			}
		}, l.index.HasClientID)
	}
	if tenants := l.index.NewTenants(old.index); len(tenants) > 0 {
		ac.recheckTenants(tenants)
	}
	if purges {
		ac.purgeRetained()
		ac.purgeSessions()
		ac.awaitPurge()
	}
}

// recheckTenants is like RecheckRights for the clients of some tenants.
func (ac *AccessControl) recheckTenants(tenants map[tenant.ID]bool) {
	includes := func(clientID string) bool {
		t, _ := tenant.Split(clientID)
		return tenants[t]
	}
	ac.recheck(func(visit func(*Client)) {
		ac.b.clients.each(func(c *Client) {
			if tenants[c.tenant()] {
				visit(c)
			}
		})
	}, includes)
}

// SetFlappingLimit replaces the limit, and ends the refusals by user and address. It is safe for
// concurrent use.
func (ac *AccessControl) SetFlappingLimit(l ban.FlappingLimit) { ac.flapping.SetLimit(l) }

// countConnect counts a connection that was just attached toward the flapping limit.
func (ac *AccessControl) countConnect(now int64, c *Connection) {
	if !ac.flapping.IsEnabled() || ac.b.isOwnClient(c.client.id()) {
		return
	}
	c.client.mu.Lock()
	user := c.client.user()
	c.client.mu.Unlock()
	ac.flapping.CountConnect(now, c.client.id(), user, c.conn.RemoteAddr())
}
