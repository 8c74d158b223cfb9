package proxy

import (
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

const (
	// Timeout is how long a CONNECT waits for the owner of its session. After that, the
	// connection is closed. No CONNACK is sent, because many clients never reconnect after a
	// CONNACK that refuses them.
	Timeout = 5 * time.Second
	// probeTimeout is how long a CONNECT waits to learn whether the shard's owner has a stored
	// session to discard. It applies to a CONNECT with Clean Start and no session expiry.
	probeTimeout = time.Second
	// forwardPause is the longest delay before retrying after an owner did not accept a client.
	forwardPause = 50 * time.Millisecond
)

// Connect is an authenticated CONNECT that waits for the owner of its session. Its methods run on
// the socket's event loop.
type Connect interface {
	// IsPending reports whether the client is still connected and waiting.
	IsPending() bool
	// MustWait reports whether this node, although it owns the shard, cannot serve the client yet.
	MustWait(shard int) bool
	// Prepare returns the encoded Header of a new stream, and the client that the stream carries.
	// It returns a nil ProxiedClient if it has refused the CONNECT instead.
	Prepare(t *netpoll.Turn, discards bool) ([]byte, ProxiedClient)
	// ServeHere resumes the CONNECT on this node. If local is true, the client needs no owner.
	ServeHere(t *netpoll.Turn, local bool)
	// MarkNewSession is called before Prepare or ServeHere if an earlier attempt of this CONNECT
	// may have created the session. The CONNACK must then not report the session as present
	// ([MQTT-3.2.2-3]).
	MarkNewSession()
	// MarkUnprobed precedes ServeHere if no owner has answered the probe.
	MarkUnprobed()
	// Accepted reports that the proxy takes over the socket. It returns true if access has changed
	// since Prepare.
	Accepted(t *netpoll.Turn) (stale bool)
	// Release ends the wait, so that IsPending returns false.
	Release()
	// IsProgressing reports whether the client should keep waiting after Timeout.
	IsProgressing(t *netpoll.Turn) bool
	// TimedOut closes the connection, because no owner has accepted it.
	TimedOut(t *netpoll.Turn)
}

// Request describes a CONNECT to forward.
type Request struct {
	Connect    Connect
	Socket     *netpoll.Conn
	Tracker    *Tracker // nil if the connection cannot be reattached
	ClientID   string
	CleanStart bool
	Reattaches bool // the connection is already established
	// Probe is set for a CONNECT with no session expiry. This node can serve such a client itself,
	// unless the owner has a stored session to resume or discard. It therefore first asks the owner
	// (see muxProbeSession), and forwards the CONNECT only if there is such a session.
	Probe bool
}

// attempt is a Request in progress.
type attempt struct {
	Request
	pool    *muxPool
	shard   int
	retries int
	stored  bool // a probe has found a stored session
	// isWithOwner is set while an owner processes a new connection, which its pacing can delay.
	isWithOwner    bool
	createsSession bool          // an earlier owner had no session, and may have stored a new one
	timeout        *time.Timer   // calls giveUp
	node           uint64        // the owner to try next; 0 for this node
	owner          *netpoll.Conn // stream to the owner; non-nil until the owner accepts the client
}

// Forward passes a CONNECT to the owner of its session, and retries for up to Timeout. It must be
// called on the socket's event loop, with reading paused.
func (f *Forwarder) Forward(r Request) {
	a := &attempt{Request: r, pool: f.pools[r.Socket.Loop().Index()], shard: sessionstore.ShardOf(r.ClientID)}
	timeout := Timeout
	if r.Probe && r.CleanStart {
		timeout = probeTimeout
	}
	a.timeout = time.AfterFunc(timeout, func() { a.pool.loop.Do(a.giveUp) })
	a.findOwner()
}

// findOwner looks up the shard's owner and resumes forwarding on the client's event loop once the
// owner is known.
func (a *attempt) findOwner() {
	a.pool.forwarder.Owners.Owner(a.shard, func(node uint64) {
		a.node = node
		a.pool.loop.Post(a)
	})
}

// retry schedules another attempt after the owner did not accept the client.
func (a *attempt) retry() {
	a.retries, a.isWithOwner = a.retries+1, false
	time.AfterFunc(min(time.Duration(a.retries)*forwardPause/5, forwardPause), a.findOwner)
}

// RunTask forwards the CONNECT to the owner that was found, or serves it locally if this node is
// the owner.
func (a *attempt) RunTask(t *netpoll.Turn) {
	if a.createsSession {
		a.Connect.MarkNewSession()
	}
	switch {
	case !a.Connect.IsPending():
		a.timeout.Stop()
	case a.node == 0 && a.Connect.MustWait(a.shard):
		a.retry()
	case a.node == 0:
		a.serveHere(t, false)
	default:
		a.pool.muxTo(a.node).forward(t, a)
	}
}

// serveHere stops forwarding and resumes the CONNECT on this node.
func (a *attempt) serveHere(t *netpoll.Turn, local bool) {
	a.timeout.Stop()
	a.Connect.ServeHere(t, local)
}

// giveUp handles the timeout of a forwarded CONNECT. If the CONNECT has Clean Start and was only
// waiting to learn whether the owner has a stored session, the client is served locally. Otherwise
// the client's connection is closed.
func (a *attempt) giveUp(t *netpoll.Turn) {
	if a.Connect.IsPending() && (a.isWithOwner || a.Connect.IsProgressing(t)) {
		a.timeout.Reset(time.Second)
		a.Socket.SetAlarm(2 * Timeout)
		return
	}
	if a.owner != nil {
		a.owner.Abort() // the owner may never respond
	}
	if !a.Connect.IsPending() {
		return
	}
	if a.Probe && !a.stored && a.CleanStart {
		a.Connect.MarkUnprobed()
		a.serveHere(t, true)
		return
	}
	a.Connect.TimedOut(t)
}

// send opens a stream to the owner and sends the CONNECT over it.
func (a *attempt) send(t *netpoll.Turn, via *muxClient) {
	header, client := a.Connect.Prepare(t, a.Probe)
	if client == nil {
		a.timeout.Stop()
		return
	}
	via.mux.Open(t, header, func(owner *netpoll.Conn) netpoll.Handler {
		a.owner = owner
		u := &upstream{group: via.groupOf(a.shard), forwarder: a.pool.forwarder, socket: a.Socket, upstream: owner, client: client, forwarded: a, tracker: a.Tracker}
		u.group.add(u)
		return u
	})
}
