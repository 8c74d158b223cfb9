package broker

import (
	"cmp"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Session proxying.
//
// A client may connect to any node of a cluster. If another node owns its session, the receiving
// node authenticates the client and then proxies the client's bytes to and from the owner. All
// proxied clients of an event loop share one multiplexed connection (mux) per owner. The owner
// serves proxied clients like local clients.

// SessionOwners locates and connects to the node that serves a durable session. Callbacks are
// invoked at most once, from any goroutine, and must not block.
type SessionOwners interface {
	// Owner calls the callback with the number of the node that owns the shard, as soon as there is
	// an owner. The number 0 means that this node serves the shard.
	Owner(shard int, done func(node uint64))
	// Serves passes true to the callback once this node serves the shard, or false once the shard
	// is assigned to another node.
	Serves(shard int, done func(here bool))
	// Connect opens a connection to another node, which handles it with Broker.ServeMux.
	Connect(node uint64) (net.Conn, error)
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

const (
	// forwardTimeout is how long a CONNECT waits for the owner of its session. After that, the
	// connection is closed. No CONNACK is sent, because many clients never reconnect after a
	// CONNACK that refuses them.
	forwardTimeout = 5 * time.Second
	// probeTimeout is how long a CONNECT waits to learn whether the shard's owner has a stored
	// session to discard. It applies to a CONNECT with Clean Start and no session expiry.
	probeTimeout = time.Second
	// forwardPause is the delay before retrying after an owner did not accept a client.
	forwardPause = 50 * time.Millisecond
)

// errPeerCodec indicates that the configured Access does not implement IdentityCodec, so clients
// cannot be proxied.
var errPeerCodec = errors.New("the authentication provider does not support passing client identities between nodes")

// errLongConnect can occur only if limits.max_connect_size is set far above its default.
var errLongConnect = errors.New("cannot forward a CONNECT of 16 MiB or more to another node; use a smaller will message")

// forwardedConnect is a CONNECT that is being forwarded to the owner of its session.
type forwardedConnect struct {
	connection *Connection
	connect    *pendingConnect
	shard      int
	// probe is set for a CONNECT with no session expiry. This node can serve such a client itself,
	// unless the owner has a stored session to resume or discard. It therefore first asks the owner
	// (see muxProbeSession), and forwards the CONNECT only if there is such a session.
	probe   bool
	stored  bool               // a probe has found a stored session
	timeout *time.Timer        // calls giveUp
	node    uint64             // the owner to try next; 0 for this node
	owner   *netpoll.Conn      // stream to the owner; non-nil until the owner accepts the client
	tracker *connectionTracker // nil if the connection cannot be reattached
}

// forwardToOwner reports whether the session for a CONNECT must be handled by another node. If so,
// it starts forwarding the CONNECT, or closes the connection if the CONNECT has already been
// forwarded once.
func (c *Connection) forwardToOwner(w *Worker, pending *pendingConnect) bool {
	b, p := c.b, pending.packet
	if b.owners == nil || pending.local {
		return false
	}
	probe := pending.reattach == nil && b.limits.Load().Session.ExpiryOf(p) == 0
	shard := sessionstore.ShardOf(pending.id())
	waits := !probe && !pending.isForwarded() && b.mustWait(shard, pending)
	switch {
	case !waits && b.sessions.Shard(shard) != nil, probe && pending.assigned != "":
		return false
	case pending.isForwarded():
		c.closeForRetry(w)
		return true
	}
	own := c.suspend(pending)
	own.accessVersion = cmp.Or(own.accessVersion, b.accessVersions.applied.Load())
	c.conn.SetAlarm(forwardTimeout + connectGracePeriod)
	j := &forwardedConnect{connection: c, connect: own, shard: shard, probe: probe, tracker: c.rare.tracker}
	if j.tracker == nil && b.canTrack(own) {
		j.tracker = newTracker(c, own, c.rare.peer)
	}
	timeout := forwardTimeout
	if probe && p.CleanStart {
		timeout = probeTimeout
	}
	j.timeout = time.AfterFunc(timeout, func() { c.do(j.giveUp) })
	j.findOwner()
	return true
}

// mustWait reports whether this node cannot attach a connection yet although it serves the shard.
// Either the shard is about to move, or this node lacks a change of users or ACL rules.
func (b *Broker) mustWait(shard int, pending *pendingConnect) bool {
	return b.isLeaving(shard) || b.accessVersions.lacks(pending.accessVersion)
}

// isPending reports whether the client is still connected and waiting for this CONNECT to be
// forwarded.
func (f *forwardedConnect) isPending() bool {
	return f.connection.isWaitingFor(f.connect) && !f.connect.local
}

// findOwner looks up the shard's owner and resumes forwarding on the client's event loop once the
// owner is known.
func (f *forwardedConnect) findOwner() {
	f.connection.b.owners.Owner(f.shard, func(node uint64) {
		f.node = node
		f.connection.Post(f)
	})
}

// retry schedules another attempt after the owner did not accept the client.
func (f *forwardedConnect) retry() { time.AfterFunc(forwardPause, f.findOwner) }

// RunTask forwards the CONNECT to the owner that was found, or serves it locally if this node is
// the owner.
func (f *forwardedConnect) RunTask(t *netpoll.Turn) {
	switch w := f.connection.b.worker(t); {
	case !f.isPending():
		f.timeout.Stop()
	case f.node == 0 && w.b.mustWait(f.shard, f.connect):
		f.retry()
	case f.node == 0:
		f.serveHere(w)
	default:
		w.muxTo(f.node).forward(w, f)
	}
}

// serveHere stops forwarding and resumes the CONNECT on this node.
func (f *forwardedConnect) serveHere(w *Worker) {
	f.timeout.Stop()
	f.connection.resumeWith(w, f.connect)
}

// giveUp handles the timeout of a forwarded CONNECT. If the CONNECT has Clean Start and was only
// waiting to learn whether the owner has a stored session, the client is served locally. Otherwise
// the client's connection is closed.
func (f *forwardedConnect) giveUp(t *netpoll.Turn) {
	if f.owner != nil {
		f.owner.Abort() // the owner may never respond
	}
	if !f.isPending() {
		return
	}
	w := f.connection.b.worker(t)
	if f.probe && !f.stored && f.connect.packet.CleanStart {
		f.connect.local = true
		f.serveHere(w)
		return
	}
	f.connection.Log(slog.LevelInfo, "connection closed: no node is currently serving the client's session", "client", f.connect.id())
	w.Count(ConnectsRefused, 1)
	f.connection.closeForRetry(w)
}

// closeForRetry closes a connection whose session this node does not own. It sends no CONNACK, so
// that the client reconnects.
func (c *Connection) closeForRetry(w *Worker) {
	c.Log(slog.LevelDebug, "the client's session has moved to another node")
	c.state = connClosing
	c.conn.Close(w.turn)
}

// discardSession runs on the session's owner. It ends the session of a proxied client and closes
// the client's stream, after which the proxying node serves the client itself. The session must
// already be deleted from the session store. The caller must hold the client's mutex, which
// discardSession releases.
func (c *Connection) discardSession(w *Worker, client *Client) {
	returned := client.hasFlag(willInGrace) && !c.ownedByOtherUser(client)
	left := w.endSession(client)
	if client.mu.Unlock(); returned {
		left.will = nil
	}
	c.closeForRetry(w)
	w.processLeftovers(client, left)
	w.expire(client, w.turn.Awake())
}

// encodeIdentity encodes a client's identity for another node. It returns nil if the broker has no
// Access.
func (b *Broker) encodeIdentity(p *ClientIdentity) ([]byte, error) {
	switch codec := b.o.Access.(type) {
	case nil:
		return nil, nil
	case IdentityCodec:
		return codec.Encode(p)
	}
	return nil, errPeerCodec
}

// decodeIdentity decodes the result of encodeIdentity.
func (b *Broker) decodeIdentity(data []byte) (*ClientIdentity, error) {
	switch codec := b.o.Access.(type) {
	case nil:
		return nil, nil
	case IdentityCodec:
		return codec.Decode(data)
	}
	return nil, errPeerCodec
}

// encodeHeader encodes the client's identity and CONNECT for the node that owns its session.
func (f *forwardedConnect) encodeHeader() (hello []byte, err error) {
	c := f.connect
	v := proxy.Header{
		Assigned: c.assigned, Step: c.step, HasWill: c.packet.HasWill, Tracks: f.tracker != nil, Reattach: c.reattach, Connect: c.body,
		Discards: f.probe, AccessVersion: c.accessVersion, Refusal: asRefusal(c.refusal),
	}
	if v.Peer, err = f.connection.b.encodeIdentity(f.connection.ensureRare().peer); err != nil {
		return nil, err
	}
	if hello = v.Encode(); len(hello) > netpoll.MaxMuxFrame {
		return nil, errLongConnect
	}
	return hello, nil
}

// send opens a stream to the owner on mux and sends the CONNECT over it.
func (f *forwardedConnect) send(w *Worker, mux *netpoll.Mux) {
	if f.connection.reviewPending(w, f.connect) != nil && f.connect.reattach == nil {
		f.serveHere(w) // refuses the client
		return
	}
	hello, err := f.encodeHeader()
	if err != nil {
		f.connection.Log(slog.LevelError, "failed to forward the client to the node that owns its session", "client", f.connect.id(), "error", err)
		f.connection.closeForRetry(w)
		return
	}
	mux.Open(w.turn, hello, func(owner *netpoll.Conn) netpoll.Handler {
		f.owner = owner
		u := &proxyUpstream{ListenerInfo: f.connection.ListenerInfo, client: f.connection.conn, upstream: owner, clientID: f.connect.id(), shard: f.shard, forwarded: f, tracker: f.tracker}
		if who := f.connection.rare.peer; who != nil && needsIdentity(who) {
			u.identity = who
		}
		return u
	})
}
