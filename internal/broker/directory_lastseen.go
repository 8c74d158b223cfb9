package broker

import (
	"net"
	"net/netip"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// This file records when, why and from where clients last disconnected. See "Last seen" in
// docs/design/sessions.md.

// RecentConnections returns the connections of a client that ended last on this node, newest
// first. It is safe for concurrent use.
func (dir *Directory) RecentConnections(clientID string) []insight.EndedConnection {
	return dir.ended.List(clientID)
}

// lastSeen returns the record of a persistent session, or nil if it has none. The caller must hold
// c.mu.
func (c *Client) lastSeen() *session.LastSeen {
	if c.durable != nil {
		return &c.durable.lastSeen
	}
	return c.readRare().lastSeen
}

// noteConnect records the address of a persistent session's new connection. That cannot wait for
// the disconnect: a closed socket has no address, and the node may crash first. The caller must
// hold c.mu.
func (dir *Directory) noteConnect(w *Worker, c *Client, reattached bool) {
	if c.lastSeen() == nil {
		c.ensureRare().lastSeen = new(session.LastSeen)
	}
	seen := c.lastSeen()
	seen.At, seen.Cause = 0, session.NodeDown
	if !reattached {
		seen.ConnectedAt = uint32(w.turn.Now() / 1000)
	}
	seen.SetAddress(w.addressOf(c.activeConn, c))
	if c.durable != nil {
		c.durable.reattached = reattached
	}
}

// noteDisconnect records the end of the connection c. interrupted is as in detachClient. The caller
// must hold the client's mutex.
func (dir *Directory) noteDisconnect(w *Worker, c *Connection, client *Client, interrupted bool) {
	ended := insight.EndedConnection{Since: client.connectedSince(c)}
	seen := &ended.LastSeen
	if stored := client.lastSeen(); stored != nil && client.sess.Persistent() {
		seen = stored
	} else {
		seen.SetAddress(w.addressOf(c, client))
	}
	seen.At, seen.Cause = w.turn.Now(), c.end
	if interrupted && c.end == session.Lost {
		seen.Cause = session.NodeDown // the node with the client's socket has failed
	}
	if moves := interrupted && c.tracking != untracked && c.end == session.ShuttingDown; !moves {
		ended.LastSeen = *seen
		dir.ended.Record(client.id(), ended)
	}
}

// addressOf is like remoteAddress, but does not allocate for IPv4. The result is invalid if the
// address is unknown. The caller must hold the client's mutex.
func (w *Worker) addressOf(c *Connection, client *Client) netip.AddrPort {
	var at net.Addr
	if who := client.identity(); who != nil && who.Remote != nil {
		at = who.Remote
	} else {
		at = c.conn.RemoteAddrIn(&w.address)
	}
	tcp, _ := at.(*net.TCPAddr)
	return tcp.AddrPort()
}

// connectedSince returns when the client's connection was first accepted, in milliseconds on the
// node's clock. The caller must hold c.mu.
func (c *Client) connectedSince(connection *Connection) int64 {
	if d := c.durable; d != nil && d.reattached && d.lastSeen.ConnectedAt != 0 {
		return int64(d.lastSeen.ConnectedAt) * 1000
	}
	return int64(connection.sinceSeconds)*1000 + 4*int64(connection.sinceFraction)
}
