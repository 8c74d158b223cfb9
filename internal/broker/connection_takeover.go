package broker

import (
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client identifier has one connection on all nodes. Before a CONNECT is answered the other nodes
// end what they have of that client, so that its will comes before whatever it says now, or have it
// refused, as one of another user stays. Nodes that had no link tell each other afterwards, and the
// later connection wins likewise.

// user is whom the client logged in as; "": nobody in particular. The caller holds c.mu.
func (c *Client) user() string {
	if who := c.has().who; who != nil {
		return who.User
	}
	return ""
}

// keepsOut tells whether what one user has with a client identifier keeps out another one. It is
// the one rule for that: a connection stays, and a session is handed to nobody else, on this node
// and for others.
func keepsOut(owner, user string) bool { return owner != "" && owner != user }

// asksOthers has a CONNECT wait for the other nodes; false: they have been asked, or there are
// none.
func (c *Connection) asksOthers(w *Worker, pending *pendingConnect) bool {
	if w.peers == nil || pending.claimed || pending.assigned != "" {
		return false
	}
	m := &clientIDClaimAnswer{l: c}
	if !w.peers.Claim(pending.id(), c.claimant(), m.answered) {
		return false
	}
	m.connect = c.suspend(pending) // the mail comes after this turn's handler
	m.connect.claimed = true
	return true
}

// clientIDClaimAnswer is mail with the other nodes' answer to the claim of a client identifier.
type clientIDClaimAnswer struct {
	l         *Connection
	connect   *pendingConnect
	contested bool
}

func (m *clientIDClaimAnswer) answered(contested bool) {
	m.contested = contested
	m.l.Post(m)
}

func (m *clientIDClaimAnswer) Mail(t *netpoll.Turn) {
	l := m.l
	if !l.awaits(m.connect) {
		return
	}
	w := l.b.worker(t)
	if !m.contested {
		l.resumeWith(w, m.connect)
		return
	}
	l.rare.connect, l.state = nil, linkNew
	l.refuse(w, errContested, m.connect.packet)
}

// Yield ends the connection of a client who wants to connect to another node, and calls then when
// its will is published; contested: it is another user's, and stays.
func (b *Broker) Yield(clientID, user string, then func(contested bool)) {
	c := b.clients.find(clientID)
	if c == nil {
		then(false)
		return
	}
	c.mu.Lock()
	l, owner := c.link, c.user()
	c.mu.Unlock()
	if l == nil || keepsOut(owner, user) {
		then(l != nil)
		return
	}
	l.do(func(t *netpoll.Turn) { l.takenOverElsewhere(b.worker(t), c, false, func() { then(false) }) })
}

// TakeOver ends a client's connection to this node if one to another node has a higher number
// ([MQTT-3.1.4-3]). lives says that nobody is to hear that the client were gone. Where another user
// has the higher number it gives false: that connection is to end.
func (b *Broker) TakeOver(clientID, user string, number uint64, lives bool) bool {
	if lives {
		b.forgetHeldWill(clientID, user, number)
	}
	c := b.clients.find(clientID)
	if c == nil {
		return true
	}
	c.mu.Lock()
	l, owner := c.link, c.user()
	older := l != nil && c.since < number
	c.mu.Unlock()
	if !older {
		return true
	}
	if lives && keepsOut(owner, user) {
		return false
	}
	l.do(func(t *netpoll.Turn) { l.takenOverElsewhere(b.worker(t), c, lives, nil) })
	return true
}

// takenOverElsewhere ends the connection of a client that has one to another node now. With lives
// its will is not published. then, unless nil, is called when that one may go on.
func (c *Connection) takenOverElsewhere(w *Worker, client *Client, lives bool, then func()) {
	wait := time.Duration(0)
	if c.client == client { // else it has gone meanwhile
		if lives {
			client.dropWill()
		}
		wait = c.takenOver(w, "a connection to another node")
	}
	switch {
	case then == nil:
	case wait > 0:
		time.AfterFunc(wait, then)
	default:
		then()
	}
}

func (c *Client) dropWill() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sess.DropWill()
}

// Evict ends the connection with a number: another user's had been there before, at a node that
// could not be asked.
func (b *Broker) Evict(clientID string, number uint64) {
	c := b.clients.find(clientID)
	if c == nil {
		return
	}
	c.mu.Lock()
	l, same := c.link, c.since == number
	c.mu.Unlock()
	if l != nil && same {
		l.do(l.endContested)
	}
}

// endContested ends a connection whose client identifier is contested.
func (c *Connection) endContested(t *netpoll.Turn) {
	if c.state != linkLive {
		return
	}
	c.Log(slog.LevelInfo, "connection ended", "detail", errContested.Reason)
	c.end = session.Kicked
	// DISCONNECT has no code of its own for that
	c.quit(c.b.worker(t), mqtt.NotAuthorized, errContested.Reason, "")
}

// partTime bounds how long Part waits for the loops.
const partTime = 5 * time.Second

// Part ends the connections of all clients whose session is not durable, as the other nodes took
// this one for dead, and returns when that is done. They have published the wills of those whose
// number is last at most.
func (b *Broker) Part(last uint64) {
	b.dropHeldWills(func(h *heldWill) bool { return h.number <= last })
	var all sync.WaitGroup
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		l := c.link
		ends := l != nil && c.durable == nil
		c.mu.Unlock()
		if ends {
			all.Add(1)
			l.do(func(t *netpoll.Turn) {
				defer all.Done()
				l.dropAsDead(t, c, last)
			})
		}
	})
	done := make(chan struct{})
	go func() { // ends with the loops at the latest
		all.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-b.stop:
	case <-time.After(partTime):
	}
}

// dropAsDead ends the connection of a client that other nodes took for lost: they have published
// the wills of connections up to the number last.
func (c *Connection) dropAsDead(t *netpoll.Turn, client *Client, last uint64) {
	if c.client != client {
		return
	}
	client.mu.Lock()
	if client.since <= last {
		client.sess.DropWill()
	}
	client.mu.Unlock()
	(*disconnectAfterOwnerChange)(c).Mail(t)
}
