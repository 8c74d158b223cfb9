package broker

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A QoS 0 or QoS 1 PUBLISH needs nothing from the session. The node with the socket handles it,
// also while the session is on another node or has no owner. See docs/design/publishing.md.

// publisher runs the ordinary publish path for a socket that is not attached to a session on this
// node. Its client is in no registry, and has no subscriptions and no will. The socket's handler
// passes input to it.
type publisher struct {
	Connection
	ownClient Client
	ownRare   rareConnectionFields
}

// publisherState is what a tracked connection needs to publish without its session. The socket's
// event loop owns it, except for the atomic fields.
type publisherState struct {
	socket    *netpoll.Conn
	publisher *publisher        // nil before the first message
	limits    *session.Limits   // as announced in CONNACK
	access    *rareClientFields // the client's rights; nil if it is anonymous and has all
	// replacedAt is the newest connection number that a peer has announced for the client ID.
	replacedAt atomic.Uint64
	// heldBytes is the size of the publisher's topic aliases and delayed responses.
	heldBytes   atomic.Uint32
	reviewCount uint32 // AccessControl.recheckCount when access was derived
	// isUnflushed is set while a published message may not have reached all its destinations.
	// hasQoS0 is set if such a message may have QoS 0. No acknowledgement shows when a QoS 0
	// message has arrived, so a flush must then request receipts from the peers.
	isUnflushed, hasQoS0 bool
	// isHandedOver is set while the owner may publish for the client, because no buffer of this
	// node holds an earlier message.
	isHandedOver bool
	isFlushing   bool // input is paused for an entry in Worker.flushes
	isWatched    bool // the tracker is in Worker.publishers
	repeats      bool // see Connection.isRepeated
}

// isForPublisher reports whether a packet with the given first byte needs no session.
func isForPublisher(first byte) bool {
	const qos2 = 0x04
	kind := mqtt.Type(first >> 4)
	return kind == mqtt.PUBLISH && first&qos2 == 0 || kind == mqtt.PINGREQ
}

// isCurrent reports whether this node knows of no connection that may have replaced this one.
func (k *connectionTracker) isCurrent() bool {
	return k.ConnectionNumber != 0 && k.ConnectionNumber >= max(k.replacedAt.Load(), k.b.sockets.declaredDeadAt.Load())
}

// readPublishes handles the packets at the start of b that need no session. forOwner is the number
// of bytes after them that the session's owner may now get. If it is 0, the socket has been paused
// or needs more input. isAttached is false while the connection waits for an owner.
func (k *connectionTracker) readPublishes(w *Worker, b []byte, isAttached bool) (used, forOwner int, err error) {
	if k.publisher == nil && len(b) >= len(pingreq) && [2]byte(b) == pingreq && !(isAttached && k.ViaOwner) {
		used = len(pingreq)
		k.Write(w.turn, k.socket, pingresp[:])
		w.Count(PacketsReceived, 1)
		w.Count(PacketsSent, 1)
	}
	if used == len(b) {
		return used, 0, nil
	}
	if isForPublisher(b[used]) && !k.ViaOwner && k.isCurrent() && k.review(w) {
		if k.isFlushing || k.AwaitsSubscriptions() {
			k.pause()
			return used, 0, nil
		}
		n, err := k.ensurePublisher(w).read(w, b[used:])
		used += n
		if err != nil || used == len(b) || isForPublisher(b[used]) {
			return used, 0, err
		}
	}
	// The owner consumes the next bytes, which invalidates the position of the publisher's scan for
	// pings. Restart the scan. A PINGREQ may then be answered twice, which is harmless.
	if p := k.publisher; p != nil {
		p.rare.lookahead.scanned, p.rare.lookahead.pings = 0, 0
	}
	return used, k.passToOwner(w, b[used:], isAttached), nil
}

var pingreq, pingresp = [2]byte{byte(mqtt.PINGREQ) << 4}, [2]byte{byte(mqtt.PINGRESP) << 4}

// passToOwner returns how many bytes at the start of b may be forwarded to the session's owner.
// Acknowledgements may be forwarded at once. For any other packet, passToOwner pauses the socket
// and returns 0 until the client's earlier messages are flushed.
func (k *connectionTracker) passToOwner(w *Worker, b []byte, isAttached bool) (n int) {
	for n < len(b) && isAck(mqtt.Type(b[n]>>4)) && !k.ViaOwner {
		h, ok, err := mqtt.ParseHeader(b[n:])
		if !ok || err != nil {
			return len(b)
		}
		n = min(n+int(h.Len()), len(b))
	}
	kind := mqtt.Type(b[0] >> 4)
	keepsRoute := (kind == mqtt.SUBSCRIBE || kind == mqtt.UNSUBSCRIBE) && !k.ViaOwner
	goal := flushHandedOver
	isLeaving := kind == mqtt.DISCONNECT && k.isNormalDisconnect(w, b)
	if keepsRoute || isLeaving {
		goal = flushReceived
	}
	switch {
	case n > 0:
		return n
	case !isAttached:
		return len(b)
	case !k.isFlushed(goal):
		// Have the owner discard the will now. The client may reconnect before the flush has ended,
		// and that takeover would publish the will.
		if isLeaving && k.hasWill {
			proxy.DiscardWill(w.turn, k.socket)
		}
		k.pause()
		if !k.isFlushing {
			k.isFlushing = true
			w.awaitFlush(k, goal, func(*netpoll.Turn) {
				k.isFlushing = false
				k.resumeInput()
			})
		}
		return 0
	case !keepsRoute:
		k.ViaOwner = true
		return len(b)
	}
	if h, ok, _ := mqtt.ParseHeader(b); ok {
		return min(int(h.Len()), len(b))
	}
	return len(b)
}

// isNormalDisconnect reports whether the DISCONNECT at the start of b is complete and valid, and
// has the reason code Normal disconnection (0x00). Such a packet discards the will
// ([MQTT-3.14.4-3]).
func (k *connectionTracker) isNormalDisconnect(w *Worker, b []byte) bool {
	h, ok, _ := mqtt.ParseHeader(b)
	p := &w.disconnect
	return ok && int(h.Len()) <= len(b) && p.Decode(k.Version, h.Flags, b[h.Size:h.Len()]) == nil && p.Code == mqtt.Success
}

func (k *connectionTracker) pause() {
	k.socket.Pause()
	k.socket.HoldClose()
}

// resumeInput resumes reading from the socket, unless the socket's handler has its own reason to
// keep it paused.
func (k *connectionTracker) resumeInput() {
	switch h := k.socket.Handler().(type) {
	case nil:
	case *parkedConnection:
		k.lookAhead()
	case *Connection:
		if h.tracking == reattaching {
			k.lookAhead()
		}
	default:
		proxy.Resume(k.socket)
	}
}

// lookAhead resumes reading from a socket whose session has no owner. It uses LookAhead, which
// postpones a close by the client, because only an owner can process that close.
func (k *connectionTracker) lookAhead() {
	k.socket.Resume()
	k.socket.LookAhead()
}

// review derives the client's rights if they may have changed. It returns false if the client is
// refused. The owner of its session then disconnects it.
func (k *connectionTracker) review(w *Worker) bool {
	count := k.b.Access.recheckCount.Load()
	if count == k.reviewCount {
		return k.b.Access.checkExpiry(w.turn, k.identity.full) == nil
	}
	who := k.identity.unpack()
	rights, err := k.ListenerInfo.review(w.turn, k.socket, k.clientID, who)
	if err != nil {
		return false
	}
	previous := k.access
	k.reviewCount, k.access = count, nil
	if rights != nil || who != nil {
		k.access = &rareClientFields{rights: rights, sources: sourcesOf(rights), keptIdentity: k.identity}
	}
	if previous != nil && k.access != nil {
		k.access.sources.Inherit(previous.sources)
	}
	if p := k.publisher; p != nil {
		p.applyAccess(w)
	}
	return true
}

// applyAccess gives the publisher the rights of its connection, and the current quota.
func (p *publisher) applyAccess(w *Worker) {
	p.client.mu.Lock()
	p.client.rare = p.rare.tracker.access
	p.client.mu.Unlock()
	if quotas := p.b.o.Quotas; p.rare.quota != nil || !quotas.Empty() {
		p.rare.quota = quotas.ReassignPublisher(p.rare.quota, p.quotaIdentity(p.client.id()), w.turn.Awake())
	}
}

func (k *connectionTracker) ensurePublisher(w *Worker) *publisher {
	if k.publisher != nil {
		return k.publisher
	}
	p := new(publisher)
	p.Connection = Connection{ListenerInfo: k.ListenerInfo, conn: k.socket, rare: &p.ownRare, version: k.Version, tracking: publishing}
	p.rare.user, p.rare.tracker = k.user, k
	client := &p.ownClient
	client.sess = session.NewPublisher(k.limits, k.clientID, k.negotiated, k.InboundAliases())
	client.activeConn = &p.Connection
	// Setting this flag keeps noteWindowUse from resetting the socket's timer, which belongs to the
	// socket's handler. watchPublisher frees the window instead.
	client.setFlag(holdsWindows, true)
	p.becomeLive(client)
	p.applyAccess(w)
	k.publisher = p
	return p
}

// read is like Connection.Data, and stops before a packet that needs the session.
func (p *publisher) read(w *Worker, b []byte) (used int, err error) {
	k := p.rare.tracker
	p.rare.reattached, p.ownClient.connNumber = k.repeats, k.ConnectionNumber
	p.repeatPause()
	used, err = p.Data(w.turn, b)
	k.SetInboundAliases(p.client.sess.InboundAliases())
	k.heldBytes.Store(uint32(p.client.sess.AliasBytes() + k.HeldOutputSize()))
	w.watchPublisher(k)
	return used, err
}

// repeatPause undoes a Resume by the socket's handler, if the publisher has paused reading.
func (p *publisher) repeatPause() {
	switch {
	case p.pauseReasons == 0:
	case p.pauseReasons == stopRate || p.rare.lookahead.longPause:
		p.conn.LookAhead()
	default:
		p.conn.Pause()
	}
}

// notePublish records that a packet with the given first byte is about to be handled.
func (k *connectionTracker) notePublish(first byte) {
	const qos1 = 0x02
	if mqtt.Type(first>>4) == mqtt.PUBLISH {
		k.isUnflushed, k.hasQoS0, k.isHandedOver = true, k.hasQoS0 || first&qos1 == 0, false
	}
}

// isBusy reports whether a message of the publisher has no outcome yet. p may be nil.
func (p *publisher) isBusy() bool {
	if p == nil || p.ownClient.hasFlag(dead) { // see notePublisherFailure
		return false
	}
	p.ownClient.mu.Lock()
	defer p.ownClient.mu.Unlock()
	return p.ownClient.sess.Unanswered() > 0 || p.rare.resend.unstored.Load() > 0
}

// notePublisherFailure records that a publisher will never acknowledge its remaining messages. It
// may be called from any goroutine, and for any connection.
func (c *Connection) notePublisherFailure() {
	if c.tracking == publishing {
		c.client.setFlag(dead, true)
	}
}

// endPublisher stops the connection's publisher, if there is one, from reading. The messages that
// it has read are still acknowledged, and a failure of one still closes the socket.
func (k *connectionTracker) endPublisher(w *Worker) {
	if p := k.publisher; p != nil {
		p.rare.isStopped = true
		p.cancelLogin()
		p.releaseQuota(w.turn.Awake())
	}
}

// watchPublisher frees the inbound window of the connection's publisher once that is idle.
func (w *Worker) watchPublisher(k *connectionTracker) {
	if k.isWatched {
		return
	}
	k.isWatched = true
	w.publishers = append(w.publishers, k)
	if loop, b := w.turn.Loop(), w.b; len(w.publishers) == 1 {
		// The timer fires once.
		time.AfterFunc(publisherWatchInterval, func() { loop.Do(b.releaseIdlePublishers) })
	}
}

const publisherWatchInterval = 100 * time.Millisecond

func (b *Broker) releaseIdlePublishers(t *netpoll.Turn) {
	w := b.worker(t)
	list := w.publishers
	w.publishers = list[:0]
	for _, k := range list {
		k.isWatched = false
		switch p := k.publisher; {
		case p == nil || p.state != connLive || p.rare.isStopped:
		case p.isBusy():
			w.watchPublisher(k)
		default:
			p.ownClient.mu.Lock()
			p.ownClient.sess.ReleaseIdleWindows()
			p.ownClient.mu.Unlock()
		}
	}
	clear(list[len(w.publishers):])
}

// takeOverFromPublisher switches from the publisher to c, which was just attached to its session on
// this node. Messages from both take the same routes, so no flush is needed. Reading is only paused
// until each of the publisher's messages has an outcome.
func (c *Connection) takeOverFromPublisher(w *Worker) {
	k := c.rare.tracker
	k.endPublisher(w)
	if !k.publisher.isBusy() {
		k.publisher, k.isUnflushed, k.hasQoS0 = nil, false, false
		return
	}
	k.isFlushing = true
	c.PauseReading(StopAnswer)
	c.conn.HoldClose()
	isIdle := func() bool { return !k.publisher.isBusy() }
	w.addFlush(pendingFlush{tracker: k, until: isIdle, done: func(*netpoll.Turn) {
		k.publisher, k.isFlushing = nil, false
		c.ResumeReading(StopAnswer)
		k.resumeInput() // the session may have moved again
	}})
}

// whenPublisherStopped calls done on the connection's loop once the connection's publisher on
// another node has stopped and is flushed. The session's owner calls it before it closes a
// connection, so that the will cannot overtake the client's last messages. The connection may
// already be closed when done runs.
func (c *Connection) whenPublisherStopped(w *Worker, done func(*Worker)) {
	if c.state != connLive || c.tracking != trackedByProxy {
		done(w)
		return
	}
	if r := c.ensureRare(); r.afterPublisherStop == nil {
		r.afterPublisherStop = new([]func(*Worker))
		proxy.StopPublisher(w.turn, c.conn)
		loop := c.conn.Loop()
		// The timer limits the wait, in case the node with the socket does not respond.
		time.AfterFunc(proxy.Timeout, func() { loop.Do(c.finishPublisherStop) })
	}
	*c.rare.afterPublisherStop = append(*c.rare.afterPublisherStop, done)
}

func (c *Connection) finishPublisherStop(t *netpoll.Turn) {
	if c.rare == nil || c.rare.afterPublisherStop == nil {
		return
	}
	callbacks := *c.rare.afterPublisherStop
	c.rare.afterPublisherStop = nil
	for _, done := range callbacks {
		done(c.b.worker(t))
	}
}
