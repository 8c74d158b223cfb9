package broker

import (
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client identifier has at most one connection in the cluster. Before a CONNECT is answered, the
// peers close any connection with that identifier, so that the old will message is published before
// the client's new messages. If the existing connection belongs to another user, it stays open and
// the CONNECT is refused.
//
// During a network partition, two nodes may each accept a connection with the same identifier. They
// compare their connections once they can reach each other again. The newer connection then
// replaces the older one, unless the older one belongs to another user.

// user returns the client's authenticated username, or "" if it is anonymous. The caller must hold
// c.mu.
func (c *Client) user() string {
	if x := c.readRare(); x.packed != "" {
		return x.packed.User()
	} else if x.full != nil {
		return x.full.User
	}
	return ""
}

// BlocksTakeover reports whether newUser is barred from taking over a connection or session that
// belongs to currentUser. If so, the connection is not closed and the session is not resumed. All
// takeovers, local or between nodes, use this rule.
func BlocksTakeover(currentUser, newUser string) bool {
	return currentUser != "" && currentUser != newUser
}

// ReleaseClientID is called when a client is connecting to another node with the given client ID
// and username. It closes this node's connection with the same client ID. It calls the done
// callback once that connection's will is published and queued. If the local connection belongs
// to a different user, the connection stays open and the callback receives true.
func (b *Broker) ReleaseClientID(clientID, user string, done func(contested bool)) {
	b.sockets.release(clientID, user, func() { b.releaseConnection(clientID, user, done) })
}

func (b *Broker) releaseConnection(clientID, user string, done func(contested bool)) {
	release := func() {
		waits := b.Wills.inFlight.await(session.SenderOf(clientID), func() { done(false) })
		if !waits {
			done(false)
		}
	}
	c := b.clients.find(clientID)
	if c == nil {
		release()
		return
	}
	c.mu.Lock()
	connection, owner := c.activeConn, c.user()
	c.mu.Unlock()
	if connection == nil { // its event loop may be about to publish the will
		b.loops[c.loopIndex()].Do(func(*netpoll.Turn) { release() })
		return
	}
	if BlocksTakeover(owner, user) {
		done(true)
		return
	}
	connection.do(func(t *netpoll.Turn) {
		connection.closeForRemoteTakeover(b.worker(t), c, release)
	})
}

// TakeOver is called when a client has connected to another node. The argument number is the
// connection number of the new connection. If the client has an older connection to this node,
// TakeOver closes that connection without publishing the will ([MQTT-3.1.4-3]). If the older
// connection belongs to another user, that connection stays open and TakeOver returns its number,
// which must be passed to Evict on the other node. Otherwise it returns 0.
func (b *Broker) TakeOver(clientID, user string, number uint64) (holder uint64) {
	b.Wills.forgetHeldWill(clientID, user, number)
	b.sockets.findReplaced(clientID, user).noteReplacement(number)
	c := b.clients.find(clientID)
	if c == nil {
		return 0
	}
	c.mu.Lock()
	connection, owner, holder := c.activeConn, c.user(), c.connNumber
	older := connection != nil && holder < number
	if older && !BlocksTakeover(owner, user) {
		// Reject further publishes now, and not only when the connection has closed. They could
		// otherwise be routed after the messages of the new connection.
		c.setFlag(takenOver, true)
		c.sess.DropWill()
	}
	c.mu.Unlock()
	if !older {
		return 0
	}
	if BlocksTakeover(owner, user) {
		return holder
	}
	connection.do(func(t *netpoll.Turn) { connection.closeForRemoteTakeover(b.worker(t), c, nil) })
	return 0
}

// closeForRemoteTakeover closes the connection of a client that has connected to another node. The
// done callback, if not nil, is called when the new connection may proceed.
func (c *Connection) closeForRemoteTakeover(w *Worker, client *Client, done func()) {
	wait := time.Duration(0)
	if c.client == client { // false if the connection has closed in the meantime
		wait = c.closeForTakeover(w, "a new client connection on another node")
	}
	switch {
	case done == nil:
	case wait > 0:
		time.AfterFunc(wait, done)
	default:
		done()
	}
}

// Evict closes the client's connection if it has the given connection number. It is used when two
// users turn out to be connected with the same client identifier. This can happen if the first
// user's node was unreachable when the second user connected. The second user's connection is
// evicted.
//
// A reattached connection got a new number when it was reattached, so it may really be the first of
// the two. If evictHolder is not nil, such a connection stays open, and Evict calls evictHolder on
// an event loop to evict the other user instead.
func (b *Broker) Evict(clientID string, number uint64, evictHolder func()) {
	c := b.clients.find(clientID)
	if c == nil {
		return
	}
	c.mu.Lock()
	connection, same := c.activeConn, c.connNumber == number
	c.mu.Unlock()
	if connection != nil && same {
		connection.do(func(t *netpoll.Turn) {
			if evictHolder != nil && connection.rare != nil && connection.rare.reattached {
				evictHolder()
			} else {
				connection.closeForIDConflict(t)
			}
		})
	}
}

// closeForIDConflict closes a connection whose client identifier is in use by another user.
func (c *Connection) closeForIDConflict(t *netpoll.Turn) {
	if c.state != connLive {
		return
	}
	c.Log(slog.LevelInfo, "connection closed: client identifier conflict", "detail", errClientIDInUse.Reason)
	c.end = session.Revoked
	// Send Not authorized (0x87), because Client Identifier not valid (0x85) is not allowed in
	// DISCONNECT.
	c.closeWithReason(c.b.worker(t), mqtt.NotAuthorized, errClientIDInUse.Reason, "")
}

// disconnectAllTimeout limits how long DisconnectNonDurable waits for the event loops.
const disconnectAllTimeout = 5 * time.Second

// DisconnectNonDurable closes the connections of all clients without a durable session, and waits
// until that is done. It is called after the peers have declared this node dead. If a connection's
// number is at most lastPublished, the peers have already published its will, so that will is
// discarded.
func (b *Broker) DisconnectNonDurable(lastPublished uint64) {
	b.sockets.declaredDeadAt.Store(b.peers.NextConnectionNumber())
	b.Wills.dropHeldWills(func(h *heldWill) bool { return h.number <= lastPublished })
	var all sync.WaitGroup
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		connection := c.activeConn
		ends := connection != nil && c.durable == nil
		c.mu.Unlock()
		if ends {
			all.Add(1)
			connection.conn.Loop().DoBulk(func(t *netpoll.Turn) {
				defer all.Done()
				connection.dropAsDead(t, c, lastPublished)
			})
		}
	})
	done := make(chan struct{})
	go func() { // exits when the event loops have run the tasks
		all.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-b.stop:
	case <-time.After(disconnectAllTimeout):
	}
}

// dropAsDead closes a client's connection after the peers have declared this node dead. It discards
// the will if the connection number is at most lastPublished, because a peer has published that
// will.
func (c *Connection) dropAsDead(t *netpoll.Turn, client *Client, lastPublished uint64) {
	if c.client != client {
		return
	}
	client.mu.Lock()
	if client.connNumber <= lastPublished {
		client.sess.DropWill()
	}
	client.mu.Unlock()
	c.leaveSession(t)
}

// describeEndpoint formats the address and user of a connection for the log record of a session
// takeover.
func describeEndpoint(at net.Addr, user string) string {
	text := "a closed connection"
	if at != nil {
		text = at.String()
	}
	if user != "" {
		text += " (user " + user + ")"
	}
	return text
}

var errTakenOver = &mqtt.Error{Code: mqtt.SessionTakenOver, Reason: "another connection is using the same client identifier"}

// closeForTakeover closes the connection because a new connection uses the same client identifier.
// newPeer describes the new connection for the log. The result is how long to delay the new
// connection's CONNACK; the delay throttles repeated takeovers.
func (c *Connection) closeForTakeover(w *Worker, newPeer string) (wait time.Duration) {
	c.readLastPackets(w)
	if c.state != connLive {
		return 0
	}
	w.flushBroadcastsTo(c.client)
	user := c.user()
	c.spareWillIfJustReattached(w)
	detail := newPeer + " took over from " + describeEndpoint(c.conn.RemoteAddr(), user)
	wait = c.recordRefusal(w, insight.TakenOver, c.clientID(), mqtt.SessionTakenOver, false, "detail", detail)
	// Close the old connection ([MQTT-3.1.4-3]). The reason string omits the new connection's
	// address, which only operators may see.
	c.closeWithReason(w, errTakenOver.Code, errTakenOver.Reason, "")
	c.detach(w)
	return wait
}
