package broker

import (
	"errors"
	"io"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// onDisconnect handles a DISCONNECT packet. It returns io.EOF so that the connection is closed
// without lingering: the client sends nothing more, and either closes its side or waits for the
// server to close ([MQTT-3.14.4-1], [MQTT-3.14.4-2]).
func (c *Connection) onDisconnect(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.disconnect
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	if client := c.client; client != nil {
		client.mu.Lock()
		err := client.sess.Disconnect(p)
		client.mu.Unlock()
		if err != nil {
			return err
		}
		c.end = session.ClientDisconnected
	}
	c.becomeClosing()
	c.detach(w)
	return io.EOF
}

// detach separates the connection from its client. The session goes offline or ends, and the will
// message is published if it is due. Further calls do nothing.
func (c *Connection) detach(w *Worker) { c.detachClient(w, false) }

// detachClient implements detach. interrupted is true if the session is moving to another node or
// the link to the proxying node has failed. In both cases the client's socket may still be open.
func (c *Connection) detachClient(w *Worker, interrupted bool) {
	client := c.client
	if client == nil || c.tracking == publishing {
		return
	}
	c.client = nil
	now := w.turn.Awake()
	c.releaseQuota(now)
	client.mu.Lock()
	w.deliverBroadcasts(client)
	client.activeConn = nil
	if interrupted && c.tracking != untracked {
		c.ensureRare().resend.movedAt.Store(uint64(client.sess.FirstUnanswered()))
	}
	w.b.Directory.noteDisconnect(w, c, client, interrupted)
	w.b.Events.reportConnection(w, c, client, ConnectionEvent{Cause: c.end})
	if client.hasFlag(dead) && client.durable != nil { // the session has moved to another node
		client.sess.Close(now, c.end) // so that late deliveries see the session as offline
		client.setOnline(w.b, false)
		late := w.b.leave(w, client, SessionMoved) // a SUBSCRIBE may have finished during the move
		client.mu.Unlock()
		w.processLeftovers(client, late)
		w.countConnected(client, -1)
		w.Count(Disconnects+Counter(c.end), 1)
		c.announceDetach(w, client, interrupted)
		return
	}
	if owed := client.readRare().replay; owed != nil {
		owed.posted = false // a pending resumeRetainedReplay task will do nothing
	}
	client.setOnline(w.b, false)
	w.endSpans(client)
	isMoving := interrupted && c.tracking != untracked && c.end == session.ShuttingDown
	w.recordConnection(history.Disconnected, client, isMoving)
	end, guarded := c.closeSession(w, client, interrupted)
	if g := client.Consumers(); g != nil {
		g.Detach(c.end)
	}
	reason := SessionOffline
	if end.Ends {
		reason = SessionEnded
	}
	left := w.b.leave(w, client, reason)
	left.will, left.guarded, left.record = end.Will, guarded, w.b.Wills.takeRecord(client)
	who, number := client.identity(), w.b.Events.eventNumber(w, client)
	client.mu.Unlock()
	w.countConnected(client, -1)
	w.Count(Disconnects+Counter(c.end), 1)
	if !interrupted {
		w.b.Access.flapping.CountDisconnect(w.turn.Now(), client.id(), c.end, w.b.o.Log)
	}
	if w.traced() {
		w.traceEvent(c, insight.TraceEvent{What: "disconnected", Client: client.id(), Detail: c.end.String()})
	}
	if c.debugEnabled() {
		attrs := []any{"client", client.id(), "cause", c.end.String()}
		if who != nil && who.User != "" && c.user() == "" { // the connection has no client any more
			attrs = append(attrs, "user", who.User)
		}
		c.Log(slog.LevelDebug, "disconnected", attrs...)
	}
	if !isMoving {
		w.b.Events.announceDisconnect(w, c, client, who, number)
	}
	c.announceDetach(w, client, interrupted)
	w.processLeftovers(client, left)
	if end.Ends {
		w.expire(client, now)
		return
	}
	w.b.scheduleExpiry(client)
}

// announceDetach publishes the client's offline status, unless its socket is to be reattached.
func (c *Connection) announceDetach(w *Worker, client *Client, interrupted bool) {
	if !interrupted || c.tracking == untracked {
		w.b.Presence.Disconnected(statusWorker{w}, c.conn, client.id(), c.end)
	}
}

// announceUnattachedClose publishes the offline status for a tracked socket that closes between two
// owners of its session. k may be nil.
func (k *connectionTracker) announceUnattachedClose(t *netpoll.Turn, socket *netpoll.Conn, err error) {
	if k == nil {
		return
	}
	cause := session.Lost
	if k.b.closing.Load() {
		cause = session.ShuttingDown
	} else if errors.Is(err, netpoll.ErrClosed) {
		cause = session.NodeDown
	}
	k.b.Presence.Disconnected(statusWorker{k.b.worker(t)}, socket, k.clientID, cause)
}

// closeSession takes the session offline. The second result is the client's connection number if
// peers hold a copy of the will, and 0 otherwise. The caller must hold the client's mutex.
func (c *Connection) closeSession(w *Worker, client *Client, interrupted bool) (end session.CloseResult, guarded uint64) {
	grace := c.chooseWillGrace(client, interrupted)
	w.b.Wills.recordWillDisconnect(client, c.conn, interrupted, grace)
	if d := client.durable; d != nil {
		end = client.sess.CloseWithGrace(w.turn.Awake(), c.end, grace)
		if end.Will != nil && d.token != 0 { // in case this node loses the shard before the commit
			w.b.peers.ReportLostConnection(d.token)
		}
		d.restored = d.last
		if !interrupted {
			d.setToken(w, 0)
		}
		d.expectReattach(w.turn.Now())
		if d.mayBeParked() {
			w.b.Shards.suspended.add(d)
		}
		if client.load() > 0 || client.Consumers() != nil {
			d.requestReattach()
		}
	} else {
		end = client.sess.Close(w.turn.Awake(), c.end)
	}
	end.Will = w.b.Wills.postponeEndingWill(w, client, w.b.Access.filterDueWill(client, end.Will), grace)
	if client.hasFlag(willGuarded) {
		guarded = client.connNumber
	}
	client.setFlag(willGuarded, false)
	client.setFlag(willInGrace, grace > 0)
	return end, guarded
}
