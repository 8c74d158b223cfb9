package proxy

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// muxClient is the proxying end of a multiplexed connection (mux) from one event loop to another
// node. If a client on that loop has a session that the other node owns, its traffic goes over this
// mux. A muxClient is created on first use, and only its event loop may use it.
type muxClient struct {
	groups [sessionstore.Shards]*streamGroup // nil for a shard without streams

	pool      *muxPool
	node      uint64
	mux       *netpoll.Mux // nil while dialing
	waiting   []*attempt   // CONNECTs waiting for the dial to finish
	probes    map[uint32]*attempt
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
	// the client's stream as a uint32, followed by the refusal; see AppendRefusal.
	muxRevokeClient = 7
	// muxClientClosing precedes the end of a stream whose socket the proxying node has closed. The
	// body holds the stream's number, and Tracker.Cause and Tracker.HasWillGrace as u8.
	muxClientClosing = 8
	// muxTopicAlias precedes a PUBLISH that may use an alias which the owner has not seen. The body
	// holds the stream's number, the alias as a uint16, and the topic.
	muxTopicAlias = 9
	// muxStopPublisher asks the proxying node to pass all further packets of a stream to the owner.
	// It replies with muxPublisherStopped once the earlier ones have taken effect. The body of both
	// holds the stream's number.
	muxStopPublisher    = 10
	muxPublisherStopped = 11
	// muxDiscardWill tells the owner to discard the will, because the client has sent a normal
	// DISCONNECT. The packet itself follows after the client's last messages have been routed. The
	// body holds the stream's number.
	muxDiscardWill = 12
	// muxRetryConnect precedes the end of a stream whose CONNECT should go to the session's next
	// owner. The body holds the stream's number.
	muxRetryConnect = 13
	// muxClientStays precedes the end of a stream whose socket stays open for the session's next
	// owner. The body holds the stream's number. A node of feature level 0 ignores it.
	muxClientStays = 14
)

// muxTo returns the loop's mux to a node, and starts dialing if there is none.
func (p *muxPool) muxTo(node uint64) *muxClient {
	if i := slices.IndexFunc(p.muxes, func(m *muxClient) bool { return m.node == node && !m.retired }); i >= 0 {
		return p.muxes[i]
	}
	m := &muxClient{pool: p, node: node, probes: map[uint32]*attempt{}}
	p.muxes = append(p.muxes, m)
	go m.dial() // exits when the dial succeeds or fails
	return m
}

func (c *muxClient) dial() {
	conn, err := c.pool.forwarder.Owners.Connect(c.node)
	if err == nil {
		err = c.pool.loop.Multiplex(conn, func(mux *netpoll.Mux) netpoll.MuxHandler {
			c.mux = mux
			c.pool.loop.Post(c)
			return c
		})
	}
	if err != nil {
		c.pool.loop.Do(c.Closed)
	}
}

// RunTask forwards the CONNECTs that were waiting for the dial to finish.
func (c *muxClient) RunTask(t *netpoll.Turn) {
	waiting := c.waiting
	c.waiting = nil
	for _, a := range waiting {
		c.forward(t, a)
	}
	if c.retired {
		c.closeWhenIdle(t)
	}
}

// forward sends a CONNECT or a session probe to the node. If the mux is still dialing, the CONNECT
// is queued.
func (c *muxClient) forward(t *netpoll.Turn, a *attempt) {
	switch {
	case !a.Connect.IsPending():
		a.timeout.Stop()
	case c.mux == nil:
		c.waiting = append(c.waiting, a)
	case a.Probe:
		c.lastProbe++
		c.probes[c.lastProbe] = a
		c.mux.SendControl(t, append(binary.LittleEndian.AppendUint32([]byte{muxProbeSession}, c.lastProbe), a.ClientID...))
	default:
		a.send(t, c)
	}
}

// Opened implements netpoll.MuxHandler. It refuses the stream, because only the dialing side may
// open streams.
func (c *muxClient) Opened(*netpoll.Conn, []byte) netpoll.Handler { return nil }

// HandleControl implements netpoll.MuxHandler.
func (c *muxClient) HandleControl(t *netpoll.Turn, control []byte) {
	if len(control) < muxHeaderSize {
		return
	}
	number := binary.LittleEndian.Uint32(control[1:])
	if control[0] == muxStopPublisher || control[0] == muxRetryConnect {
		switch u, ok := c.mux.Stream(number).(*upstream); {
		case !ok:
		case control[0] == muxStopPublisher:
			u.stopPublisher(t)
		case u.forwarded != nil:
			u.forwarded.isWithOwner = false
		}
		return
	}
	a := c.probes[number]
	delete(c.probes, number)
	if a == nil || !a.Connect.IsPending() {
		return
	}
	switch control[0] {
	case muxHasSession:
		// A client that requests a Clean Start does not need to be proxied: the owner only has to
		// discard the stored session. In that case a.Probe stays set, which makes send request only
		// the discard. The owner then closes the stream, and the CONNECT is retried with another
		// probe. That probe finds no session, so this node serves the client itself.
		a.Probe = a.CleanStart
		if !a.stored && a.Probe {
			a.timeout.Reset(Timeout - probeTimeout)
		}
		a.stored = true
		a.send(t, c)
	case muxNoSession:
		a.serveHere(t, true)
	default:
		a.retry()
	}
}

// Failed implements netpoll.LazyMuxHandler.
func (c *muxClient) Failed(t *netpoll.Turn) {
	c.retired = true
	c.retryPending(func(int) bool { return true })
	for _, g := range c.groups {
		if g != nil {
			g.abandon(t)
		}
	}
}

// Closed implements netpoll.MuxHandler. It is also called if dialing fails.
func (c *muxClient) Closed(t *netpoll.Turn) {
	c.pool.muxes = slices.DeleteFunc(c.pool.muxes, func(other *muxClient) bool { return other == c })
	c.retryPending(func(int) bool { return true })
}

// retryPending restarts queued CONNECTs and unanswered probes. It calls the callback with the shard
// of each one, and restarts it only if the callback returns true.
func (c *muxClient) retryPending(shard func(int) bool) {
	retry := func(a *attempt) bool {
		if shard(a.shard) {
			a.retry()
			return true
		}
		return false
	}
	c.waiting = slices.DeleteFunc(c.waiting, retry)
	maps.DeleteFunc(c.probes, func(_ uint32, a *attempt) bool { return retry(a) })
}

// retiredPause is the interval between checks whether a retired mux still has streams.
const retiredPause = 10 * time.Second

// closeWhenIdle closes a retired mux as soon as it has no streams.
func (c *muxClient) closeWhenIdle(*netpoll.Turn) {
	if c.mux.Len() == 0 {
		c.mux.Close()
		return
	}
	// Polling stops when the mux has no streams.
	time.AfterFunc(retiredPause, func() { c.pool.loop.Do(c.closeWhenIdle) })
}
