package broker

import (
	"cmp"
	"time"

	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file has the steps that find a client's session and make it available.

// forwardToOwner reports whether the session for a CONNECT must be handled by another node. If so,
// it starts forwarding the CONNECT, or closes the connection if the CONNECT has already been
// forwarded once.
func (h *handshake) forwardToOwner(w *Worker) bool {
	c := h.c
	b, p := c.b, h.packet
	if b.Shards.owners == nil || h.local {
		return false
	}
	probe := h.reattach == nil && b.limits.Load().Session.ExpiryOf(p) == 0
	shard := sessionstore.ShardOf(h.id())
	waits := !probe && !h.isForwarded() && b.Shards.mustWait(shard, h)
	switch {
	case !waits && b.sessions.Shard(shard) != nil, probe && h.hasNewID():
		return false
	case h.isForwarded():
		h.stop()
		c.closeForRetry(w)
		return true
	}
	own := h.wait(stepReview)
	own.accessVersion = cmp.Or(own.accessVersion, b.Access.versions.applied.Load())
	c.conn.SetAlarm(proxy.Timeout + connectGracePeriod)
	f := &forwardedConnect{connection: c, connect: own, tracker: c.rare.tracker}
	if f.tracker == nil && b.canTrack(own) {
		f.tracker = newTracker(c, own, c.rare.peer)
	}
	request := proxy.Request{Connect: f, Socket: c.conn, ClientID: own.id(), CleanStart: p.CleanStart, Reattaches: own.reattach != nil, Probe: probe}
	if f.tracker != nil {
		request.Tracker = &f.tracker.Tracker
	}
	b.forwarder.Forward(request)
	return true
}

// checkFlapping refuses a CONNECT from a flapping source, unless the node has a session with its
// client ID. It first loads that session, which the later steps need too.
func (h *handshake) checkFlapping(w *Worker) error {
	b := w.b
	w.b.Shards.loadClient(w, h.id())
	if !b.Access.flapping.IsEnabled() || h.flappingChecked || h.reattach != nil {
		return nil
	}
	// Check only once. This step is repeated after a takeover, which may have removed the session
	// that exempts the client.
	h.flappingChecked = true
	refused := b.Access.flapping.IsRefused(w.turn.Now(), h.id(), h.loginUser(), h.c.conn.RemoteAddr())
	if !refused || b.isOwnClient(h.id()) || b.clients.find(h.id()) != nil {
		return nil
	}
	return ban.ErrFlapping
}

// requestTakeover asks the peers to close their connections with the same client identifier, and
// waits until they respond. There is no need to wait if the identifier is server-assigned or
// already requested, or no peer can be using it.
func (h *handshake) requestTakeover(w *Worker) {
	c := h.c
	// Announce only at this late step, because a CONNECT that is refused earlier replaces no
	// connection.
	if h.isUnprobed {
		h.isUnprobed = false
		w.b.peers.AnnounceUnprobed(h.id(), h.loginUser())
	}
	if w.peers == nil || h.requestedTakeover || h.hasNewID() || h.reattach != nil {
		return
	}
	answered := func(contested bool) {
		if contested {
			c.resumeHandshake(errClientIDInUse)
		} else {
			c.resumeHandshake(nil)
		}
	}
	// For a durable session, RequestTakeover skips asking the peers if none of them is known to
	// have taken over the identifier. That shortcut is not safe for an identifier with
	// insight.AssignedPrefix, because a peer that assigns an identifier sends no takeover request
	// for it.
	durable := c.b.Shards.owners != nil && c.b.limits.Load().Session.ExpiryOf(h.packet) > 0 && !h.looksAssigned()
	w.b.sockets.release(h.id(), h.loginUser(), func() {})
	h.requestedTakeover = w.peers.RequestTakeover(h.id(), h.loginUser(), durable && !w.b.mayPublishElsewhere(h.id()), answered)
	if h.requestedTakeover {
		h.wait(stepReview) // no race: the answer runs on this event loop, after this handler
	}
}

// mayPublishElsewhere reports whether a client's connection may be open on another node.
func (b *Broker) mayPublishElsewhere(clientID string) bool {
	c := b.clients.find(clientID)
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.durable != nil && c.durable.token != 0 && uint8(c.durable.token) != uint8(b.peers.NextConnectionNumber())
}

// takeOver finds or creates the client. For an existing one, it waits for a sessionTakeover on the
// event loop of its last connection, so that all input from that connection has been read.
func (h *handshake) takeOver(w *Worker) error {
	if h.reattach != nil {
		h.findReattachedClient(w)
		return nil
	}
	id := h.id()
	if t, _ := tenant.Split(id); t != "" && w.b.clients.find(id) == nil {
		if err := w.b.Tenants.admitSession(t); err != nil {
			return err
		}
	}
	client, existed := w.b.clients.findOrCreate(id, func() *Client { return h.newClient(id) })
	h.client, h.isNewClient = client, !existed
	if !existed {
		return nil
	}
	if (h.c.rare == nil || isOutsideTenants(h.c.rare.peer)) && client.reachesTenants() {
		return errBackendSession
	}
	if h.inUseByOtherUser(client) {
		return errClientIDInUse
	}
	if err := h.checkHeldSession(w, client); err != nil {
		return err
	}
	h.wait(stepAttach)
	w.b.loops[client.loopIndex()].Post(&sessionTakeover{c: client, to: h.c, user: h.c.rare.user})
	return nil
}

// newClient returns a client without a session.
func (h *handshake) newClient(id string) *Client {
	b := h.c.b
	limits := &b.limits.Load().Session
	if b.sessions == nil || limits.ExpiryOf(h.packet) == 0 {
		return b.newClient(id)
	}
	h.allocated = new(durableClient)
	h.allocated.client.sess = session.New(limits, id)
	return &h.allocated.client
}

// takeSpareState returns the memory that newClient has allocated together with client, or nil.
func (h *handshake) takeSpareState(client *Client) *durableState {
	allocated := h.allocated
	h.allocated = nil
	if allocated == nil || client != &allocated.client {
		return nil
	}
	return &allocated.state
}

// findReattachedClient is like takeOver, but never creates a session or closes another connection.
func (h *handshake) findReattachedClient(w *Worker) {
	client := w.b.clients.find(h.id())
	if client != nil && !client.isReachable() {
		h.client = client
		h.wait(stepAttach)
		w.b.loops[client.loopIndex()].Post(&sessionTakeover{c: client, to: h.c, keepOld: true})
		return
	}
	forwarded := h.forwardToOwner(w) // the shard may have just closed
	if !forwarded {
		h.stop()
		h.c.refuseReattach(w, h.id(), errSessionTaken)
	}
}

// isReachable reports whether the client has a connection whose proxy, if any, has not failed.
func (c *Client) isReachable() bool {
	connection := c.connection()
	return connection != nil && !connection.conn.IsOrphaned()
}

// ownedByOtherUser reports whether the client's session belongs to a different user than the one
// logged in on this connection. Unless checkHeldSession refuses it, the connection then gets a new
// session, so that a user never receives another user's messages. The caller must hold the client's
// mutex.
func (h *handshake) ownedByOtherUser(client *Client) bool {
	return BlocksTakeover(client.user(), h.loginUser())
}

// inUseByOtherUser reports whether a different user is connected with the client's identifier. Only
// the same user may take over a connection, also while it waits to be reattached.
func (h *handshake) inUseByOtherUser(client *Client) bool {
	client.mu.Lock()
	defer client.mu.Unlock()
	return h.ownedByOtherUser(client) && (client.activeConn != nil || client.durable.mayReattach())
}

var errClientIDInUse = &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "another user is connected with this client identifier"}

// sessionTakeover is a task that frees an existing client for its new connection, and then resumes
// that connection's handshake. It runs on the client's current event loop.
type sessionTakeover struct {
	c       *Client
	to      *Connection
	user    string // username of the new connection
	keepOld bool   // do not close the current connection
}

func (s *sessionTakeover) RunTask(t *netpoll.Turn) {
	w := s.to.b.worker(t)
	old := s.c.connection()
	// This task was posted to the event loop of the client's last connection. If the client's
	// connection is now on another loop, the client has reconnected in the meantime. Leave that
	// connection open; the attach method will detect that the client already has a connection.
	var delay time.Duration
	switch {
	case old == nil || old.conn.Loop() != t.Loop():
	case old.conn.IsOrphaned():
		old.conn.Mux().AbortStream(old.conn.StreamNumber())
	case !s.keepOld:
		delay = old.closeForTakeover(w, describeEndpoint(s.to.conn.RemoteAddr(), s.user))
	}
	if delay > 0 {
		time.AfterFunc(delay, func() { s.to.resumeHandshake(nil) })
	} else {
		s.to.resumeHandshake(nil)
	}
}
