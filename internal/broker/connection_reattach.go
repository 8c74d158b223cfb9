package broker

import (
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file keeps a client connected when another node becomes the owner of its session. See
// docs/design/reattach.md.

// trackingMode describes whether and how a Connection is reattached when its session moves to
// another node.
type trackingMode uint8

const (
	untracked      trackingMode = iota // the connection closes when its session moves
	trackedHere                        // this node has the socket; see rareConnectionFields.tracker
	trackedByProxy                     // another node has the socket, and expects proxy frames
	reattaching                        // established, but not attached to its session
	replaced                           // another handler has taken over the socket
	publishing                         // belongs to a publisher; not the socket's handler
)

// connectionTracker is a proxy.Tracker, together with what the node needs to rebuild the
// connection.
type connectionTracker struct {
	proxy.Tracker
	*ListenerInfo
	publisherState
	// registeredAt is ConnectionNumber as of socketRegistry.add; guarded by socketRegistry.
	registeredAt   uint64
	negotiated     session.Negotiated
	clientID, user string
	identity       keptIdentity // empty if Connection.newIdentity can rebuild it
	connect        []byte       // body of the CONNECT that reattaches the connection
	hasWill        bool
	timedOut       bool // the keep alive expired while the connection was parked
}

// newTracker returns a tracker for the connection. identity may be nil.
func newTracker(c *Connection, pending *handshake, identity *ClientIdentity) *connectionTracker {
	p := *pending.packet
	p.ClientID, p.CleanStart, p.HasWill, p.HasUsername, p.HasPassword = []byte(pending.id()), false, false, false, false
	packet := p.Append(nil, c.version)
	h, _, _ := mqtt.ParseHeader(packet)
	k := &connectionTracker{ListenerInfo: c.ListenerInfo, clientID: pending.id(), user: c.user(), connect: packet[h.Size:]}
	k.Version, k.hasWill = c.version, pending.packet.HasWill
	k.socket, k.limits = c.conn, &c.b.limits.Load().Session
	k.KeepAlive, k.negotiated = k.limits.KeepAliveOf(&p), k.limits.Negotiate(&p)
	if identity != nil && needsIdentity(identity) {
		k.identity = keepIdentity(identity, pending.rights)
	}
	return k
}

func (w *Worker) trackerOptions() proxy.InputOptions {
	return proxy.InputOptions{Scratch: &w.trackedPublish, MaxTopicAlias: int(w.b.limits.Load().Session.TopicAliasMaximum), SavesMemory: w.b.memoryPressure.Load()}
}

// canTrack reports whether a connection to this node qualifies for reattachment.
func (b *Broker) canTrack(pending *handshake) bool {
	return b.Shards.owners != nil && (b.o.Access == nil || b.Access.rechecker != nil) && b.limits.Load().Session.ExpiryOf(pending.packet) > 0
}

// newToken returns the reattachment token to store with the session for a new connection. Its low
// byte names the node that has the socket. It is 0 if the connection cannot be reattached.
func (b *Broker) newToken(pending *handshake) uint64 {
	var node uint8
	switch {
	case pending.origin == fromTrackingProxy:
		node = uint8(proxy.NodeOf(pending.c.conn))
	case pending.origin == fromSocket && b.canTrack(pending):
		node = uint8(b.peers.NextConnectionNumber())
	default:
		return 0
	}
	return (rand.Uint64()|1)<<8 | uint64(node)
}

// expectReattach lets an offline session queue more messages than its normal limit, up to the limit
// for bursts. The higher limit applies for as long as the session's connection can still be
// reattached. Only a session with a reattachment token (see newToken) can be reattached. The caller
// must hold the client's mutex.
func (d *durableSession) expectReattach(now int64) {
	until := int64(0)
	if d.token != 0 {
		until = now + proxy.Timeout.Milliseconds()
	}
	d.c.sess.ExpectReattach(until)
	d.awaitsReattach = d.token != 0
}

// releaseConnack sends the buffered CONNACK and the packets after it. It is called once the
// session, including its reattachment token, is committed.
func (c *Connection) releaseConnack(token uint64) {
	c.conn.Uncork()
	if c.tracking == trackedHere {
		c.rare.tracker.Attachment.Token = token
	}
}

// isRepeated reports whether a previous owner of the session may already have delivered this QoS 1
// message. If so, a temporary failure must not be reported as a rejection. The client does not know
// that the message is being processed a second time, and would wrongly conclude from a rejection
// that the message had no effect.
func (c *Connection) isRepeated(p *mqtt.Publish) bool {
	return p.Dup && p.QoS == 1 && c.version == mqtt.V5 && c.rare != nil && c.rare.reattached
}

// trackInput passes complete packets from the client to the connection's tracker, if it has one.
func (c *Connection) trackInput(w *Worker, packets []byte) {
	if c.tracking == trackedHere {
		c.rare.tracker.ObserveInput(packets, w.trackerOptions())
	}
}

// describeDelivery tells the connection's tracker which QoS 1 message is sent next.
func (c *Connection) describeDelivery(w *Worker, d session.ObservedDelivery) {
	switch {
	case d.Number == 0:
	case c.tracking == trackedHere:
		c.rare.tracker.ObserveDescription(d)
	default:
		c.conn.Send(w.turn, w.turn.End(proxy.AppendDescription(w.turn.Begin(proxy.FrameSizes[proxy.FrameDescription]), d)))
	}
}

// reportIfFlushed permits reattachment if this node buffers no messages for another node.
func (c *Connection) reportIfFlushed(t *netpoll.Turn) {
	if c.tracking == trackedByProxy && !c.b.peers.BuffersForLivePeer() {
		proxy.SendUrgent(t, c.conn, []byte{proxy.FrameFlushed})
	}
}

const (
	// pauseTimeout limits how long a planned shard move waits for the broker to process the
	// publishes that it has already read from connected clients.
	pauseTimeout = 250 * time.Millisecond
	// receiptTimeout limits the next wait in a planned shard move, which lasts until the QoS 0
	// messages from the paused clients have reached the peers.
	receiptTimeout = time.Second
)

func (c *Client) isReadyToMove() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.durable
	return c.activeConn == nil || d == nil || d.shard.Closed() || d.inputPaused && c.sess.Unanswered() == 0 && d.shard.Passed(d.gen)
}

// pauseForMove stops the connection's input at a packet boundary. If the client then closes its
// socket, the close is reported to the next owner. This node could no longer commit the will, and
// the next owner would discard it if the client returned within the grace period.
func (c *Connection) pauseForMove(t *netpoll.Turn) {
	if c.state != connLive {
		return
	}
	// leaveSession reports this too, but a busy node may get there after the proxy has given up.
	c.client.mu.Lock() // keeps a concurrent acknowledgement's FrameBuffering from being overtaken
	c.reportIfFlushed(t)
	c.client.mu.Unlock()
	switch c.tracking {
	case trackedHere:
		c.PauseReading(stopLeaving)
		c.conn.HoldClose()
		c.markInputPaused()
	case trackedByProxy:
		c.ensureRare().pauseRequested = true
		proxy.Send(t, c.conn, []byte{proxy.FramePause})
	}
}

// acceptPause reports whether b starts with the proxying node's confirmation of the pause that
// pauseForMove requested. If so, it marks the session's input as paused.
func (c *Connection) acceptPause(b []byte) bool {
	if b[0] != proxy.FramePause || c.rare == nil || !c.rare.pauseRequested {
		return false
	}
	c.markInputPaused()
	return true
}

func (c *Connection) markInputPaused() {
	c.client.mu.Lock()
	defer c.client.mu.Unlock()
	if d := c.client.durable; d != nil {
		d.inputPaused = true
	}
}

// leaveSession detaches a connection from a session that this node no longer serves. A tracked
// connection (see trackingMode) is reattached to the session's next owner. Any other connection
// closes without a DISCONNECT, because some clients never reconnect after receiving one.
func (c *Connection) leaveSession(t *netpoll.Turn) {
	if c.state != connLive {
		return
	}
	w := c.b.worker(t)
	c.end = session.ShuttingDown
	c.becomeClosing()
	c.detachClient(w, true)
	c.reportIfFlushed(t)
	if c.tracking == trackedHere && c.rare.tracker.Attachment.Token != 0 {
		c.tracking, c.pauseReasons = replaced, 0
		c.rare.tracker.isUnflushed, c.rare.tracker.hasQoS0, c.rare.tracker.isHandedOver = true, true, false
		c.b.sockets.add(c.rare.tracker)
		w.reattach(c.conn, c.rare.tracker, nil)
		return
	}
	if c.conn.Multiplexed() && c.conn.IsCorked() { // the client has no CONNACK yet
		proxy.RequestRetry(t, c.conn)
	}
	if c.tracking == trackedByProxy {
		proxy.Send(t, c.conn, []byte{proxy.FrameMoved})
	}
	c.conn.Close(t)
}

// reattach installs a new handler on a socket that has lost its session. The handler attaches the
// socket to the session's next owner. If err is not nil, reattach closes the socket with that error
// instead. reattach must not be called while the socket's input is being handled.
func (w *Worker) reattach(socket *netpoll.Conn, k *connectionTracker, err error) {
	if err != nil || !w.park(socket, k) {
		w.beginReattach(socket, k, err)
	}
}

// beginReattach is like reattach, but never lets the socket wait for its turn.
func (w *Worker) beginReattach(socket *netpoll.Conn, k *connectionTracker, err error) {
	c := &Connection{ListenerInfo: k.ListenerInfo, conn: socket, version: k.Version, tracking: reattaching}
	c.rare = &rareConnectionFields{user: k.user, tracker: k}
	socket.SetHandler(c)
	c.Log(slog.LevelDebug, "reattaching connection to the node that now owns its session", "client", k.clientID)
	var pending *handshake
	if err == nil {
		pending, err = c.prepareReattach(k)
	}
	if err != nil {
		c.refuseReattach(w, k.clientID, err)
		return
	}
	socket.SetAlarm(proxy.Timeout + connectGracePeriod)
	if w.reattaching == nil {
		w.reattaching = map[*Connection]struct{}{}
	}
	w.reattaching[c] = struct{}{}
	k.Urgent = false
	w.reattachQueueOf(k).addActive(1)
	pending.run(w, stepReview)
}

// finishReattach records that a session owner has accepted the connection. It runs on the node that
// has the socket.
func (w *Worker) finishReattach(c *Connection) {
	w.Count(Reattached, 1)
	w.reattachQueueOf(c.rare.tracker).progressAt, w.reattachedAt = w.turn.Awake(), w.turn.Awake()
	w.endReattach(c)
	if c.rare.tracker.timedOut { // the owner can now publish the will
		c.end = session.KeepAliveExpired
		c.conn.Close(w.turn)
	}
}

// readWhileReattaching implements Data for a socket that waits for an owner.
func (c *Connection) readWhileReattaching(w *Worker, b []byte) (int, error) {
	used, forOwner, err := c.rare.tracker.readPublishes(w, b, false)
	if forOwner > 0 {
		c.rare.tracker.pause()
	}
	return used, err
}

// HungUp implements netpoll.HangupHandler.
func (c *Connection) HungUp(*netpoll.Turn) {
	if c.isUnattachedSocket() && c.conn.InputBufferSize() == 0 {
		c.rare.tracker.reportSocketClosed(io.EOF)
	}
}

// isUnattachedSocket reports whether c is being reattached, and this node has its socket.
func (c *Connection) isUnattachedSocket() bool {
	return c.tracking == reattaching && c.rare.tracker != nil && c.state == connWaiting
}

// expectsOwner reports whether the connection is being reattached, and should keep waiting. A slow
// owner is no reason to close it, because a reconnect would add to that owner's load.
func (c *Connection) expectsOwner(w *Worker) bool {
	if c.tracking != reattaching || c.conn.Multiplexed() {
		return false
	}
	q := w.reattachQueueOf(c.rare.tracker)
	return q.mayWait(w.turn.Awake(), w.b.peers.HasOwner(q.shard))
}

// endReattach passes the turn of a connection that has been reattached or closed to the next one.
func (w *Worker) endReattach(c *Connection) {
	if _, ok := w.reattaching[c]; !ok {
		return
	}
	delete(w.reattaching, c)
	if len(w.reattaching) == 0 {
		w.reattaching = nil
	}
	q := w.reattachQueueOf(c.rare.tracker)
	q.addActive(-1)
	q.schedule()
}

var errNodeStopping = errors.New("the node is shutting down")

// prepareReattach puts the unanswered packets back into the socket's input, and returns the CONNECT
// that reattaches the connection.
func (c *Connection) prepareReattach(k *connectionTracker) (*handshake, error) {
	if c.b.closing.Load() {
		return nil, errNodeStopping
	}
	input, err := k.TakeRequests(c.b.awake())
	if err != nil {
		return nil, err
	}
	c.conn.Pause()
	c.conn.Unread(input)
	k.repeats = k.repeats || len(input) > 0
	pending := &handshake{c: c, packet: new(mqtt.Connect), body: k.connect, hold: connectPaused, reattach: k.NewRequest()}
	c.rare.peer = k.identity.unpack()
	if c.rare.peer == nil {
		c.rare.peer = c.newIdentity(k.clientID, "")
	}
	pending.accessVersion = c.b.Access.versions.seen.Load()
	return pending, pending.packet.Decode(k.connect)
}

var (
	errSessionTaken  = errors.New("in the meantime, either the session ended, another connection used the session, or the client's will message was published")
	errStaleOwner    = errors.New("the session has moved to yet another node in the meantime")
	errLimitsChanged = errors.New("the broker's limits have changed since they were sent to the client in CONNACK")
)

// checkReattach returns an error unless the connection being reattached is the one that was last
// attached to the client's session. It returns nil for a nil request. The caller must hold the
// client's mutex.
func checkReattach(r *proxy.ReattachRequest, c *Client, resumed bool) error {
	switch d := c.durable; {
	case r == nil:
	case !resumed || d == nil || d.ending || d.token != r.Token:
		return errSessionTaken
	case d.shard.Term < r.Term:
		return errStaleOwner
	}
	return nil
}

// applyReattach attaches the connection's state to the session. The caller must hold the client's
// mutex.
func applyReattach(r *proxy.ReattachRequest, c *Client, now int64, p *mqtt.Connect) (session.ConnectResult, error) {
	if c.sess.Limits().DigestAnnounced(p.Version) != r.Limits {
		return session.ConnectResult{}, errLimitsChanged
	}
	r.State.ForgetNumbersAbove(c.durable.restored)
	return c.sess.Reattach(now, p, r.State)
}

// refuseReattach closes a connection that cannot be reattached to its session.
func (c *Connection) refuseReattach(w *Worker, clientID string, err error) {
	c.Log(slog.LevelInfo, "connection closed: cannot reattach it to its session", "client", clientID, "detail", err.Error())
	if c.conn.Multiplexed() {
		proxy.Send(w.turn, c.conn, []byte{proxy.FrameRefused})
	}
	c.becomeClosing()
	c.conn.Close(w.turn)
}
