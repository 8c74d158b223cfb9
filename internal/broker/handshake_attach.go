package broker

import (
	"log/slog"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// attachOrRetry is the last step, unless it returns to stepReview.
func (h *handshake) attachOrRetry(w *Worker) {
	isNewClient := h.isNewClient
	h.isNewClient = false
	h.stop()
	handled := h.attach(w, h.client)
	switch {
	case !handled:
		h.next = stepReview
	case isNewClient:
		// Reading may still be paused from an earlier attempt to attach. That happens if the
		// attempt waited for a Client that has since been removed from the registry.
		h.c.conn.Resume()
	}
}

// attach makes h.c the connection of client and responds to the CONNECT. It returns false if the
// client was refused or removed in the meantime, or if another connection attached first.
func (h *handshake) attach(w *Worker, client *Client) bool {
	c := h.c
	p := h.packet
	if h.review(w) != nil && h.reattach == nil {
		w.expire(client, w.turn.Awake()) // in case takeOver has just created it
		return false
	}
	if !client.hasFlag(isDurable) {
		w.b.Shards.loadClient(w, client.id()) // the shard may have opened since takeOver
	} else if h.reattach == nil {
		w.b.Wills.publishLostWill(w, client)
	}
	client.mu.Lock()
	if client.hasFlag(dead) || client.activeConn != nil {
		client.mu.Unlock()
		return false
	}
	w.deliverBroadcasts(client)
	now := w.turn.Awake()
	expiry := w.b.limits.Load().Session.ExpiryOf(p)
	owned, here := w.b.Shards.ownedShard(client, expiry)
	if !here {
		client.mu.Unlock()
		if h.reattach != nil && !w.b.closing.Load() {
			return false // the session has moved again
		}
		c.closeForRetry(w)
		w.expire(client, now)
		return true
	}
	resumed := h.resumes(client, now)
	err := checkReattach(h.reattach, client, resumed && expiry > 0)
	if err == nil && h.prepareAttach(client, resumed) {
		client.mu.Unlock()
		w.expire(client, now) // in case takeOver has just created it
		return true
	}
	if err == nil && client.durable != nil && h.deferConnect(w, client, resumed) {
		client.mu.Unlock()
		return true
	}
	if err == nil && h.awaitPreviousWill(client) {
		client.mu.Unlock()
		w.expire(client, now) // in case takeOver has just created it
		return true
	}
	// Check under the mutex, so that a takeover request that arrives after the check finds the
	// connection attached.
	h.refuseIfReplaced()
	if err == nil && h.refusal != nil {
		h.revokeReattaching(w, client)
		return true
	}
	if h.discards {
		h.discardSession(w, client)
		return true
	}
	var left disconnectLeftovers
	var accept session.ConnectResult
	if err == nil {
		accept, left, err = h.openSession(w, client, resumed)
	}
	if err != nil {
		client.mu.Unlock()
		c.releaseQuota(now)
		c.refuseConnect(w, err, p)
		w.processLeftovers(client, left)
		w.expire(client, now)
		return true
	}
	h.completeAttach(w, client, owned, &accept, left, resumed)
	return true
}

// resumes reports whether the CONNECT continues the client's session. The caller must hold the
// client's mutex.
func (h *handshake) resumes(client *Client, now int64) bool {
	exists := client.sess.Persistent() && (client.durable == nil || !client.durable.ending) && (h.reattach != nil || !client.hasExpired(now))
	return exists && !h.packet.CleanStart && !h.ownedByOtherUser(client)
}

// prepareAttach reports whether a CONNECT must wait for a lookup of the session's subscriptions and
// will. The session stays offline meanwhile, so its messages are neither delivered nor dropped. The
// caller must hold the client's mutex.
func (h *handshake) prepareAttach(client *Client, resumed bool) (waits bool) {
	if sourcesOf(h.rights) == nil || h.discards {
		return false
	}
	var ops []access.Operation
	if resumed {
		ops = client.listOperations()
	}
	if will := &h.packet.Will; h.packet.HasWill {
		ops = append(ops, willOperation(client.tenant().LocalTopic(will.Topic), will.QoS, will.Retain))
	}
	return h.refusal == nil && h.lookUp(ops, stepReview)
}

// connectObstacle is what keeps a CONNECT from attaching to a client with a durable session.
type connectObstacle uint8

const (
	noObstacle connectObstacle = iota
	// unroutedWill is the previous connection's will, which must be published before the new
	// connection's messages.
	unroutedWill
	// uncommittedChanges are the previous connection's changes or the session's deletion. The
	// client may repeat the requests that made those changes.
	uncommittedChanges
	// storedSession is a session that is not resumed. It must be deleted from disk before the
	// client receives the CONNACK.
	storedSession
)

// obstacleToConnect returns what a CONNECT must wait for. The result of isCommitted can become true
// at any moment, even though the caller must hold the client's mutex.
func (d *durableSession) obstacleToConnect(resumed bool, isCommitted func() bool) connectObstacle {
	committed := isCommitted() // a second call could let the CONNECT pass an unrouted will
	switch {
	case committed && d.unroutedWills.Load() > 0:
		return unroutedWill
	case !resumed && !d.ending:
		return storedSession
	case !committed:
		return uncommittedChanges
	}
	return noObstacle
}

// deferConnect reports whether the connection must wait before it attaches to a client with a
// durable session. If so, it suspends the CONNECT and schedules a retry. The caller must hold
// the client's mutex.
func (h *handshake) deferConnect(w *Worker, client *Client, resumed bool) bool {
	c := h.c
	d := client.durable
	switch d.obstacleToConnect(resumed, d.isCommitted) {
	case noObstacle:
		return false
	case unroutedWill:
		// Retry the CONNECT through a task on the event loop that routes the will, so that the
		// retry runs after the will is routed.
		h.wait(stepAttach)
		w.b.loops[d.lane].Post(&sessionTakeover{c: client, to: c, keepOld: true})
		return true
	case storedSession:
		numbers := client.pendingMessageNumbers()
		d.ending = true
		d.gen = d.shard.DeleteSession(sessionstore.CommitWaiters{First: d}, d.sid, numbers)
		d.deleted = true
	case uncommittedChanges:
	}
	h.wait(stepAttach)
	d.runAfterCommit(afterCommitAction{kind: actConnect})
	actions := d.actions()
	actions[len(actions)-1].conn = c
	w.MarkDirty()
	return true
}

// awaitPreviousWill suspends a CONNECT while the client's previous will is on its way to a queue or
// a peer, and reports whether it did. The caller must hold the client's mutex.
func (h *handshake) awaitPreviousWill(client *Client) bool {
	c := h.c
	wills := &c.b.Wills.inFlight
	if h.reattach != nil || wills.isEmpty() {
		return false
	}
	waits := wills.await(client.sess.Sender(), func() { c.resumeHandshake(nil) })
	if waits {
		h.wait(stepAttach)
	}
	return waits
}

// revokeReattaching is like revoke for a connection whose reattachment is valid but whose client is
// refused or has connected again. The connection is never attached, so it sends and receives no
// message. The caller must hold the client's mutex, which revokeReattaching releases.
func (h *handshake) revokeReattaching(w *Worker, client *Client) {
	c := h.c
	moved := client.connNumber == 0 // no disconnect was announced here
	code, reason := codeAndReason(h.refusal)
	// Keep the old connection number. A new one would be higher than that of the client's new
	// connection, and announcing it would close that connection.
	if code == mqtt.SessionTakenOver {
		c.end, client.connNumber = session.TakenOver, max(client.connNumber, h.reattach.ConnectionNumber)
		client.sess.DropWill() // as in Broker.TakeOver
	} else {
		code, reason = c.noteRevocation(h.refusal)
		c.b.Access.withholdWill(client, h.refusal)
	}
	client.durable.setToken(w, 0)
	if client.connNumber == 0 {
		client.connNumber = w.peers.Connected(client.id(), client.user(), nil)
	}
	number := client.connNumber
	client.mu.Unlock()
	if moved {
		w.b.Events.announceDisconnect(w, c, client, c.rare.peer, number)
	}
	c.rare.handshake = h
	if c.version == mqtt.V5 {
		c.writeLast(w, c.encodeDisconnect(w, code, reason, "")) // a proxy frame may follow
		w.Count(PacketsSent, 1)
	}
	c.refuseReattach(w, client.id(), h.refusal)
}

// discardSession runs on the session's owner. It ends the session of a proxied client and closes
// the client's stream, after which the proxying node serves the client itself. The session must
// already be deleted from the session store. The caller must hold the client's mutex, which
// discardSession releases.
func (h *handshake) discardSession(w *Worker, client *Client) {
	returned := client.hasFlag(willInGrace) && !h.ownedByOtherUser(client)
	left := w.b.leave(w, client, SessionEnded)
	client.mu.Unlock()
	if returned {
		left.will = nil
	}
	h.c.closeForRetry(w)
	w.processLeftovers(client, left)
	w.expire(client, w.turn.Awake())
}

// openSession applies the client's quota, and connects or reattaches the client's session. The
// caller must hold the client's mutex, and must pass the returned leftovers to processLeftovers
// even if err is not nil.
func (h *handshake) openSession(w *Worker, client *Client, resumed bool) (accept session.ConnectResult, left disconnectLeftovers, err error) {
	p, now := h.packet, w.turn.Awake()
	if err = h.acquireQuota(client, now); err != nil {
		return accept, left, err
	}
	w.recordArrival(client)
	returned := client.hasFlag(willInGrace) && !h.ownedByOtherUser(client)
	if !resumed {
		left = w.b.leave(w, client, SessionEnded)
	} else if client.sess.Ended(now) { // its connection was parked
		client.sess.RestartExpiry(now)
	}
	switch {
	case h.reattach != nil:
		accept, err = applyReattach(h.reattach, client, now, p)
	case !resumed && w.b.isMemoryFull.Load() && w.b.limits.Load().Session.ExpiryOf(p) != 0:
		err = ErrMemoryFull
	case client.durable != nil || w.b.sessions == nil || w.b.limits.Load().Session.ExpiryOf(p) == 0 || w.b.sessions.Grow(len(p.ClientID)+len(p.Will.Topic)+len(p.Will.Payload)):
		accept, err = client.sess.Connect(now, p, resumed)
		accept.SessionPresent = accept.SessionPresent && !h.isNewSession
	default:
		err = errLowDisk
	}
	if err == nil && returned {
		left.will = nil
	}
	return accept, left, err
}

// acquireQuota counts the connection against the client's quota and applies the quota's limits to
// the session. If it returns an error, the connection must be refused. The caller must hold the
// client's mutex.
func (h *handshake) acquireQuota(client *Client, now int64) error {
	c := h.c
	general := &c.b.limits.Load().Session
	if c.b.o.Quotas.Empty() {
		client.sess.SetLimits(general)
		return nil
	}
	share, err := c.b.o.Quotas.AddConnection(c.quotaIdentity(client.id()), now)
	if err != nil {
		return err
	}
	if share != nil {
		c.ensureRare().quota = share
	}
	client.sess.SetLimits(share.Quota().Limits(general))
	return nil
}

// completeAttach is the second half of attach, for a connection whose session is open. The caller
// must hold the client's mutex, which completeAttach releases.
func (h *handshake) completeAttach(w *Worker, client *Client, owned *sessionstore.Shard, accept *session.ConnectResult, left disconnectLeftovers, resumed bool) {
	c := h.c
	c.becomeLive(client)
	c.noteActivity()
	c.sinceSeconds, c.sinceFraction = uint32(w.turn.Now()/1000), uint8(w.turn.Now()%1000/4)
	client.setLoopIndex(c.conn.Loop().Index())
	who := h.finalizeIdentity(w)
	if who != nil || client.rare != nil {
		client.ensureRare().keptIdentity = keepIdentity(who, h.rights)
		client.ensureRare().cachedAuthor.Store(nil)
	}
	left.moved = append(left.moved, w.b.Access.applyRights(w, client, h.rights)...)
	client.setWillAuthor(w, c)
	client.activeConn = c
	client.setFlag(willInGrace|holdsWindows|deadlinesSuspended|takenOver, false)
	moved := h.reattach != nil && client.connNumber == 0 // no disconnect was announced here
	h.confirmConnect(w, owned, accept)
	if w.peers != nil {
		will := w.b.Wills.failoverWill(client)
		client.setFlag(willGuarded, will != nil)
		client.connNumber = w.peers.Connected(client.id(), client.user(), will)
		w.b.Wills.forgetHeldWill(client.id(), client.user(), client.connNumber)
	}
	w.b.Wills.storeRetainedWill(client)
	h.beginTracking(w, who)
	w.b.Shards.parkedMessages.release(w, client, h.reattach != nil)
	client.setOnline(w.b, true)
	w.b.messageExpiry.cancel(client)
	w.recordConnection(history.Resumed, client, h.reattach != nil)
	w.b.Events.reportConnection(w, c, client, ConnectionEvent{Connected: true, Resumed: resumed})
	number := w.b.Events.eventNumber(w, client)
	client.mu.Unlock()
	if owned != nil && owned.Shared() && owned.Closed() {
		go w.b.Shards.removeIfInShard(client, owned) // returns once the client is removed
	}
	if h.hold == connectPaused {
		c.conn.Resume()
	}
	if c.tracking == trackedHere {
		c.takeOverFromPublisher(w)
	}
	h.beginSupervision(w)
	h.logConnect(w, client, resumed, accept)
	w.b.Events.announceConnect(w, c, client, number, resumed, moved)
	if h.reattach == nil && c.tracking != trackedByProxy && !h.hasNewID() {
		w.b.Presence.Connected(statusWorker{w}, c.conn, client.id(), who)
	}
	w.processLeftovers(client, left)
	if resumed {
		h.resumeDelivery(w, client)
	} else {
		w.Count(SessionsCreated, 1)
	}
	if h.reviewCount != c.b.Access.recheckCount.Load() { // RecheckRights may have missed the client
		(*connectionReview)(c).RunTask(w.turn)
	}
}

// confirmConnect stores the session of an accepted connection and responds to the CONNECT. The
// caller must hold the client's mutex.
func (h *handshake) confirmConnect(w *Worker, owned *sessionstore.Shard, accept *session.ConnectResult) {
	c := h.c
	if accept.Identity {
		c.ensureRare().resend.onRefusal, c.ensureRare().connector = true, true
	}
	if h.isForwarded() || h.reattach != nil {
		if x := session.CompletedExchange(h.packet); x != nil {
			c.ensureRare().exchange = x
		}
	}
	if h.reattach != nil { // the token and the will are already committed
		c.ensureRare().reattached = true
		w.b.Directory.noteConnect(w, c.client, true)
		c.client.markHeader(w)
		c.client.resendStatuses(w.b)
		w.MarkDirty()
	} else {
		w.storeConnect(c.client, owned, accept.SessionExpiry, w.b.newToken(h), h.takeSpareState(c.client))
		h.sendConnack(w, accept)
	}
}

// sendConnack sends the CONNACK for an accepted CONNECT. The caller must hold the client's mutex,
// so that no concurrently published message overtakes it ([MQTT-3.2.0-1]).
func (h *handshake) sendConnack(w *Worker, accept *session.ConnectResult) {
	c := h.c
	ack := &w.connack
	accept.Fill(ack)
	if h.lastAuthStep.Done {
		h.lastAuthStep.Fill(&ack.Properties)
	}
	if info := w.b.limits.Load().ResponseInfo; accept.ResponseInformation && info != "" {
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
		c.end = session.OverLimit
		c.becomeClosing()
		c.conn.Close(w.turn)
		return
	}
	c.write(w, s)
	w.Count(PacketsSent, 1)
}

// beginTracking starts tracking a connection that has just been attached, if its session has a
// token. The caller must hold the client's mutex.
func (h *handshake) beginTracking(w *Worker, who *ClientIdentity) {
	c := h.c
	client, d := c.client, c.client.durable
	if d == nil || d.token == 0 || c.state != connLive {
		return
	}
	a := proxy.Attachment{Token: d.token, Term: d.shard.Term, Limits: client.sess.Limits().DigestAnnounced(c.version)}
	d.inputPaused, d.awaitsReattach = false, false
	// In these cases, the session's owner must handle all publishes of the connection. A publisher
	// on the socket's node could overtake the messages in the outbox. It would also not free the
	// packet identifier of a QoS 2 message that the client has abandoned.
	needsOwner := d.routing.Load() > 0 || client.sess.HasUnreleased() || c.rare != nil && c.rare.connector
	if h.isForwarded() {
		c.tracking = trackedByProxy
		attached := proxy.Attached{Attachment: a, Restored: d.restored, ConnectionNumber: client.connNumber, NeedsOwner: needsOwner}
		c.conn.Send(w.turn, w.turn.End(proxy.AppendAttached(w.turn.Begin(proxy.FrameSizes[proxy.FrameAttached]), attached)))
		return
	}
	if c.tracking == reattaching {
		w.finishReattach(c)
	} else {
		c.ensureRare().tracker = newTracker(c, h, who)
		a.Token = 0 // set by releaseConnack
	}
	k := c.rare.tracker
	c.tracking, k.Attachment, k.ConnectionNumber, k.ViaOwner = trackedHere, a, client.connNumber, k.ViaOwner || needsOwner
}

// beginSupervision counts an attached connection and starts its timer. It also checks for a
// shutdown that began while the CONNECT was pending.
func (h *handshake) beginSupervision(w *Worker) {
	c := h.c
	w.countConnected(c.client, 1)
	if c.b.closing.Load() {
		// Broker.Stop may have missed this client, so disconnect it here.
		c.Post((*disconnectAtStop)(c))
	}
	c.resetTimer(w.turn, c.keepAliveTimeout())
	if h.reattach == nil {
		c.b.Access.countConnect(w.turn.Now(), c)
	}
}

// logConnect counts, logs and traces an accepted CONNECT.
func (h *handshake) logConnect(w *Worker, client *Client, resumed bool, accept *session.ConnectResult) {
	c := h.c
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

// resumeDelivery sends a resumed session its pending messages and reattaches its queue consumers.
func (h *handshake) resumeDelivery(w *Worker, client *Client) {
	w.Count(SessionsResumed, 1)
	h.c.pump(w)
	client.mu.Lock()
	consuming := client.Consumers()
	client.mu.Unlock()
	if consuming != nil {
		consuming.Attach(w)
	}
}
