package broker

import (
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// RightsRechecker is an Access whose decisions about connected clients can change.
type RightsRechecker interface {
	// Review gives the rights of a client that was let in, as Connect would now; the error is why
	// it is to go. It is not called on a loop.
	Review(p *ClientIdentity) (Rights, error)
}

// identity is whom the client has logged in as; nil if that is nobody who could cease to be. What
// was needed only to find out is let go.
func (c *Connection) identity(w *Worker, pending *pendingConnect) *ClientIdentity {
	m := c.rare
	if m == nil {
		return nil
	}
	p := m.peer
	if m.peer = nil; m.user == "" && m.exchange == nil && m.share == nil {
		c.rare = nil
	}
	if p != nil && (p.User != "" || !p.Expires.IsZero()) {
		return p
	}
	// nobody else has them
	if c.rare == nil && pending.recalled && pending.rights == nil && w.b.o.Quotas.Empty() {
		*p, *m = ClientIdentity{}, rareConnectionFields{peer: p}
		w.spare, w.spareAddress = m, pending.address
	}
	return nil
}

// others tells whether the session of a client is another user's than the one on the link, who gets
// a new one then: nobody is handed what was kept for somebody else. The caller holds c.mu.
func (c *Connection) others(client *Client) bool {
	return keepsOut(client.user(), c.claimant())
}

// claimant is whom a connection that is not attached yet has logged in as.
func (c *Connection) claimant() string {
	if c.rare == nil || c.rare.peer == nil {
		return ""
	}
	return c.rare.peer.User
}

// contested tells whether another user is connected as a client. Nobody ends that connection but
// the user itself.
func (c *Connection) contested(client *Client) bool {
	client.mu.Lock()
	defer client.mu.Unlock()
	return client.link != nil && c.others(client)
}

var errContested = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "another user is connected with this client identifier"}

// watch has the link looked at again when its client will have been silent for too long, in so many
// milliseconds (0: never), when its login ends, or when it may have acknowledged nothing for long.
func (c *Connection) watch(t *netpoll.Turn, silence int64) {
	silence = c.nextLook(silence)
	if who := c.client.has().who; who != nil && !who.Expires.IsZero() {
		if left := max(1, c.b.clock.FromDate(who.Expires)-t.Now()); left < silence {
			silence = min(left, int64(24*time.Hour/time.Millisecond))
		}
	}
	c.conn.SetAlarm(milliseconds(silence))
}

// loginExpired tells whether the login of the client has ended.
func (c *Connection) loginExpired(t *netpoll.Turn) bool {
	who := c.client.has().who
	return who != nil && !who.Expires.IsZero() && c.b.clock.FromDate(who.Expires) <= t.Now()
}

// Review asks Access anew about all clients that are connected: after users or rules changed. Whom
// it does not know any more loses the connection, and the others have at once what they may have.
// Not to be called by a loop.
func (b *Broker) Review() {
	r, ok := b.o.Access.(RightsRechecker)
	if !ok {
		return
	}
	b.reviews.Add(1)
	b.clients.each(func(c *Client) { c.review(r) })
}

func (c *Client) review(r RightsRechecker) {
	c.mu.Lock()
	l, who, had := c.link, c.has().who, c.has().granted
	_, waiting := c.sess.Outgoing()
	c.mu.Unlock()
	if l == nil {
		return
	}
	e := &rightsRecheck{l: l, c: c, who: who}
	if who == nil {
		who = l.describe(c.id(), "")
	}
	if e.rights, e.err = r.Review(who); e.err != nil || e.rights != nil || had != nil || waiting > 0 {
		l.conn.Loop().Post(e)
	}
}

// reviewLate asks about a client whose CONNECT was answered before the last Review, and which that
// did not find.
func (c *Connection) reviewLate(asked uint32) {
	if r, ok := c.b.o.Access.(RightsRechecker); ok && asked != c.b.reviews.Load() {
		go c.client.review(r) // ends by itself
	}
}

// rightsRecheck is the result of checking the rights of a connected client again.
type rightsRecheck struct {
	l      *Connection
	c      *Client
	who    *ClientIdentity
	rights Rights
	err    error
}

// Mail is called by the loop of the link.
func (e *rightsRecheck) Mail(t *netpoll.Turn) {
	l := e.l
	if l.state != linkLive || l.client != e.c || e.c.has().who != e.who {
		return
	}
	w := l.b.worker(t)
	if e.err == nil {
		e.c.mu.Lock()
		left := w.grant(e.c, e.rights)
		if e.c.sess.SignWill(e.c.author(w.b, l)) && e.c.durable != nil {
			e.c.durable.storeHead()
			w.MarkDirty()
		}
		e.c.mu.Unlock()
		w.giveAwayLeftovers(e.c, disconnectLeftovers{moved: left})
		return
	}
	code, reason := consequence(e.err)
	l.Log(slog.LevelInfo, "login ended", "detail", reason)
	l.end = session.Kicked
	l.quit(w, code, reason, "")
}

// expire ends a link whose login was good until now.
func (c *Connection) expire(w *Worker) {
	c.Log(slog.LevelInfo, "login ended", "detail", "it was good until now")
	c.end = session.Kicked
	c.quit(w, mqtt.MaximumConnectTime, "the login was good until now", "")
}
