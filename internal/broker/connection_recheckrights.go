package broker

import (
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// RightsRechecker is an optional interface for an Access whose decisions about connected clients
// can change.
type RightsRechecker interface {
	// Review returns the current rights of an authenticated client, as Connect would. If it returns
	// an error, the client is disconnected. It is never called on an event loop.
	Review(p *ClientIdentity) (Rights, error)
}

// needsIdentity reports whether p holds data that later authorization checks depend on and that
// Connection.newIdentity cannot rebuild. The forwarded argument is true if another node proxies the
// client's connection. The client's certificates then cannot be rebuilt either, because a proxied
// connection does not carry them.
func needsIdentity(p *ClientIdentity, forwarded bool) bool {
	return p.User != "" || !p.Expires.IsZero() || p.Rules != nil || p.Superuser || p.ExternalRights != nil ||
		len(p.Groups) > 0 || len(p.Attributes) > 0 || forwarded && len(p.Certificates) > 0
}

// finalizeIdentity returns the identity to keep with the client, or nil if the identity can be
// rebuilt from the connection. finalizeIdentity also releases the state that only authentication
// needed.
func (c *Connection) finalizeIdentity(w *Worker, pending *pendingConnect) *ClientIdentity {
	m := c.rare
	if m == nil {
		return nil
	}
	p := m.peer
	if m.peer = nil; m.user == "" && m.exchange == nil && m.quota == nil && m.tracker == nil {
		c.rare = nil
	}
	if p != nil && needsIdentity(p, pending.forwarded) {
		return p
	}
	// Reuse the identity and the rare fields for the next login if no references to them remain.
	if c.rare == nil && pending.cachedLogin && pending.rights == nil && w.b.o.Quotas.Empty() {
		*p, *m = ClientIdentity{}, rareConnectionFields{peer: p}
		w.spare, w.spareAddress = m, pending.address
	}
	return nil
}

// ownedByOtherUser reports whether the client's session belongs to a different user than the one
// logged in on this connection. The connection then gets a new session, so that a user never
// receives another user's messages. The caller must hold the client's mutex.
func (c *Connection) ownedByOtherUser(client *Client) bool {
	return blocksTakeover(client.user(), c.loginUser())
}

// loginUser returns the authenticated username of a connection that is not attached yet.
func (c *Connection) loginUser() string {
	if c.rare == nil || c.rare.peer == nil {
		return ""
	}
	return c.rare.peer.User
}

// inUseByOtherUser reports whether a different user is connected with the client's identifier. Only
// the same user may take over a connection.
func (c *Connection) inUseByOtherUser(client *Client) bool {
	client.mu.Lock()
	defer client.mu.Unlock()
	return client.activeConn != nil && c.ownedByOtherUser(client)
}

var errClientIDInUse = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "another user is connected with this client identifier"}

// resetTimer sets the connection's timer to the earliest of the keep alive timeout, the expiry of
// the client's credentials and the next acknowledgement stall check. The "silence" argument is the
// time until the keep alive timeout in milliseconds, or 0 if there is none.
func (c *Connection) resetTimer(t *netpoll.Turn, silence int64) {
	silence = c.nextCheckDelay(silence)
	if who := c.client.readRare().identity; who != nil && !who.Expires.IsZero() {
		if left := max(1, c.b.clock.FromDate(who.Expires)-t.Now()); left < silence {
			silence = min(left, int64(24*time.Hour/time.Millisecond))
		}
	}
	c.conn.SetAlarm(milliseconds(silence))
}

// loginExpired reports whether the client's credentials have expired.
func (c *Connection) loginExpired(t *netpoll.Turn) bool {
	who := c.client.readRare().identity
	return who != nil && !who.Expires.IsZero() && c.b.clock.FromDate(who.Expires) <= t.Now()
}

// RecheckRights reauthorizes all connected clients after users or ACL rules have changed. Clients
// that Access no longer accepts are disconnected. The new rights of all other clients apply by the
// time RecheckRights returns. It must not be called on an event loop.
func (b *Broker) RecheckRights() {
	r, ok := b.o.Access.(RightsRechecker)
	if !ok {
		return
	}
	b.recheckCount.Add(1)
	b.clients.each(func(c *Client) { c.recheckRights(r) })
	b.awaitBulkTasks(b.stop)
}

func (c *Client) recheckRights(r RightsRechecker) {
	c.mu.Lock()
	l, who, had := c.activeConn, c.readRare().identity, c.readRare().rights
	_, waiting := c.sess.Outgoing()
	c.mu.Unlock()
	if l == nil {
		return
	}
	e := &rightsRecheck{l: l, c: c, who: who}
	if who == nil {
		who = l.newIdentity(c.id(), "")
	}
	if e.rights, e.err = r.Review(who); e.err != nil || e.rights != nil || had != nil || waiting > 0 {
		l.conn.Loop().PostBulk(e)
	}
}

// recheckIfStale reauthorizes a newly attached client if RecheckRights ran while the CONNECT was
// pending, because RecheckRights may then have missed the client. A reattached client is always
// reauthorized.
func (c *Connection) recheckIfStale(pending *pendingConnect) {
	if r, ok := c.b.o.Access.(RightsRechecker); ok && (pending.reattach != nil || pending.reviewCount != c.b.recheckCount.Load()) {
		go c.client.recheckRights(r) // returns after one call to Access
	}
}

// rightsRecheck is a task that carries the result of reauthorizing a connected client.
type rightsRecheck struct {
	l      *Connection
	c      *Client
	who    *ClientIdentity
	rights Rights
	err    error
}

// RunTask applies the new rights, or disconnects the client, on the connection's event loop.
func (r *rightsRecheck) RunTask(t *netpoll.Turn) {
	l := r.l
	if l.state != connLive || l.client != r.c || r.c.readRare().identity != r.who {
		return
	}
	w := l.b.worker(t)
	if r.err == nil {
		r.c.mu.Lock()
		w.deliverBroadcasts(r.c)
		left := w.applyRights(r.c, r.rights)
		if r.c.sess.SetWillAuthor(r.c.author(w.b, l)) && r.c.durable != nil {
			r.c.durable.storeHead()
			w.MarkDirty()
		}
		r.c.mu.Unlock()
		w.processLeftovers(r.c, disconnectLeftovers{moved: left})
		return
	}
	code, reason := codeAndReason(r.err)
	l.Log(slog.LevelInfo, "client disconnected: login is no longer valid", "detail", reason)
	l.end = session.Kicked
	l.closeWithReason(w, code, reason, "")
}

// closeExpiredLogin closes a connection whose credentials have expired.
func (c *Connection) closeExpiredLogin(w *Worker) {
	c.Log(slog.LevelInfo, "client disconnected: login is no longer valid", "detail", "the credentials have expired")
	c.end = session.Kicked
	c.closeWithReason(w, mqtt.MaximumConnectTime, "the credentials have expired", "")
}
