package proxy

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Owners locates and connects to the owners of session shards.
type Owners interface {
	// Owner calls done with the number of the node that owns the shard, as soon as there is an
	// owner. The number 0 means this node. done may run on any goroutine, and must not block.
	Owner(shard int, done func(node uint64))
	// Connect opens a connection to another node, which handles it with Serve.
	Connect(node uint64) (net.Conn, error)
}

// Host is the broker on the node that has the clients' sockets.
type Host interface {
	InputOptions(t *netpoll.Turn) InputOptions
	IsStopping() bool
	// ObserveAccessVersion receives the content of a FrameAccessVersion.
	ObserveAccessVersion(version uint64)
	// AddWaiting counts the groups of connections that have lost the owner of a shard.
	AddWaiting(shard, delta int)
}

// Forwarder proxies a node's clients to the owners of their sessions. A method that takes a turn
// concerns only that turn's event loop. The others are safe for concurrent use.
type Forwarder struct {
	Owners Owners // must be set before the first call of Forward

	host    Host
	pacer   *fairshare.Pacer
	pools   []*muxPool // by loop index
	proxied atomic.Int64
	// shardOwners holds, for each session shard, the node most recently announced as its new owner.
	shardOwners [sessionstore.Shards]atomic.Uint64
}

// muxPool holds the muxes of one event loop, which owns it.
type muxPool struct {
	forwarder *Forwarder
	loop      *netpoll.Loop
	muxes     []*muxClient
	abandoned []*streamGroup // those that still have streams
}

// NewForwarder returns a Forwarder for all event loops of a poller.
func NewForwarder(loops []*netpoll.Loop, pacer *fairshare.Pacer, host Host) *Forwarder {
	f := &Forwarder{host: host, pacer: pacer}
	for _, loop := range loops {
		f.pools = append(f.pools, &muxPool{forwarder: f, loop: loop})
	}
	return f
}

// Proxied returns the number of established connections that are proxied.
func (f *Forwarder) Proxied() int64 { return f.proxied.Load() }

// Unlinked reports that the link to a node is down. The Forwarder stops using its existing
// muxes to that node for new clients (see retireMuxes), because their TCP connections could take
// minutes to recover after the link returns.
func (f *Forwarder) Unlinked(node uint64) {
	for _, p := range f.pools {
		p.loop.Do(func(t *netpoll.Turn) { p.retireMuxes(t, node) })
	}
}

// retireMuxes stops using the loop's muxes to a node for new clients and retries their pending
// CONNECTs. Each mux is closed once it is idle.
func (p *muxPool) retireMuxes(t *netpoll.Turn, node uint64) {
	for _, m := range p.muxes {
		if m.node != node || m.retired {
			continue
		}
		m.retired = true
		m.retryPending(func(int) bool { return true })
		if m.mux == nil {
			continue
		}
		for _, g := range m.groups {
			g.abortPending(func(u *upstream) bool { return !u.confirmed })
		}
		m.closeWhenIdle(t)
	}
}

// movedPause is how long a shard's previous owner has to flush its output and release its
// proxied clients before the proxy aborts their streams.
const movedPause = 250 * time.Millisecond

// Moved reports that a shard is now owned by the given node, which may be this one.
// Clients proxied to the previous owner are redirected, because the previous owner may be hung or
// partitioned, and so unable to disconnect those clients.
func (f *Forwarder) Moved(shard int, node uint64) {
	f.shardOwners[shard].Store(node)
	for _, p := range f.pools {
		p.loop.Do(func(t *netpoll.Turn) { p.ownerMoved(t, shard, false) })
		time.AfterFunc(movedPause, func() { // runs once and returns
			p.loop.Do(func(t *netpoll.Turn) { p.ownerMoved(t, shard, true) })
		})
	}
}

// ownerMoved redirects the CONNECTs that are being forwarded to a previous owner of the shard. If
// includeEstablished is true, it also aborts this loop's established streams to previous owners. It
// always does so for an owner that is unreachable.
func (p *muxPool) ownerMoved(t *netpoll.Turn, moved int, includeEstablished bool) {
	node := p.forwarder.shardOwners[moved].Load()
	for _, m := range p.muxes {
		if m.node == node {
			continue
		}
		m.retryPending(func(shard int) bool { return shard == moved })
		g := m.groups[moved]
		if g != nil && (includeEstablished || m.retired) {
			g.moved = true
			g.abandon(t)
		} else {
			g.abortPending(func(u *upstream) bool { return u.forwarded != nil })
		}
	}
}

// AnnounceStop notifies the owners of proxied sessions that this node is shutting down. The owners
// send the DISCONNECT packets with the given server reference, after any pending output.
func (f *Forwarder) AnnounceStop(server string) {
	for _, p := range f.pools {
		p.loop.Do(func(t *netpoll.Turn) {
			for _, m := range p.muxes {
				if m.mux != nil {
					m.mux.SendControl(t, append([]byte{muxNodeStopping}, server...))
				}
			}
		})
	}
}

// EachSocket calls visit for each established connection that is proxied.
func (f *Forwarder) EachSocket(t *netpoll.Turn, visit func(socket *netpoll.Conn, listener string)) {
	f.eachStream(t, func(s *stream) { visit(s.socket, s.client.Listener()) })
}

// Review posts a bulk task for each selected client, which disconnects it if it is refused.
func (f *Forwarder) Review(t *netpoll.Turn, includes func(clientID string) bool) {
	f.eachStream(t, func(s *stream) {
		if includes(s.client.ID()) {
			t.Loop().PostBulk((*review)(s))
		}
	})
}

func (f *Forwarder) eachStream(t *netpoll.Turn, visit func(*stream)) {
	for _, m := range f.pools[t.Loop().Index()].muxes {
		if m.mux == nil {
			continue
		}
		m.mux.Each(func(h netpoll.Handler) {
			if u := h.(*upstream); u.forwarded == nil && u.socket != nil {
				visit((*stream)(u))
			}
		})
	}
}
