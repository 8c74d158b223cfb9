package broker

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// muxClient is the proxying end of a multiplexed connection (mux) from one event loop to another
// node. If a client on that loop has a session that the other node owns, its traffic goes over this
// mux. A muxClient is created on first use, and only its event loop may use it.
type muxClient struct {
	b         *Broker
	loop      *netpoll.Loop
	node      uint64
	mux       *netpoll.Mux        // nil while dialing
	waiting   []*forwardedConnect // CONNECTs waiting for the dial to finish
	probes    map[uint32]*forwardedConnect
	lastProbe uint32 // request number of the most recent probe
	retired   bool   // the link to the node was lost, so this mux accepts no new clients
}

// Control messages on a mux. Each begins with a type byte. Replies contain the number (uint32) of
// the request.
const (
	// muxProbeSession asks whether the node has a durable session for a client. The body holds the
	// request number as a uint32, followed by the client identifier.
	muxProbeSession = 1
	muxNoSession    = 2 // reply: there is no such session
	muxHasSession   = 3 // reply: the session exists
	muxNotOwner     = 4 // reply: another node owns the shard
	muxHeaderSize   = 5 // not a message type: size of the type byte plus the request number
	muxNodeStopping = 5 // the proxying node is shutting down; body: server reference
	// muxDrainClient is like muxNodeStopping, but for one client. The body holds the client
	// identifier, with a uvarint length prefix, followed by the server reference.
	muxDrainClient = 6
	// muxRevokeClient reports that the proxying node refuses a client. The body holds the number of
	// the client's stream as a uint32, followed by the refusal; see proxy.AppendRefusal.
	muxRevokeClient = 7
)

// muxTo returns the worker's mux to a node, and starts dialing if there is none.
func (w *Worker) muxTo(node uint64) *muxClient {
	if i := slices.IndexFunc(w.muxes, func(k *muxClient) bool { return k.node == node && !k.retired }); i >= 0 {
		return w.muxes[i]
	}
	k := &muxClient{b: w.b, loop: w.turn.Loop(), node: node, probes: map[uint32]*forwardedConnect{}}
	w.muxes = append(w.muxes, k)
	go k.dial() // exits when the dial succeeds or fails
	return k
}

func (c *muxClient) dial() {
	conn, err := c.b.owners.Connect(c.node)
	if err == nil {
		err = c.loop.Multiplex(conn, func(way *netpoll.Mux) netpoll.MuxHandler {
			c.mux = way
			c.loop.Post(c)
			return c
		})
	}
	if err != nil {
		c.loop.Do(c.Closed)
	}
}

// RunTask forwards the CONNECTs that were waiting for the dial to finish.
func (c *muxClient) RunTask(t *netpoll.Turn) {
	w, waits := c.b.worker(t), c.waiting
	c.waiting = nil
	for _, j := range waits {
		c.forward(w, j)
	}
	if c.retired {
		c.closeWhenIdle(t)
	}
}

// forward sends a CONNECT or a session probe to the node. If the mux is still dialing, the CONNECT
// is queued.
func (c *muxClient) forward(w *Worker, j *forwardedConnect) {
	switch {
	case !j.isPending():
		j.timeout.Stop()
	case c.mux == nil:
		c.waiting = append(c.waiting, j)
	case j.probe:
		c.lastProbe++
		c.probes[c.lastProbe] = j
		c.mux.SendControl(w.turn, append(binary.LittleEndian.AppendUint32([]byte{muxProbeSession}, c.lastProbe), j.connect.id()...))
	default:
		j.send(w, c.mux)
	}
}

// Opened implements netpoll.MuxHandler. It refuses the stream, because only the dialing side may
// open streams.
func (c *muxClient) Opened(*netpoll.Conn, []byte) netpoll.Handler { return nil }

// HandleControl implements netpoll.MuxHandler.
func (c *muxClient) HandleControl(t *netpoll.Turn, what []byte) {
	if len(what) < muxHeaderSize {
		return
	}
	number := binary.LittleEndian.Uint32(what[1:])
	j := c.probes[number]
	delete(c.probes, number)
	if j == nil || !j.isPending() {
		return
	}
	w := c.b.worker(t)
	switch what[0] {
	case muxHasSession:
		// A client that requests a Clean Start does not need to be proxied: the owner only has to
		// discard the stored session. In that case j.probe stays set, which makes send request only
		// the discard. The owner then closes the stream, and the CONNECT is retried with another
		// probe. That probe finds no session, so this node serves the client itself.
		j.probe = j.connect.packet.CleanStart
		if !j.stored && j.probe {
			j.timeout.Reset(forwardTimeout - probeTimeout)
		}
		j.stored = true
		j.send(w, c.mux)
	case muxNoSession:
		j.connect.local = true
		j.serveHere(w)
	default:
		j.retry()
	}
}

// Closed implements netpoll.MuxHandler. It is also called if dialing fails.
func (c *muxClient) Closed(t *netpoll.Turn) {
	w := c.b.worker(t)
	w.muxes = slices.DeleteFunc(w.muxes, func(other *muxClient) bool { return other == c })
	c.retryPending(func(int) bool { return true })
}

// retryPending restarts queued CONNECTs and unanswered probes. It calls the callback with the shard
// of each one, and restarts it only if the callback returns true.
func (c *muxClient) retryPending(shard func(int) bool) {
	anew := func(j *forwardedConnect) bool {
		if shard(j.shard) {
			j.retry()
			return true
		}
		return false
	}
	c.waiting = slices.DeleteFunc(c.waiting, anew)
	maps.DeleteFunc(c.probes, func(_ uint32, j *forwardedConnect) bool { return anew(j) })
}

// Unlinked notifies the broker that the link to a node is down. The broker stops using its existing
// muxes to that node for new clients (see retireMuxes), because their TCP connections could take
// minutes to recover after the link returns.
func (b *Broker) Unlinked(node uint64) {
	for _, l := range b.loops {
		l.Do(func(t *netpoll.Turn) { b.worker(t).retireMuxes(t, node) })
	}
}

// retireMuxes stops using the worker's muxes to a node for new clients and retries their pending
// CONNECTs. Each mux is closed once it is idle.
func (w *Worker) retireMuxes(t *netpoll.Turn, node uint64) {
	for _, k := range w.muxes {
		if k.node != node || k.retired {
			continue
		}
		k.retired = true
		k.retryPending(func(int) bool { return true })
		if k.mux == nil {
			continue
		}
		k.mux.Each(func(h netpoll.Handler) {
			if e := h.(*proxyUpstream); !e.confirmed {
				e.upstream.Abort()
			}
		})
		k.closeWhenIdle(t)
	}
}

// retiredPause is the interval between checks whether a retired mux still has streams.
const retiredPause = 10 * time.Second

// closeWhenIdle closes a retired mux as soon as it has no streams.
func (c *muxClient) closeWhenIdle(*netpoll.Turn) {
	carries := false
	if c.mux.Each(func(netpoll.Handler) { carries = true }); !carries {
		c.mux.Close()
		return
	}
	// Polling stops when the mux has no streams.
	time.AfterFunc(retiredPause, func() { c.loop.Do(c.closeWhenIdle) })
}

// movedPause is how long a shard's previous owner has to flush its output and release its
// proxied clients before the proxy aborts their streams.
const movedPause = 250 * time.Millisecond

// Moved notifies the broker that a shard is now owned by the given node, which may be this one.
// Clients proxied to the previous owner are redirected, because the previous owner may be hung or
// partitioned, and so unable to disconnect those clients.
func (b *Broker) Moved(shard int, node uint64) {
	b.shardOwners[shard].Store(node)
	for _, l := range b.loops {
		l.Do(func(t *netpoll.Turn) { b.worker(t).ownerMoved(shard, false) })
		time.AfterFunc(movedPause, func() { // runs once and returns
			l.Do(func(t *netpoll.Turn) { b.worker(t).ownerMoved(shard, true) })
		})
	}
}

// ownerMoved redirects the CONNECTs that are being forwarded to a previous owner of the shard. If
// includeEstablished is true, it also aborts this loop's established streams to previous owners.
func (w *Worker) ownerMoved(moved int, includeEstablished bool) {
	node := w.b.shardOwners[moved].Load()
	for _, k := range w.muxes {
		if k.node == node {
			continue
		}
		k.retryPending(func(shard int) bool { return shard == moved })
		if k.mux != nil {
			k.mux.Each(func(h netpoll.Handler) {
				if e := h.(*proxyUpstream); e.shard == moved && (includeEstablished || e.forwarded != nil) {
					e.moved = true
					e.upstream.Abort()
				}
			})
		}
	}
}

// announceStop notifies the owners of proxied sessions that this node is shutting down. The owners
// send the DISCONNECT packets, after any pending output.
func (b *Broker) announceStop(t *netpoll.Turn) {
	for _, k := range b.worker(t).muxes {
		if k.mux != nil {
			k.mux.SendControl(t, append([]byte{muxNodeStopping}, b.o.ServerReference...))
		}
	}
}

// requestDisconnect is like announceStop for one client.
func (d *proxyDownstream) requestDisconnect(t *netpoll.Turn) {
	d.draining = true
	d.upstream.Mux().SendControl(t, append(wire.AppendBytes([]byte{muxDrainClient}, d.clientID), d.b.o.ServerReference...))
}

// eachForwardedSocket calls visit for each established connection on this event loop that is
// proxied or is being reattached. It passes the connection's socket and the name of its listener.
func (w *Worker) eachForwardedSocket(visit func(socket *netpoll.Conn, listener string)) {
	for c := range w.reattaching {
		visit(c.conn, c.listener)
	}
	w.eachProxied(func(p *proxiedConnection) { visit(p.client, p.listener) })
}

// eachProxied calls visit for each established connection that this event loop proxies.
func (w *Worker) eachProxied(visit func(*proxiedConnection)) {
	for _, k := range w.muxes {
		if k.mux == nil {
			continue
		}
		k.mux.Each(func(h netpoll.Handler) {
			if u := h.(*proxyUpstream); u.forwarded == nil && u.client != nil {
				visit((*proxiedConnection)(u))
			}
		})
	}
}

// ServeMux serves the clients that another node proxies over conn. See SessionOwners.Connect.
func (b *Broker) ServeMux(conn net.Conn) error {
	return b.loops[rand.N(len(b.loops))].Multiplex(conn, func(way *netpoll.Mux) netpoll.MuxHandler { return &muxServer{b, way} })
}

// muxServer is the session owner's end of a mux.
type muxServer struct {
	b   *Broker
	mux *netpoll.Mux
}

// forwardedClient is a proxied client as seen by the session's owner. It is implemented by
// Connection and by unconfirmedConnection, the two handlers that the client's stream can have.
type forwardedClient interface {
	leaveWithNode(w *Worker, server string)
	revoke(w *Worker, refusal error)
}

// leaveWithNode disconnects a client because the node that has the client's socket is stopping or
// being drained.
func (c *Connection) leaveWithNode(w *Worker, server string) {
	if c.state == connWaiting {
		c.closeForRetry(w)
	}
	c.disconnectForShutdown(w, server)
}

// HandleControl implements netpoll.MuxHandler.
func (s *muxServer) HandleControl(t *netpoll.Turn, what []byte) {
	if len(what) > 0 && what[0] == muxNodeStopping {
		w, server := s.b.worker(t), string(what[1:])
		s.mux.Each(func(h netpoll.Handler) {
			h.(forwardedClient).leaveWithNode(w, server)
		})
		return
	}
	if len(what) > 0 && what[0] == muxDrainClient {
		s.drainClient(s.b.worker(t), wire.Decoder{Rest: what[1:]})
		return
	}
	if len(what) > muxHeaderSize && what[0] == muxRevokeClient {
		if c, ok := s.mux.Stream(binary.LittleEndian.Uint32(what[1:])).(forwardedClient); ok {
			c.revoke(s.b.worker(t), proxy.DecodeRefusal(&wire.Decoder{Rest: what[muxHeaderSize:]}))
		}
		return
	}
	if len(what) < muxHeaderSize || what[0] != muxProbeSession {
		return
	}
	loop, number, id := t.Loop(), binary.LittleEndian.Uint32(what[1:]), string(what[muxHeaderSize:])
	s.b.owners.Serves(sessionstore.ShardOf(id), func(here bool) {
		loop.Do(func(t *netpoll.Turn) { s.replyToProbe(t, number, id, here) })
	})
}

// drainClient handles the body of muxDrainClient.
func (s *muxServer) drainClient(w *Worker, body wire.Decoder) {
	if c := s.b.clients.find(body.Text()); c != nil {
		if connection := c.connection(); connection != nil && connection.conn.Mux() == s.mux {
			connection.leaveWithNode(w, string(body.Rest))
		}
	}
}

// replyToProbe sends the reply to muxProbeSession for the client with the given identifier.
func (s *muxServer) replyToProbe(t *netpoll.Turn, number uint32, id string, here bool) {
	kind := byte(muxNotOwner)
	if here {
		kind = muxNoSession
		if c := s.b.clients.find(id); c != nil && c.hasFlag(isDurable) {
			kind = muxHasSession
		}
	}
	s.mux.SendControl(t, binary.LittleEndian.AppendUint32([]byte{kind}, number))
}

// Closed implements netpoll.MuxHandler.
func (s *muxServer) Closed(*netpoll.Turn) {}

// Opened implements netpoll.MuxHandler. It sets up a Connection for a client that the proxying node
// has authenticated.
func (s *muxServer) Opened(c *netpoll.Conn, hello []byte) netpoll.Handler {
	b := s.b
	var v proxy.Header
	err := v.Decode(hello)
	packet := new(mqtt.Connect)
	if err == nil {
		err = packet.Decode(v.Connect)
	}
	pending := &pendingConnect{packet: packet, body: v.Connect, assigned: v.Assigned, step: v.Step, accessVersion: v.AccessVersion, hold: connectPaused, origin: fromProxy}
	packet.HasWill, pending.reattach, pending.discards = v.HasWill, v.Reattach, v.Discards
	if v.Refusal != nil {
		pending.refusal = v.Refusal
	}
	if v.Tracks {
		pending.origin = fromTrackingProxy
	}
	var peer *ClientIdentity
	if err == nil {
		peer, err = b.decodeIdentity(v.Peer)
	}
	if err != nil {
		b.o.Log.Warn("failed to accept a client forwarded by another node", "error", err)
		return nil
	}
	connection := &Connection{ListenerInfo: b.Listener("relay"), conn: c, version: packet.Version, state: connWaiting}
	connection.rare = &rareConnectionFields{connect: pending}
	if v.Reattach != nil {
		connection.tracking = reattaching
	}
	if peer != nil {
		connection.listener, connection.rare.peer, connection.rare.user = peer.Listener, peer, peer.User
		c.SetRemote(peer.Remote)
	}
	b.connections.Add(1)
	b.relayed.Add(1)
	c.Pause()
	b.owners.Serves(sessionstore.ShardOf(pending.id()), func(here bool) {
		connection.do(func(t *netpoll.Turn) { connection.resumeForwarded(t, pending, here) })
	})
	return connection
}

// resumeForwarded continues a proxied CONNECT on the node that it was forwarded to. The "here"
// parameter is true if this node serves the session.
func (c *Connection) resumeForwarded(t *netpoll.Turn, pending *pendingConnect, here bool) {
	if !c.isWaitingFor(pending) {
		return // the client has disconnected
	}
	shard := c.b.sessions.Shard(sessionstore.ShardOf(pending.id())) // nil if it has just closed
	if !here || c.b.closing.Load() || shard == nil || shard.Leaving.Load() || c.b.accessVersions.lacks(pending.accessVersion) {
		c.closeForRetry(c.b.worker(t)) // the proxying node retries until it finds the next owner
		return
	}
	sendBytes(t, c.conn, []byte{ownerRequestsConfirm})
	c.conn.SetHandler(unconfirmedConnection{c})
	c.conn.Resume()
}

// unconfirmedConnection handles a proxied client's stream on the session's owner, while the owner
// waits for the proxy to send the ownerRequestsConfirm byte back.
type unconfirmedConnection struct{ *Connection }

// Data implements netpoll.Handler.
func (c unconfirmedConnection) Data(t *netpoll.Turn, _ []byte) (int, error) {
	c.conn.Pause() // resumed when the CONNECT is accepted
	c.conn.SetHandler(c.Connection)
	c.resumeWith(c.b.worker(t), c.rare.connect)
	return 1, nil
}
