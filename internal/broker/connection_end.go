package broker

import (
	"io"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// onDisconnect takes the client's goodbye. It gives io.EOF: the client closes its side, or waits
// for us to ([MQTT-3.14.4-1], [MQTT-3.14.4-2]), so nothing is left to linger for.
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
		c.end = session.Goodbye
	}
	c.state = linkEnding
	c.detach(w)
	return io.EOF
}

// detach takes the link from its client: the session goes on without a connection or ends,
// the will is published or not. Calling it again does nothing.
func (c *Connection) detach(w *Worker) {
	client := c.client
	if client == nil {
		return
	}
	c.client = nil
	now := w.turn.Awake()
	c.leave(now)
	client.mu.Lock()
	client.link = nil
	if client.is(dead) { // its session goes on at another node
		client.sess.Close(now, c.end) // and what others still do about it here finds no connection
		client.mark(online, false)
		client.mu.Unlock()
		w.b.connected.Add(-1)
		w.Count(Disconnects+Counter(c.end), 1)
		return
	}
	if owed := client.has().replay; owed != nil {
		owed.posted = false // the next link gets the client after the mail of now
	}
	client.mark(online, false)
	w.endSpans(client)
	w.recordConnection(history.Disconnected, client)
	end := client.sess.Close(now, c.end)
	end.Will = w.b.lastWish(client, end.Will)
	guarded := uint64(0)
	if client.is(willGuarded) {
		guarded = client.since
		client.mark(willGuarded, false)
		if end.Will != nil && !w.b.peers.Vouched() && !w.b.closing.Load() {
			w.b.holdWill(client, end.Will)
			end.Will = nil
		} else {
			w.b.peers.Disconnected(client.id(), client.since)
		}
	}
	if g := client.Consumers(); g != nil {
		g.Detach(c.end)
	}
	var left disconnectLeftovers
	if end.Ends {
		left = w.endSession(client)
	} else {
		left.departure = client.beginCleanup(false)
		left.moved = client.takeShared(false)
	}
	left.will, left.guarded = end.Will, guarded
	who := client.has().who
	client.mu.Unlock()
	w.b.connected.Add(-1)
	w.Count(Disconnects+Counter(c.end), 1)
	if w.traced() {
		w.note(c, TraceEvent{What: "disconnected", Client: client.id(), Detail: c.end.String()})
	}
	if c.debugs() {
		c.Log(slog.LevelDebug, "disconnected", "client", client.id(), "cause", c.end.String())
	}
	c.tellDisconnected(w, client, who, c.end)
	w.giveAwayLeftovers(client, left)
	if end.Ends {
		w.expire(client, now)
		return
	}
	w.b.scheduleExpiry(client)
}

// endSession makes the router forget the client's subscriptions and discards the session. It
// gives what others may have of it. The caller holds c.mu.
func (w *Worker) endSession(c *Client) (left disconnectLeftovers) {
	for s := range c.sess.All() {
		w.b.removeRoute(s)
		w.recordSubscription(history.Unsubscribed, s)
	}
	c.forgiveAll()
	left.departure = c.beginCleanup(true)
	left.moved = c.takeShared(true)
	w.recordUnacknowledged(c)
	left.will = w.b.lastWish(c, c.sess.End())
	return left
}

// takeShared takes out of the session what others may have, and the client's consumers out of their
// groups. In a cluster a durable member keeps what waits for it at QoS 2: leaving one session and
// entering another are changes of two logs, and either may have another leader in between. The
// caller holds c.mu.
func (c *Client) takeShared(ends bool) []session.ReturnedMessage {
	var stays func(any) bool
	if !ends && c.durable != nil && c.durable.shard.Shared() {
		stays = func(source any) bool { _, shared := source.(*sharedSubscriptionSource); return shared }
	}
	taken := c.sess.TakeShared(ends, stays)
	if g := c.Consumers(); g != nil {
		taken = g.Leave(taken, ends)
	}
	return taken
}
