package broker

import (
	"bytes"
	"cmp"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// If the broker causes a disconnect, the client's will is published only if the client does not
// return within Limits.WillGrace. See docs/design/reattach.md.

// reattachGrace is the minimum time for which a session's owner postpones a will if the client's
// socket may still be open on another node.
const reattachGrace = 2 * time.Second

// gracePeriodOf returns the grace period of a will, which may be nil.
func (ws *Wills) gracePeriodOf(will *session.Will) time.Duration {
	if isHostState(will) {
		return 0
	}
	return ws.b.limits.Load().WillGrace
}

// isHostState reports whether a will, which may be nil, is the STATE of a Sparkplug host
// application. It must not be delayed: while the STATE says online, edge nodes send their buffered
// data with QoS 0. Its topic has the namespace prefix in Sparkplug 3.0, and none in 2.2.
func isHostState(will *session.Will) bool {
	if will == nil || !will.Retain {
		return false
	}
	local := tenant.OfTopic(will.Topic).LocalTopic(will.Topic)
	host, isState := bytes.CutPrefix(bytes.TrimPrefix(local, []byte("spBv1.0/")), []byte("STATE/"))
	return isState && !bytes.Contains(host, []byte("/"))
}

// isDelayedByClient reports whether the Will Delay Interval, and not the broker, decides when a
// will is published. The will then counts as a new message. grace is in milliseconds.
func isDelayedByClient(s *session.Session, grace int64) bool {
	return s.Persistent() && int64(s.Will().Delay)*1000 > grace
}

// recordWillDisconnect records the end of the client's connection in its retained will, if it has
// one. The other parameters are as in chooseWillGrace. The caller must hold c.mu.
func (ws *Wills) recordWillDisconnect(c *Client, conn *netpoll.Conn, interrupted bool, grace int64) {
	will := c.sess.Will()
	if will == nil || !will.Retain || isDelayedByClient(&c.sess, grace) {
		return
	}
	var earliest uint64
	lastAlive, failedAt := proxy.LastAlive(conn), proxy.FailedAt(conn)
	if interrupted || lastAlive != 0 {
		lastAlive = cmp.Or(lastAlive, cmp.Or(failedAt, ws.b.Retained.nextVersion())-DetectionMargin)
		earliest = max(c.connNumber, lastAlive)
	}
	if interrupted && failedAt != 0 { // the stream may have stayed open for long
		will.Disconnect = message.DisconnectWindow{Earliest: min(earliest, failedAt), Latest: failedAt}
	}
	if earliest == 0 && c.hasFlag(willGuarded) && will.Disconnect.Latest == 0 {
		if version := ws.b.peers.RankDisconnect(&message.Message{Topic: will.Topic, Sender: c.sess.Sender()}, c.connNumber); version != 0 {
			will.Disconnect = message.DisconnectWindow{Earliest: version - 1, Latest: version}
		}
	}
	ws.recordDisconnect(will, earliest)
	if grace > 0 {
		ws.watchWillTopic(will.Topic, will.Disconnect)
	}
	if c.hasFlag(willGuarded) {
		ws.b.peers.ReportDisconnect(c.id(), c.connNumber, will.Disconnect.Latest)
	}
}

// chooseWillGrace returns the grace period in milliseconds for a connection that is ending.
// interrupted is true if the session is moving or the link to the proxy has failed.
func (c *Connection) chooseWillGrace(client *Client, interrupted bool) int64 {
	grace := c.b.Wills.gracePeriodOf(client.sess.Will())
	switch {
	case interrupted && c.tracking != untracked:
		grace = max(grace, reattachGrace)
	case !interrupted && !client.hasFlag(willInGrace) && c.end != session.ShuttingDown && c.end != session.Redirected:
		grace = 0
	}
	return grace.Milliseconds()
}

// spareWillIfJustReattached applies the will grace period to a connection that is taken over right
// after its reattachment. Such a takeover means that the client reconnected during the failover.
// The client may first have sent a DISCONNECT on the old connection, which would cancel the will,
// but that packet may not have been read yet.
func (c *Connection) spareWillIfJustReattached(w *Worker) {
	if c.rare != nil && c.rare.reattached && w.turn.Now()-int64(c.sinceSeconds)*1000 < reattachGrace.Milliseconds() {
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
		if d := c.client.durable; d == nil || !w.b.peers.WasConnectionLost(d.token) {
			c.client.setFlag(willInGrace, true)
		}
	}
}

// reportSocketClosed is called on the socket's node when a connection ends that the session's owner
// may no longer observe. err is the cause, as in netpoll.Handler.Closed. k may be nil.
func (k *connectionTracker) reportSocketClosed(err error) {
	// A broken connection may have had an unread DISCONNECT.
	if k != nil && k.hasWill && k.Attachment.Token != 0 && !k.IsLeaving() && !errors.Is(err, netpoll.ErrClosed) && !errors.Is(err, netpoll.ErrBroken) {
		k.b.peers.ReportLostConnection(k.Attachment.Token)
	}
}

// publishLostWill runs before a client reconnects. If the client itself ended its previous
// connection, but a failover kept that from being stored, the will is due and is published first.
func (ws *Wills) publishLostWill(w *Worker, c *Client) {
	if w.peers == nil || !c.hasFlag(isDurable) {
		return
	}
	var left disconnectLeftovers
	c.mu.Lock()
	d, will := c.durable, c.sess.Will()
	if d != nil && d.token != 0 && !d.ending && !c.hasFlag(dead) && c.activeConn == nil && will != nil && will.Delay == 0 && w.b.peers.WasConnectionLost(d.token) {
		d.setToken(w, 0)
		c.sess.DropWill()
		left = disconnectLeftovers{will: w.b.Access.filterDueWill(c, will), departure: c.beginCleanup(w, false)}
	}
	c.mu.Unlock()
	w.processLeftovers(c, left)
}

// postponeEndingWill is called when the will of a non-durable session is due. It postpones the will
// if there is a grace period, or if a peer might publish the will too. The grace parameter is the
// grace period in milliseconds.
//
// postponeEndingWill returns nil if it has postponed the will. Otherwise it returns the will, to be
// published now. The caller must hold c.mu.
func (ws *Wills) postponeEndingWill(w *Worker, c *Client, will *session.Will, grace int64) *session.Will {
	switch b := w.b; {
	case will == nil || c.durable != nil:
	case c.hasFlag(willGuarded) && !b.closing.Load() && (grace > 0 || !b.peers.IsConfirmedAlive()):
		ws.holdWill(c, will, w.turn.Awake()+grace)
		return nil
	case grace > 0 && b.closing.Load() && b.peers == nil && b.sessions != nil && ws.storeForRestart(c, will):
		w.MarkDirty()
		return nil
	}
	if will == nil && c.hasFlag(willGuarded) {
		w.b.peers.Disconnected(c.id(), c.connNumber)
	}
	return will
}

// restoredClient is a restored client, and the grace period of its will in milliseconds.
type restoredClient struct {
	client *Client
	grace  int64
}

// postponeRestoredWill postpones the will of a restored session, to give the client time to
// reconnect. The deadlines in n must be in awake time (see Broker.awake). The caller must hold
// c.mu. The result is the grace period in milliseconds.
func (r *shardRestorer) postponeRestoredWill(c *Client, n *session.Snapshot) int64 {
	if n.Will == nil {
		return 0
	}
	now, grace := r.offlineSince(), time.Duration(0)
	// The will is subject to a grace period in two cases. In the first, the client was still
	// connected (n.EndsAt is 0). In the second, the client had disconnected, but its will has no
	// Will Delay Interval. Such a will would have been published at once, so it must have been in
	// its grace period. That period starts again only if the client had no node to reconnect to.
	inGrace := n.EndsAt == 0 || n.Will.Delay == 0
	if inGrace && (n.EndsAt == 0 || !r.b.sessions.Shared() || n.WillAt < now-reattachGrace.Milliseconds()) {
		grace = r.b.Wills.gracePeriodOf(n.Will)
	}
	if n.Token != 0 {
		grace = max(grace, reattachGrace)
	}
	c.setFlag(willInGrace, inGrace && r.b.Wills.gracePeriodOf(n.Will) > 0)
	if inGrace && n.Will.Retain && n.Will.Disconnect.Latest == 0 && !isDelayedByClient(&c.sess, grace.Milliseconds()) {
		n.Will.Disconnect = r.inferDisconnect(n)
	}
	r.b.Wills.watchWillTopic(n.Will.Topic, n.Will.Disconnect)
	if grace > 0 {
		c.sess.PostponeWill(now + grace.Milliseconds())
	}
	return grace.Milliseconds()
}

// inferDisconnect estimates when the connection ended for a session that was stored as connected.
// Normally that is when the shard's previous owner was lost. It is earlier if the node with the
// socket had failed before that.
func (r *shardRestorer) inferDisconnect(n *session.Snapshot) message.DisconnectWindow {
	window := r.disconnect
	if n.Token != 0 && n.LastSeen.ConnectedAt != 0 && r.b.peers != nil {
		age := time.Duration(r.b.clock.Now()-int64(n.LastSeen.ConnectedAt)*1000) * time.Millisecond
		if version := r.b.peers.LastHadSocket(uint8(n.Token), max(age, 0)); version != 0 {
			window.Earliest = min(window.Earliest, version)
		}
	}
	return window
}

// startTimer schedules the will and the expiry of a restored session, once its shard is served.
func (r *sessionRestorer) startTimer(x restoredClient) {
	r.mu.Lock()
	serving := r.mu.serving
	if !serving {
		r.mu.clients = append(r.mu.clients, x)
	}
	r.mu.Unlock()
	if serving {
		r.b.scheduleExpiry(x.client)
	}
}

// startTimers schedules the wills and the expiry of the restored sessions. The grace periods start
// now, because clients could not connect during the restore.
func (r *sessionRestorer) startTimers() {
	now := r.b.awake()
	r.mu.Lock()
	clients := r.mu.clients
	r.mu.clients, r.mu.serving = nil, true
	r.mu.Unlock()
	for _, x := range clients {
		x.client.mu.Lock()
		if x.grace > 0 && x.client.hasFlag(willInGrace) {
			x.client.sess.PostponeWill(now + x.grace)
		}
		x.client.mu.Unlock()
		r.b.scheduleExpiry(x.client)
	}
}
