package broker

import (
	"bytes"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// onConnect handles the CONNECT packet.
func (c *Connection) onConnect(w *Worker, body []byte) error {
	p := &w.connect
	err := p.Decode(body)
	c.version = p.Version
	if err != nil {
		c.refuseConnect(w, err, nil)
		return nil
	}
	w.pending = pendingConnect{packet: p, body: body}
	if err = c.validateConnect(w, &w.pending); err != nil {
		c.refuseConnect(w, err, p)
	}
	return nil
}

// validateConnect runs the checks of a CONNECT that do not depend on the client's identity, and
// then starts authentication.
func (c *Connection) validateConnect(w *Worker, pending *pendingConnect) error {
	p := pending.packet
	if w.b.closing.Load() {
		return &mqtt.Error{Code: mqtt.ServerShuttingDown, Reason: "the server is shutting down"}
	}
	if len(p.ClientID) == 0 {
		pending.assigned = newClientID()
	}
	if err := c.checkClientID(p.ClientID); err != nil {
		return err
	}
	pending.reviewCount = w.b.recheckCount.Load()
	// Check the address before the costly login. The ID depends on the tenant, which is not known.
	if err := c.checkBans(w, func() string { return "" }, ""); err != nil && !w.b.isOwnClient(pending.id()) {
		return err
	}
	if p.HasWill {
		if err := c.checkWill(p); err != nil {
			return err
		}
	}
	return c.authenticate(w, pending)
}

// checkClientID returns an error if a client may not use the identifier.
func (c *Connection) checkClientID(id []byte) error {
	reason := ""
	switch limit, reserved := c.b.limits.Load().MaxClientID, c.b.o.IsReservedClientID; {
	case limit > 0 && len(id) > limit:
		reason = nameSetting("the client identifier is too long", "limits.max_client_id", limit)
	case reserved != nil && reserved(c.listener, id):
		reason = "the client identifier is reserved for the server's own clients; use another one"
	case bytes.HasPrefix(id, []byte(tenant.Prefix)):
		reason = "client identifiers that begin with " + tenant.Prefix + " are reserved; use another one"
	default:
		return nil
	}
	return &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: reason}
}

// continueConnect continues a CONNECT that has passed or skipped the password check. It runs
// enhanced authentication if requested, and then proceeds to claim the session.
func (c *Connection) continueConnect(w *Worker, pending *pendingConnect) error {
	if waits, err := c.beginExchange(w, pending); waits || err != nil {
		return err
	}
	return c.finishAuthentication(w, pending)
}

// resumeWith continues a CONNECT that was suspended.
func (c *Connection) resumeWith(w *Worker, pending *pendingConnect) {
	c.rare.connect, c.state = nil, connNew
	c.claimClient(w, pending)
}

// claimClient finds or creates the client and attaches the connection to it. A new client is
// attached immediately.
//
// For an existing client, a sessionTakeover task first runs on the event loop of that client's last
// connection. This ensures that all input from the old connection has been read before the session
// is taken over.
func (c *Connection) claimClient(w *Worker, pending *pendingConnect) {
	// A refused reattachment continues, because only the session's owner can withhold the will.
	if err := c.reviewPending(w, pending); pending.reattach != nil {
		c.claimForReattach(w, pending)
		return
	} else if err != nil {
		c.refuseConnect(w, err, pending.packet)
		return
	}
	if c.forwardToOwner(w, pending) {
		return
	}
	id := pending.id()
	if w.loadClient(id); c.refuseIfFlapping(w, pending) || c.claimFromPeers(w, pending) {
		return
	}
	client, existed := w.b.clients.findOrCreate(id, func() *Client { return w.b.newClient(id) })
	if !existed {
		if !c.attach(w, client, pending) {
			c.claimClient(w, pending)
			return
		}
		// Reading may still be paused from an earlier attempt to attach. That happens if the
		// attempt waited for a Client that has since been removed from the registry.
		c.conn.Resume()
		return
	}
	if (c.rare == nil || isOutsideTenants(c.rare.peer)) && client.reachesTenants() {
		c.refuseConnect(w, errBackendSession, pending.packet)
		return
	}
	if c.inUseByOtherUser(client) {
		c.refuseConnect(w, errClientIDInUse, pending.packet)
		return
	}
	c.suspend(pending)
	w.b.loops[client.loopIndex()].Post(&sessionTakeover{c: client, to: c, user: c.rare.user})
}

// sessionTakeover is a task that moves an existing client to its new connection. It runs first on
// the client's current event loop and then on the loop of the new connection.
type sessionTakeover struct {
	c       *Client
	to      *Connection
	user    string // username of the new connection
	back    bool
	keepOld bool // do not close the current connection
}

func (s *sessionTakeover) RunTask(t *netpoll.Turn) {
	w := s.to.b.worker(t)
	if !s.back {
		s.c.mu.Lock()
		old := s.c.activeConn
		s.c.mu.Unlock()
		// This task was posted to the event loop of the client's last connection. If the client's
		// connection is now on another loop, the client has reconnected in the meantime. Leave that
		// connection open; the attach method will detect that the client already has a connection.
		var wait time.Duration
		switch {
		case old == nil || old.conn.Loop() != t.Loop():
		case old.client != nil && s.c.hasFlag(proxyFailed):
			old.detachClient(w, true)
		case !s.keepOld:
			wait = old.closeForTakeover(w, describeEndpoint(s.to.conn.RemoteAddr(), s.user))
		}
		s.back = true
		if wait > 0 {
			time.AfterFunc(wait, func() { s.to.Post(s) })
		} else {
			s.to.Post(s)
		}
		return
	}
	connection := s.to
	if connection.state != connWaiting || connection.rare.connect == nil {
		return // the new connection has closed in the meantime
	}
	pending := connection.rare.connect
	connection.rare.connect = nil
	connection.state = connNew
	if !connection.attach(w, s.c, pending) {
		connection.claimClient(w, pending)
	}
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

// closeForTakeover closes the connection because a new connection uses the same client identifier.
// newPeer describes the new connection for the log. The result is how long to delay the new
// connection's CONNACK; the delay throttles repeated takeovers.
func (c *Connection) closeForTakeover(w *Worker, newPeer string) (wait time.Duration) {
	c.readLastPackets(w)
	if c.state != connLive {
		return 0
	}
	w.flushBroadcastsTo(c.client)
	user := ""
	if c.rare != nil {
		user = c.rare.user
	}
	c.spareWillIfJustReattached(w)
	detail := newPeer + " took over from " + describeEndpoint(c.conn.RemoteAddr(), user)
	wait = c.recordRefusal(w, insight.TakenOver, c.clientID(), mqtt.SessionTakenOver, false, "detail", detail)
	// Close the old connection ([MQTT-3.1.4-3]). The reason string omits the new connection's
	// address, which only operators may see.
	c.closeWithReason(w, mqtt.SessionTakenOver, "another connection is using the same client identifier", "")
	c.detach(w)
	return wait
}

// attach makes c the connection of client and responds to the CONNECT. It returns false if the
// client was refused or removed in the meantime, or if another connection attached first. The
// caller must then call claimClient again.
func (c *Connection) attach(w *Worker, client *Client, pending *pendingConnect) bool {
	p := pending.packet
	if c.reviewPending(w, pending) != nil && pending.reattach == nil {
		w.expire(client, w.turn.Awake()) // in case claimClient has just created it
		return false
	}
	if !client.hasFlag(isDurable) {
		w.loadClient(client.id()) // the shard may have opened since claimClient
	} else if pending.reattach == nil {
		w.publishLostWill(client)
	}
	client.mu.Lock()
	if client.hasFlag(dead) || client.activeConn != nil {
		client.mu.Unlock()
		return false
	}
	w.deliverBroadcasts(client)
	now := w.turn.Awake()
	expiry := w.b.limits.Load().Session.ExpiryOf(p)
	owned, here := w.b.ownedShard(client, expiry)
	if !here {
		client.mu.Unlock()
		if pending.reattach != nil && !w.b.closing.Load() {
			return false // the session has moved again
		}
		c.closeForRetry(w)
		w.expire(client, now)
		return true
	}
	resumed := !p.CleanStart && client.sess.Persistent() && (pending.reattach != nil || !client.sess.Ended(now)) && !c.ownedByOtherUser(client)
	err := checkReattach(pending.reattach, client, resumed && expiry > 0)
	if err == nil && c.prepareAttach(client, pending, resumed) {
		client.mu.Unlock()
		w.expire(client, now) // in case claimClient has just created it
		return true
	}
	if err == nil && client.durable != nil && c.deferConnect(w, client, pending, resumed && expiry > 0) {
		client.mu.Unlock()
		return true
	}
	if err == nil && c.awaitPreviousWill(client, pending) {
		client.mu.Unlock()
		w.expire(client, now) // in case claimClient has just created it
		return true
	}
	if err == nil && pending.refusal != nil {
		c.revokeReattaching(w, client, pending)
		return true
	}
	if pending.discards {
		c.discardSession(w, client)
		return true
	}
	var left disconnectLeftovers
	var accept session.ConnectResult
	if err == nil {
		accept, left, err = c.openSession(w, client, pending, resumed)
	}
	if err != nil {
		client.mu.Unlock()
		c.releaseQuota(now)
		c.refuseConnect(w, err, p)
		w.processLeftovers(client, left)
		w.expire(client, now)
		return true
	}
	c.completeAttach(w, client, pending, owned, &accept, left, resumed)
	return true
}

// completeAttach is the second half of attach, for a connection whose session is open. The caller
// must hold the client's mutex, which completeAttach releases.
func (c *Connection) completeAttach(w *Worker, client *Client, pending *pendingConnect, owned *sessionstore.Shard, accept *session.ConnectResult, left disconnectLeftovers, resumed bool) {
	c.client, c.state = client, connLive
	c.noteActivity()
	c.sinceSeconds, c.sinceFraction = uint32(w.turn.Now()/1000), uint8(w.turn.Now()%1000/4)
	client.setLoopIndex(c.conn.Loop().Index())
	if who := c.finalizeIdentity(w, pending); who != nil || client.rare != nil {
		client.ensureRare().identity = who
		client.ensureRare().cachedAuthor.Store(nil)
	}
	left.moved = append(left.moved, w.applyRights(client, pending.rights)...)
	client.setWillAuthor(w.b, c)
	client.activeConn = c
	client.setFlag(willInGrace, false)
	moved := pending.reattach != nil && client.connNumber == 0 // no disconnect was announced here
	c.confirmConnect(w, owned, pending, accept)
	if w.peers != nil {
		will := w.b.failoverWill(client)
		client.setFlag(willGuarded, will != nil)
		client.connNumber = w.peers.Connected(client.id(), client.user(), will)
		w.b.forgetHeldWill(client.id(), client.user(), client.connNumber)
	}
	client.setFlag(online, true)
	w.recordConnection(history.Resumed, client)
	w.reportConnection(c, client, ConnectionEvent{Connected: true, Resumed: resumed})
	number := w.eventNumber(client)
	client.mu.Unlock()
	if owned != nil && owned.Shared() && owned.Closed() {
		go w.b.removeIfInShard(client, owned) // returns once the client is removed
	}
	if pending.hold == connectPaused {
		c.conn.Resume()
	}
	c.beginSupervision(w, pending)
	c.logConnect(w, client, resumed, accept)
	w.announceConnect(c, client, number, resumed, moved)
	if pending.reattach == nil && c.tracking != trackedByProxy && !pending.hasNewID() {
		w.announceOnline(c.conn, client.id(), client.readRare().identity)
	}
	w.processLeftovers(client, left)
	if resumed {
		c.resumeDelivery(w, client)
	} else {
		w.Count(SessionsCreated, 1)
	}
	if pending.reviewCount != c.b.recheckCount.Load() { // RecheckRights may have missed the client
		(*connectionReview)(c).RunTask(w.turn)
	}
}

// beginSupervision counts an attached connection and starts its timer. It also checks for a
// shutdown that began while the CONNECT was pending.
func (c *Connection) beginSupervision(w *Worker, pending *pendingConnect) {
	w.countConnected(c.client, 1)
	if c.b.closing.Load() {
		// Broker.Stop may have missed this client, so disconnect it here.
		c.Post((*disconnectAtStop)(c))
	}
	c.resetTimer(w.turn, c.keepAliveTimeout())
	if pending.reattach == nil {
		c.b.flapping.countConnect(w, c)
	}
}

// logConnect counts, logs and traces an accepted CONNECT.
func (c *Connection) logConnect(w *Worker, client *Client, resumed bool, accept *session.ConnectResult) {
	w.Count(ConnectsAccepted, 1)
	if c.debugEnabled() {
		c.Log(slog.LevelDebug, "connected", "version", c.version, "resumed", resumed, "keep_alive", accept.KeepAlive)
	}
	if w.traced() {
		how := "new session"
		if resumed {
			how = "session resumed"
		}
		w.traceEvent(c, insight.TraceEvent{What: "connected", Client: client.id(), Detail: how})
	}
}

// openSession applies the client's quota, and connects or reattaches the client's session. The
// caller must hold the client's mutex, and must pass the returned leftovers to processLeftovers
// even if err is not nil.
func (c *Connection) openSession(w *Worker, client *Client, pending *pendingConnect, resumed bool) (accept session.ConnectResult, left disconnectLeftovers, err error) {
	p, now := pending.packet, w.turn.Awake()
	if err = c.acquireQuota(client, now); err != nil {
		return accept, left, err
	}
	w.recordArrival(client)
	returned := client.hasFlag(willInGrace) && !c.ownedByOtherUser(client)
	if !resumed {
		left = w.endSession(client)
	}
	switch {
	case pending.reattach != nil:
		accept, err = applyReattach(pending.reattach, client, now, p)
	case client.durable != nil || w.b.sessions == nil || w.b.limits.Load().Session.ExpiryOf(p) == 0 || w.b.sessions.Grow(len(p.ClientID)+len(p.Will.Topic)+len(p.Will.Payload)):
		accept, err = client.sess.Connect(now, p, resumed)
	default:
		err = errLowDisk
	}
	if err == nil && returned {
		left.will = nil
	}
	return accept, left, err
}

// confirmConnect stores the session of an accepted connection and responds to the CONNECT. The
// caller must hold the client's mutex.
func (c *Connection) confirmConnect(w *Worker, owned *sessionstore.Shard, pending *pendingConnect, accept *session.ConnectResult) {
	if accept.Identity {
		c.ensureRare().resend.onRefusal, c.ensureRare().connector = true, true
	}
	if pending.isForwarded() || pending.reattach != nil {
		if x := session.CompletedExchange(pending.packet); x != nil {
			c.ensureRare().exchange = x
		}
	}
	if pending.reattach != nil { // the token and the will are already committed
		c.ensureRare().reattached = true
		w.b.noteReattachProgress(owned.Index(), w.turn.Awake())
		w.noteConnect(c.client, true)
		c.client.durable.storeHead()
		c.client.resendStatuses(w.b)
		w.MarkDirty()
	} else {
		w.storeConnect(c.client, owned, accept.SessionExpiry, w.b.newToken(pending))
		c.sendConnack(w, pending, accept)
	}
	c.beginTracking(w, pending)
}

// resumeDelivery sends a resumed session its pending messages and reattaches its queue consumers.
func (c *Connection) resumeDelivery(w *Worker, client *Client) {
	w.Count(SessionsResumed, 1)
	c.pump(w)
	client.mu.Lock()
	consuming := client.Consumers()
	client.mu.Unlock()
	if consuming != nil {
		consuming.Attach(w)
	}
}

// sendConnack sends the CONNACK for an accepted CONNECT. The caller must hold the client's mutex,
// so that no concurrently published message overtakes it ([MQTT-3.2.0-1]).
func (c *Connection) sendConnack(w *Worker, pending *pendingConnect, accept *session.ConnectResult) {
	ack := &w.connack
	accept.Fill(ack)
	if pending.step.Done {
		pending.step.Fill(&ack.Properties)
	}
	if info := w.b.o.ResponseInfo; accept.ResponseInformation && info != "" {
		ack.Properties.ResponseInfo = message.TextProperty(info)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropResponseInfo)
	}
	if accept.Identity {
		ack.Properties.User = ack.Properties.User.Append(session.IdentityProperty, w.b.identity)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropUser)
	}
	s := w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
	// If the CONNACK is too large for the client, close the connection without sending anything.
	// DISCONNECT is not allowed before CONNACK ([MQTT-3.14.0-1]).
	if !c.fits(s.Len()) {
		c.Log(slog.LevelInfo, "CONNACK exceeds the client's maximum packet size", "bytes", s.Len())
		c.state, c.end = connClosing, session.OverLimit
		c.conn.Close(w.turn)
		return
	}
	c.write(w, s)
	w.Count(PacketsSent, 1)
}
