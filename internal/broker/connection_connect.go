package broker

import (
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// onConnect takes the first packet of a connection.
func (c *Connection) onConnect(w *Worker, body []byte) error {
	p := &w.connect
	err := p.Decode(body)
	c.version = p.Version
	if err != nil {
		c.refuse(w, err, nil)
		return nil
	}
	w.pending = pendingConnect{packet: p, body: body}
	if err = c.examine(w, &w.pending); err != nil {
		c.refuse(w, err, p)
	}
	return nil
}

// examine refuses a CONNECT that cannot be served, whoever sent it, and goes on to find out who
// did.
func (c *Connection) examine(w *Worker, pending *pendingConnect) error {
	p := pending.packet
	if w.b.closing.Load() {
		return &mqtt.Error{Code: mqtt.ServerShuttingDown, Reason: "the server is shutting down"}
	}
	if len(p.ClientID) == 0 {
		pending.assigned = newClientID()
	}
	if most := w.b.limits.Load().MaxClientID; most > 0 && len(p.ClientID) > most {
		return &mqtt.Error{Code: mqtt.ClientIdentifierNotValid, Reason: "the client identifier is too long"}
	}
	if p.HasWill {
		if err := c.checkWill(p); err != nil {
			return err
		}
	}
	return c.authenticate(w, pending)
}

// welcome goes on with a client that may connect: to claim what it has here, if it does not have to
// prove more.
func (c *Connection) welcome(w *Worker, pending *pendingConnect) error {
	if waits, err := c.beginExchange(w, pending); waits || err != nil {
		return err
	}
	return c.proven(w, pending)
}

// resumeWith goes on with a CONNECT that has waited.
func (c *Connection) resumeWith(w *Worker, pending *pendingConnect) {
	c.rare.connect, c.state = nil, linkNew
	c.claim(w, pending)
}

// claim finds or makes the client and attaches the link to it: at once when the client is new,
// else after a trip through the loop that had its last connection. On that loop everything
// that the client sent on the earlier connection has been read, and all mail that
// was on its way to the client has been delivered, before the session changes hands.
func (c *Connection) claim(w *Worker, pending *pendingConnect) {
	if c.forwardToOwner(w, pending) || c.asksOthers(w, pending) {
		return
	}
	id := pending.id()
	client, existed := w.b.clients.claim(id, func() *Client { return w.b.newClient(id) })
	if !existed {
		if !c.attach(w, client, pending) {
			c.claim(w, pending)
			return
		}
		c.conn.Resume() // it was paused if the client it first found has ended meanwhile
		return
	}
	if c.contested(client) {
		c.refuse(w, errContested, pending.packet)
		return
	}
	c.suspend(pending)
	w.b.loops[client.loop.Load()].Post(&sessionTakeover{c: client, to: c, user: c.rare.user})
}

// sessionTakeover is mail that hands a known client to its new connection. It goes first to the
// loop that has the client, then back to the loop of the new connection.
type sessionTakeover struct {
	c    *Client
	to   *Connection
	user string // of to
	back bool
}

func (h *sessionTakeover) Mail(t *netpoll.Turn) {
	w := h.to.b.worker(t)
	if !h.back {
		h.c.mu.Lock()
		old := h.c.link
		h.c.mu.Unlock()
		// The old link belongs to this loop, or the client has moved on since and
		// attach will find it in use.
		var wait time.Duration
		if old != nil && old.conn.Loop() == t.Loop() {
			wait = old.takenOver(w, party(h.to.conn.RemoteAddr(), h.user))
		}
		h.back = true
		if wait > 0 {
			time.AfterFunc(wait, func() { h.to.Post(h) })
		} else {
			h.to.Post(h)
		}
		return
	}
	l := h.to
	if l.state != linkWaiting || l.rare.connect == nil {
		return // it has gone meanwhile
	}
	pending := l.rare.connect
	l.rare.connect = nil
	l.state = linkNew
	if !l.attach(w, h.c, pending) {
		l.claim(w, pending)
	}
}

// party names a side of a takeover.
func party(at net.Addr, user string) string {
	text := "a connection that is gone"
	if at != nil {
		text = at.String()
	}
	if user != "" {
		text += " (user " + user + ")"
	}
	return text
}

// takenOver ends a link whose client has connected again, by another one, and gives how long that
// one is to wait for its answer.
func (c *Connection) takenOver(w *Worker, by string) (wait time.Duration) {
	c.conn.ReadNow()
	if c.state != linkLive {
		return 0
	}
	user := ""
	if c.rare != nil {
		user = c.rare.user
	}
	detail := by + " took over from " + party(c.conn.RemoteAddr(), user)
	wait = c.refused(w, TakenOver, c.clientID(), mqtt.SessionTakenOver, false, "detail", detail)
	// [MQTT-3.1.4-3]; where from is for operators
	c.quit(w, mqtt.SessionTakenOver, "the client identifier connected anew", "")
	c.detach(w)
	return wait
}

// attach makes l the link of c and answers CONNECT. It gives false when the client cannot be
// had: it has ended meanwhile, or another connection was quicker. Then claim it again.
func (c *Connection) attach(w *Worker, client *Client, pending *pendingConnect) bool {
	p := pending.packet
	client.mu.Lock()
	if client.is(dead) || client.link != nil {
		client.mu.Unlock()
		return false
	}
	now := w.turn.Awake()
	expiry := w.b.limits.Load().Session.ExpiryOf(p)
	owned, here := w.b.ownedShard(client, expiry)
	if !here {
		client.mu.Unlock()
		c.turnAway(w)
		w.expire(client, now)
		return true
	}
	resumed := !p.CleanStart && !client.sess.Ended(now) && !c.others(client)
	if client.durable != nil && c.deferConnect(w, client, pending, resumed && expiry > 0) {
		client.mu.Unlock()
		return true
	}
	if err := c.join(client, now); err != nil {
		client.mu.Unlock()
		c.refuse(w, err, p)
		w.expire(client, now)
		return true
	}
	w.recordArrival(client)
	var left disconnectLeftovers
	if !resumed {
		left = w.endSession(client)
	}
	var accept session.ConnectResult
	var err error = errScarce
	if client.durable != nil || w.b.sessions == nil || expiry == 0 || w.b.sessions.Grow(len(p.ClientID)+len(p.Will.Topic)+len(p.Will.Payload)) {
		accept, err = client.sess.Connect(now, p, resumed)
	}
	if err != nil {
		client.mu.Unlock()
		c.leave(now)
		c.refuse(w, err, p)
		w.giveAwayLeftovers(client, left)
		w.expire(client, now)
		return true
	}
	c.client, c.state, c.seen = client, linkLive, uint32(now)
	c.sinceSeconds, c.sinceMillis = uint32(w.turn.Now()/1000), uint16(w.turn.Now()%1000)
	client.loop.Store(int32(c.conn.Loop().Index()))
	if who := c.identity(w, pending); who != nil || client.rare != nil {
		client.gets().who = who
		client.gets().signature.Store(nil)
	}
	left.moved = append(left.moved, w.grant(client, pending.rights)...)
	client.sess.SignWill(client.author(w.b, c))
	client.link = c
	w.noteConnect(client, owned, accept.SessionExpiry)
	c.answer(w, pending, &accept)
	if w.peers != nil {
		will := w.b.lossWill(client)
		client.mark(willGuarded, will != nil)
		client.since = w.peers.Connected(client.id(), client.user(), will)
		w.b.forgetHeldWill(client.id(), client.user(), client.since)
	}
	client.mark(online, true)
	w.recordConnection(history.Resumed, client)
	client.mu.Unlock()
	if owned != nil && owned.Shared() && owned.Closed() {
		go w.b.left(client, owned) // ends by itself
	}
	if pending.paused {
		c.conn.Resume()
	}
	c.b.connected.Add(1)
	if c.b.closing.Load() {
		c.Post((*disconnectAtStop)(c)) // Stop may have looked before
	}
	c.watch(w.turn, c.patience())
	c.reviewLate(pending.asked)
	w.Count(ConnectsAccepted, 1)
	if c.debugs() {
		c.Log(slog.LevelDebug, "connected", "version", c.version, "resumed", resumed, "keep_alive", accept.KeepAlive)
	}
	if w.traced() {
		how := "new session"
		if resumed {
			how = "session resumed"
		}
		w.note(c, TraceEvent{What: "connected", Client: client.id(), Detail: how})
	}
	c.tellConnected(w, client, resumed)
	w.giveAwayLeftovers(client, left)
	if resumed {
		c.goOn(w, client)
	} else {
		w.Count(SessionsCreated, 1)
	}
	return true
}

// goOn has a session that was resumed get what waits for it.
func (c *Connection) goOn(w *Worker, client *Client) {
	w.Count(SessionsResumed, 1)
	c.pump(w)
	client.mu.Lock()
	consuming := client.Consumers()
	client.mu.Unlock()
	if consuming != nil {
		consuming.Attach(w)
	}
}

// answer sends CONNACK. The caller holds c.mu, so that nothing that is published meanwhile
// overtakes it ([MQTT-3.2.0-1]).
func (c *Connection) answer(w *Worker, pending *pendingConnect, accept *session.ConnectResult) {
	ack := &w.connack
	accept.Fill(ack)
	if pending.step.Done {
		pending.step.Fill(&ack.Properties)
	}
	if info := w.b.o.ResponseInfo; accept.ResponseInformation && info != "" {
		ack.Properties.ResponseInfo = []byte(info)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropResponseInfo)
	}
	if accept.Identity {
		c.rest().resend.onRefusal = true
		ack.Properties.User = ack.Properties.User.Append(session.IdentityProperty, w.b.identity)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropUser)
	}
	s := w.turn.End(ack.Append(w.turn.Begin(smallPacket), c.version))
	if !c.fits(s.Len()) { // there is nothing that the client could be told ([MQTT-3.14.0-1])
		c.Log(slog.LevelInfo, "CONNACK too large for the client", "bytes", s.Len())
		c.state, c.end = linkEnding, session.OverLimit
		c.conn.Close(w.turn)
		return
	}
	c.put(w, s)
	w.Count(PacketsSent, 1)
}
