package broker

import (
	"errors"
	"log/slog"
	"net"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file connects the broker to package proxy, at both ends of a proxied connection.

// SessionOwners locates and connects to the node that serves a durable session. Callbacks are
// invoked at most once, from any goroutine, and must not block.
type SessionOwners interface {
	proxy.Owners
	// Serves passes true to the callback once this node serves the shard, or false once the shard
	// is assigned to another node.
	Serves(shard int, done func(here bool))
	// Term returns the Raft term in which this node leads a shard that it is opening.
	Term(shard int) uint64
}

// IdentityCodec is an Access that can pass an authenticated ClientIdentity on to another node.
type IdentityCodec interface {
	RightsRechecker
	// Encode encodes the identity of an authenticated client.
	Encode(p *ClientIdentity) ([]byte, error)
	// Decode decodes an identity on the receiving node, which then passes it to Review.
	Decode(peer []byte) (*ClientIdentity, error)
}

// errPeerCodec indicates that the configured Access does not implement IdentityCodec, so clients
// cannot be proxied.
var errPeerCodec = errors.New("the authentication provider does not support passing client identities between nodes")

// errLongConnect can occur only if limits.max_connect_size is set far above its default.
var errLongConnect = errors.New("cannot forward a CONNECT of 16 MiB or more to another node; use a smaller will message")

// closeForRetry closes a connection whose session this node does not own. It sends no CONNACK, so
// that the client reconnects.
func (c *Connection) closeForRetry(w *Worker) {
	c.Log(slog.LevelDebug, "the client's session has moved to another node")
	if c.conn.Multiplexed() {
		proxy.RequestRetry(w.turn, c.conn)
	}
	c.becomeClosing()
	c.conn.Close(w.turn)
}

// forwardedConnect implements proxy.Connect.
type forwardedConnect struct {
	connection *Connection
	connect    *handshake
	tracker    *connectionTracker // nil if the connection cannot be reattached
}

// encodeHeader encodes the client's identity and CONNECT for the node that owns its session.
func (f *forwardedConnect) encodeHeader(discards bool) (hello []byte, err error) {
	c := f.connect
	v := proxy.Header{
		Assigned: c.assigned, Step: c.lastAuthStep, HasWill: c.packet.HasWill, Tracks: f.tracker != nil, Reattach: c.reattach, Connect: c.body,
		IsNewSession: c.isNewSession, Discards: discards, AccessVersion: c.accessVersion, Refusal: asRefusal(c.refusal),
	}
	if v.Peer, err = f.connection.b.Access.encodeIdentity(f.connection.ensureRare().peer); err != nil {
		return nil, err
	}
	hello = v.Encode()
	if len(hello) > netpoll.MaxMuxFrame {
		return nil, errLongConnect
	}
	return hello, nil
}

func (f *forwardedConnect) Prepare(t *netpoll.Turn, discards bool) ([]byte, proxy.ProxiedClient) {
	c, w := f.connection, f.connection.b.worker(t)
	if f.connect.review(w) != nil && f.connect.reattach == nil {
		f.connect.resume(w, nil) // refuses the client
		return nil, nil
	}
	f.connect.refuseIfReplaced() // the owner may not know of the replacement yet
	header, err := f.encodeHeader(discards)
	if err != nil {
		c.Log(slog.LevelError, "failed to forward the client to the node that owns its session", "client", f.connect.id(), "error", err)
		c.closeForRetry(w)
		return nil, nil
	}
	client := &forwardedClient{ListenerInfo: c.ListenerInfo, id: f.connect.id(), tracker: f.tracker, hasNewID: f.connect.hasNewID()}
	if f.tracker != nil {
		client.identity = f.tracker.identity
	} else if identity := c.rare.peer; identity != nil && needsIdentity(identity) {
		client.identity = keepIdentity(identity, f.connect.rights)
	}
	return header, client
}

func (f *forwardedConnect) IsPending() bool {
	return f.connect.isWaiting() && !f.connect.local
}

func (f *forwardedConnect) MustWait(shard int) bool {
	return f.connection.b.Shards.mustWait(shard, f.connect)
}
func (f *forwardedConnect) Release() { f.connection.rare.handshake = nil }

func (f *forwardedConnect) ServeHere(t *netpoll.Turn, local bool) {
	f.connect.local = local
	f.connect.resume(f.connection.b.worker(t), nil)
}

func (f *forwardedConnect) MarkNewSession() { f.connect.isNewSession = true }

func (f *forwardedConnect) MarkUnprobed() { f.connect.isUnprobed = true }

func (f *forwardedConnect) Accepted(t *netpoll.Turn) (stale bool) {
	b := f.connection.b
	if f.connect.reattach != nil {
		b.worker(t).finishReattach(f.connection)
	}
	return f.connect.reviewCount != b.Access.recheckCount.Load()
}

func (f *forwardedConnect) IsProgressing(t *netpoll.Turn) bool {
	return f.connection.expectsOwner(f.connection.b.worker(t))
}

func (f *forwardedConnect) TimedOut(t *netpoll.Turn) {
	w := f.connection.b.worker(t)
	if f.connect.reattach != nil {
		w.reattachQueueOf(f.tracker).closeStranded()
	}
	f.connection.Log(slog.LevelInfo, "connection closed: no node is currently serving the client's session", "client", f.connect.id())
	w.Count(ConnectsRefused, 1)
	f.connection.closeForRetry(w)
}

// forwardedClient implements proxy.ProxiedClient. It replaces the Connection of a proxied socket.
type forwardedClient struct {
	*ListenerInfo
	id       string
	identity keptIdentity       // empty if it can be rebuilt; see needsIdentity
	tracker  *connectionTracker // nil if the connection cannot be reattached
	hasNewID bool               // see handshake.hasNewID
}

func (p *forwardedClient) ID() string       { return p.id }
func (p *forwardedClient) Listener() string { return p.listener }

func (p *forwardedClient) Attached(t *netpoll.Turn, socket *netpoll.Conn, isNew bool) {
	p.b.sockets.add(p.tracker)
	if isNew && !p.hasNewID {
		p.b.Presence.Connected(statusWorker{p.b.worker(t)}, socket, p.id, p.identity.unpack())
	}
}

func (p *forwardedClient) ReadPublishes(t *netpoll.Turn, b []byte) (used, forOwner int, err error) {
	return p.tracker.readPublishes(p.b.worker(t), b, true)
}

func (p *forwardedClient) WhenFlushed(t *netpoll.Turn, done func(*netpoll.Turn)) {
	p.tracker.whenFlushed(p.b.worker(t), p.tracker.goalBeforeClose(), done)
}

func (p *forwardedClient) TimeOut(t *netpoll.Turn) {
	w := p.b.worker(t)
	p.tracker.ensurePublisher(w).timeOut(w)
}

func (p *forwardedClient) SocketClosed(t *netpoll.Turn, socket *netpoll.Conn, cause session.DisconnectCause, err error) {
	p.b.Presence.Disconnected(statusWorker{p.b.worker(t)}, socket, p.id, cause)
	p.tracker.reportSocketClosed(err)
	p.tracker.noteClosed(p.b.worker(t))
	p.b.connections.Add(-1)
}

func (p *forwardedClient) Review(t *netpoll.Turn, socket *netpoll.Conn) *mqtt.Error {
	_, err := p.review(t, socket, p.id, p.identity.unpack())
	return asRefusal(err)
}

func (p *forwardedClient) Reattach(t *netpoll.Turn, socket *netpoll.Conn, err error) {
	p.b.worker(t).reattach(socket, p.tracker, err)
}

// proxyHost implements proxy.Host.
type proxyHost struct{ b *Broker }

func (h proxyHost) AddWaiting(shard, delta int)         { h.b.Shards.addWaiting(shard, delta) }
func (h proxyHost) IsStopping() bool                    { return h.b.closing.Load() }
func (h proxyHost) ObserveAccessVersion(version uint64) { h.b.Access.versions.observe(version) }

func (h proxyHost) InputOptions(t *netpoll.Turn) proxy.InputOptions {
	return h.b.worker(t).trackerOptions()
}

// Unlinked notifies the broker that the link to a node is down.
func (b *Broker) Unlinked(node uint64) { b.forwarder.Unlinked(node) }

// Moved notifies the broker that a shard is now owned by the given node, which may be this one.
func (b *Broker) Moved(shard int, node uint64) { b.forwarder.Moved(shard, node) }

// ServeMux serves the clients that another node proxies over conn.
func (b *Broker) ServeMux(node uint64, conn net.Conn) error {
	return b.proxyServer.Serve(b.loops, node, conn, ownedSessions{b})
}

// SetLastAlive records a version at which an unreachable node still served its clients. The version
// 0 means that the node is reachable again.
func (b *Broker) SetLastAlive(node, version uint64) { b.proxyServer.SetLastAlive(node, version) }

// DetachProxied detaches the clients whose sockets are on a node that was declared down.
func (b *Broker) DetachProxied(node uint64) { b.proxyServer.CloseNode(node) }

// ownedSessions implements proxy.SessionHost. The handler of each stream is a Connection.
type ownedSessions struct{ b *Broker }

func (s ownedSessions) Serves(shard int, done func(here bool)) { s.b.Shards.owners.Serves(shard, done) }

func (s ownedSessions) NextVersion() uint64     { return s.b.Retained.nextVersion() }
func (s ownedSessions) Pacer() *fairshare.Pacer { return s.b.Overload.pacer }

func (s ownedSessions) IsIdle(handler netpoll.Handler) bool {
	c := handler.(*Connection)
	if c.state != connLive || c.tracking != trackedByProxy || c.client.load() > 0 {
		return false
	}
	c.client.mu.Lock()
	defer c.client.mu.Unlock()
	for sub := range c.client.sess.All() {
		if sub.More != nil {
			return false
		}
	}
	return c.client.sess.Unanswered() == 0 && !isHostState(c.client.sess.Will())
}

func (s ownedSessions) IsStored(clientID string) bool {
	c := s.b.Shards.findClient(clientID)
	return c != nil && c.hasFlag(isDurable)
}

func (s ownedSessions) Find(mux *netpoll.Mux, clientID string) netpoll.Handler {
	if c := s.b.clients.find(clientID); c != nil {
		if connection := c.connection(); connection != nil && connection.conn.Mux() == mux {
			return connection
		}
	}
	return nil
}

func (s ownedSessions) Disconnect(t *netpoll.Turn, client netpoll.Handler, server string) {
	client.(*Connection).leaveWithNode(s.b.worker(t), server)
}

func (s ownedSessions) Revoke(t *netpoll.Turn, client netpoll.Handler, refusal error) {
	client.(*Connection).revoke(s.b.worker(t), refusal)
}

func (s ownedSessions) Closing(handler netpoll.Handler, cause session.DisconnectCause, hasWillGrace bool) {
	if c := handler.(*Connection); c.state == connLive {
		c.end = cause
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
		c.client.setFlag(willInGrace, hasWillGrace)
	}
}

func (s ownedSessions) Moving(t *netpoll.Turn, handler netpoll.Handler) {
	handler.(*Connection).leaveSession(t)
}

func (s ownedSessions) DiscardWill(handler netpoll.Handler) {
	if c := handler.(*Connection); c.state == connLive {
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
		c.client.sess.DropWill()
	}
}

func (s ownedSessions) PublisherStopped(t *netpoll.Turn, handler netpoll.Handler) {
	handler.(*Connection).finishPublisherStop(t)
}

func (s ownedSessions) SetTopicAlias(handler netpoll.Handler, alias uint16, topic []byte) {
	if c := handler.(*Connection); c.state == connLive {
		p := mqtt.Publish{Topic: topic}
		p.Properties.Has, p.Properties.TopicAlias = p.Properties.Has.With(mqtt.PropTopicAlias), alias
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
		// Ignore an invalid alias here. The PUBLISH that uses it is refused later.
		_ = c.client.sess.ResolveAlias(&p)
	}
}

// Accept sets up a Connection for a client that the proxying node has authenticated.
func (s ownedSessions) Accept(c *netpoll.Conn, hello []byte) netpoll.Handler {
	b := s.b
	var v proxy.Header
	err := v.Decode(hello)
	packet := new(mqtt.Connect)
	if err == nil {
		err = packet.Decode(v.Connect)
	}
	pending := &handshake{packet: packet, body: v.Connect, assigned: v.Assigned, lastAuthStep: v.Step, accessVersion: v.AccessVersion, hold: connectPaused, origin: fromProxy}
	packet.HasWill = v.HasWill
	pending.reattach = v.Reattach
	pending.discards, pending.isNewSession = v.Discards, v.IsNewSession
	if v.Refusal != nil {
		pending.refusal = v.Refusal
	}
	if v.Tracks {
		pending.origin = fromTrackingProxy
	}
	var peer *ClientIdentity
	if err == nil {
		peer, err = b.Access.decodeIdentity(v.Peer)
	}
	if err != nil {
		b.o.Log.Warn("failed to accept a client forwarded by another node", "error", err)
		return nil
	}
	connection := &Connection{ListenerInfo: b.Listener("relay"), conn: c, version: packet.Version}
	connection.ensureRare()
	pending.c = connection
	if v.Reattach != nil {
		connection.tracking = reattaching
	}
	if peer != nil {
		connection.listener, connection.rare.peer, connection.rare.user = peer.Listener, peer, peer.User
		c.SetRemote(peer.Remote)
	}
	b.connections.Add(1)
	b.relayed.Add(1)
	pending.wait(stepReview)
	b.Shards.owners.Serves(sessionstore.ShardOf(pending.id()), func(here bool) {
		connection.do(func(t *netpoll.Turn) { s.resume(t, connection, pending, here) })
	})
	return connection
}

// resume continues a proxied CONNECT once it is known whether this node serves the session.
func (s ownedSessions) resume(t *netpoll.Turn, c *Connection, pending *handshake, here bool) {
	if !pending.isWaiting() {
		return // the client has disconnected
	}
	shard := s.b.sessions.Shard(sessionstore.ShardOf(pending.id())) // nil if it has just closed
	if !here || s.b.closing.Load() || shard == nil || shard.Leaving.Load() || s.b.Access.versions.lacks(pending.accessVersion) {
		c.closeForRetry(s.b.worker(t)) // the proxying node retries until it finds the next owner
		return
	}
	proxy.Confirm(t, c.conn, s.IsStored(pending.id()), func(t *netpoll.Turn) { pending.resume(s.b.worker(t), nil) })
}
