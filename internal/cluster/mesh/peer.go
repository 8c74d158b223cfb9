package mesh

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// peer holds the connection state for one other node.
type peer struct {
	mesh      *Mesh
	number    uint64
	name      string
	folder    string
	ctx       context.Context // canceled when the peer is removed or the mesh is closed
	cancel    context.CancelFunc
	link      atomic.Pointer[link] // nil while the node is down; written with receiveMu held
	detector  failureDetector
	roundTrip roundTripMeter
	level     atomic.Int64 // highest feature level that the peer supports
	// rollbackLogged is true once a warning has been logged that the peer's data directory is
	// outdated.
	rollbackLogged atomic.Bool

	traffic  trafficCounters
	notifyMu sync.Mutex // held while handlers are notified of a link change; lock it before mu
	// True once handlers have been notified of any link change; guarded by notifyMu.
	notified  bool
	receiveMu sync.Mutex // held while a handler processes a received frame
	mu        sync.Mutex
	listed    string // address from the latest node list; guarded by mu
	address   string // most recent known address; guarded by mu
	// observedAddress is a fallback address for the peer. It consists of the source IP of the
	// peer's last incoming connection and the port on which the peer listens. It is guarded by mu.
	observedAddress string
	// pendingLinks holds incoming links that still lack some of their connections, oldest first. It
	// is guarded by mu.
	pendingLinks []*link
	flaps        flapCounter   // guarded by mu
	downSince    time.Time     // when the link went down; zero while it is up; guarded by mu
	found        chan struct{} // signaled when the peer is rediscovered, to redial without delay
	snapshots    chan struct{}
}

func newPeer(m *Mesh, n *Node) *peer {
	p := &peer{mesh: m, number: n.Number, name: n.Name, folder: n.Folder, listed: n.Address, address: n.Address, downSince: time.Now(), found: make(chan struct{}, 1), snapshots: make(chan struct{}, 2)}
	p.ctx, p.cancel = context.WithCancel(m.closing)
	return p
}

// setAddress records the address that the peer advertised in its hello. An empty address is
// ignored.
func (p *peer) setAddress(a string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a != "" {
		p.address = a
	}
}

// setListedAddress records the peer's address from the cluster's node list. That list may be
// outdated, so the address from the peer's own hello normally takes precedence. The listed address
// replaces it only when the peer's entry in the list has changed.
func (p *peer) setListedAddress(a string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a != p.listed {
		p.listed, p.address = a, a
	}
}

func (p *peer) currentAddress() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.address
}

const (
	// minRedialDelay and maxRedialDelay bound the exponential backoff between connection attempts.
	minRedialDelay = 10 * time.Millisecond
	maxRedialDelay = 500 * time.Millisecond
	// refusalGracePeriod is how long a peer may refuse connections before a warning is logged.
	// Brief refusals are normal after a node joins, until all peers have the new node list.
	refusalGracePeriod = 5 * time.Second
)

// dialLoop maintains the link to a peer with a lower node number, until the peer is removed or the
// mesh is closed.
func (p *peer) dialLoop() {
	pause := minRedialDelay
	var since time.Time // time of the first refusal, or of the last warning about it
	for p.ctx.Err() == nil {
		l, err := dialAnyRoute(p, p.connect)
		if err == nil {
			pause, since = minRedialDelay, time.Time{}
			for l != nil {
				l = p.serve(l)
			}
			continue
		}
		p.linkDown(nil)
		switch now := time.Now(); {
		case !errors.Is(err, errRefused): // the peer is unreachable, which linkDown has reported
		case since.IsZero():
			since = now
		// The refusals have lasted too long to be caused by a stale node list.
		case now.Sub(since) > refusalGracePeriod:
			since = now
			p.mesh.o.Log.Warn("another node keeps refusing connections from this node", "node", p.number, "address", p.currentAddress(), "error", err)
		}
		select {
		case <-p.ctx.Done():
		case <-p.found:
			pause = minRedialDelay
		case <-time.After(pause/2 + rand.N(pause/2)):
			pause = min(2*pause, maxRedialDelay)
		}
	}
}

// connect dials all connections of a new link. relayNode is the node that relays them, or nil for
// direct connections.
func (p *peer) connect(ctx context.Context, relayNode *peer) (*link, error) {
	l := newLink(p, rand.Uint64()|1, relayNode.id())
	purposes := p.mesh.purposes()
	conns, errs := make([]net.Conn, len(purposes)), make([]error, len(purposes))
	var dialing sync.WaitGroup
	for i, what := range purposes { // in parallel, because each takes several round trips
		dialing.Go(func() {
			conns[i], errs[i] = p.openVia(ctx, relayNode, connectRequest{For: what, Link: l.id, Relay: l.via})
		})
	}
	dialing.Wait()
	for i, what := range purposes {
		if errs[i] == nil {
			l.conns[what] = p.countTraffic(what, conns[i])
		}
	}
	err := cmp.Or(errs...)
	if err == nil {
		stop := context.AfterFunc(ctx, func() { _ = l.conns[forBeats].Close() })
		if err = l.confirm(); !stop() {
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// open dials a connection for the given purpose, directly or through a relay.
func (p *peer) open(what connectionPurpose) (net.Conn, error) {
	return dialAnyRoute(p, func(ctx context.Context, over *peer) (net.Conn, error) {
		return p.openVia(ctx, over, connectRequest{For: what, Relay: over.id()})
	})
}

// openVia dials the peer and performs the handshake. relayNode is the node that relays the
// connection, or nil for a direct connection.
func (p *peer) openVia(ctx context.Context, relayNode *peer, w connectRequest) (net.Conn, error) {
	c, err := p.dialVia(ctx, relayNode)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	if err := p.mesh.clientHandshake(c, p, w); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if !stop() {
		return nil, context.Cause(ctx)
	}
	return c, nil
}

// recordObservedAddress records the source IP of an incoming connection as a fallback address for
// the peer. A fallback is needed because the host name of a node that has just started may not
// resolve yet, for example because of DNS caching.
func (p *peer) recordObservedAddress(from net.Addr, h *hello) {
	host, _, err := net.SplitHostPort(from.String())
	_, port, portErr := net.SplitHostPort(h.Address)
	if err != nil || portErr != nil || h.Relay != 0 {
		return // the hello has no valid address, or the source is a relay
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.observedAddress = net.JoinHostPort(host, port)
}

// dialDirect dials the peer's advertised address and, if that fails, its observed address.
func (p *peer) dialDirect(ctx context.Context, conf *tls.Config) (net.Conn, error) {
	p.mu.Lock()
	address, caller := p.address, p.observedAddress
	p.mu.Unlock()
	c, err := dial(ctx, p.mesh.o.Network, address, conf, p.mesh.checkOwner)
	if err != nil && caller != "" && caller != address && ctx.Err() == nil {
		return dial(ctx, p.mesh.o.Network, caller, conf, p.mesh.checkOwner)
	}
	return c, err
}

// dial connects to an address, using TLS unless conf is nil. If checkOwner is true, the accepting
// process must pass the socket owner check.
func dial(ctx context.Context, n Network, address string, conf *tls.Config, checkOwner bool) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	c, err := networkOrDefault(n).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if checkOwner {
		if err := awaitOwner(ctx, c); err != nil {
			return nil, err
		}
	}
	return startTLS(ctx, newRawSocket(c), conf)
}

// startTLS performs a TLS client handshake on c. If conf is nil, it returns c unchanged.
func startTLS(ctx context.Context, c net.Conn, conf *tls.Config) (net.Conn, error) {
	if conf == nil {
		return c, nil
	}
	t := tls.Client(c, conf)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return t, nil
}

// maxPendingLinks limits the number of incomplete incoming links per peer. A peer may try several
// routes at once and then use only one.
const maxPendingLinks = 4

// acceptLinkConn adds an accepted connection to its link, and runs the link if it is now complete.
// It returns when the link has ended.
func (p *peer) acceptLinkConn(c net.Conn, h *hello) {
	p.mu.Lock()
	l := p.pendingLinkFor(h)
	l.conns[h.For] = p.countTraffic(h.For, c)
	whole := l.isComplete()
	if whole {
		for _, other := range p.pendingLinks {
			if other != l {
				other.end("replaced")
			}
		}
		p.pendingLinks = nil
	}
	p.mu.Unlock()
	if whole {
		if err := l.confirm(); err != nil { // the peer dials again
			l.end(err.Error())
		} else {
			l.run()
		}
		return
	}
	select {
	case <-l.ended:
	case <-p.ctx.Done():
	}
}

// pendingLinkFor returns the incomplete link named in a hello, creating it if necessary. It must be
// called with mu held.
func (p *peer) pendingLinkFor(h *hello) *link {
	if i := slices.IndexFunc(p.pendingLinks, func(l *link) bool { return l.id == h.Link }); i >= 0 {
		return p.pendingLinks[i]
	}
	if len(p.pendingLinks) == maxPendingLinks {
		p.pendingLinks[0].end("replaced")
		p.pendingLinks = slices.Delete(p.pendingLinks, 0, 1)
	}
	l := newLink(p, h.Link, h.Relay)
	p.pendingLinks = append(p.pendingLinks, l)
	return l
}

// linkUp makes l the peer's current link, ends the previous one, and notifies the handlers.
func (p *peer) linkUp(l *link) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	if old := p.link.Load(); old != nil {
		old.end("replaced")
		// Detach the old link before notifying the handlers of its loss. Otherwise a message could
		// still be sent on the old link after the notification, and its loss would never be
		// reported.
		p.setLink(nil)
		p.notifyDown()
	}
	p.setLink(l)
	if p.mesh.o.RollbackDetector.isRolledBack() {
		l.end(errOutdated.Error()) // another handshake has just detected a rollback
	} else if p.mesh.removed.Load() {
		l.end(removedReason)
	}
	p.notified = true
	p.detector.recordReconnect()
	way := []any{"node", p.number, "name", p.name, "address", p.currentAddress(), "round_trip", l.firstRoundTrip.Round(time.Microsecond)}
	if l.via != 0 {
		way = append(way, "over", l.via)
	}
	p.mesh.o.Log.Info("connected to another node", way...)
	p.mesh.groups.NodeUp(p.number)
	p.mesh.messages.Linked(p.number)
}

// linkDown notifies the handlers that l has ended, unless l was already replaced. A nil l means
// that dialing failed. That failure is reported only if the handlers have never been notified about
// this peer.
func (p *peer) linkDown(l *link) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	if p.link.Load() != l || l == nil && p.notified {
		return
	}
	p.setLink(nil)
	p.notified = true
	p.notifyDown()
}

// setLink makes l, which may be nil, the current link. It first waits for any handler that is still
// processing a frame from the previous link.
func (p *peer) setLink(l *link) {
	p.receiveMu.Lock()
	defer p.receiveMu.Unlock()
	p.link.Store(l)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.downSince = time.Time{}
	if l == nil {
		p.downSince = time.Now()
	}
}

// downtime returns how long the peer has had no link, or 0 if the link is up.
func (p *peer) downtime() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.downSince.IsZero() {
		return 0
	}
	return time.Since(p.downSince)
}

// notifyDown reports the loss of the link to the handlers, and saves the state of the
// RollbackDetector in the background. It must be called with notifyMu held.
func (p *peer) notifyDown() {
	p.mesh.groups.NodeDown(p.number)
	p.mesh.messages.Lost(p.number)
	p.mesh.spawn(p.mesh.o.RollbackDetector.save)
}

// Send implements replog.Transport. If a message cannot be queued, it is dropped and the replica is
// reported as unreachable.
func (m *Mesh) Send(node, group uint64, msg *raftpb.Message) {
	p := m.peer(node)
	if p == nil {
		return
	}
	if msg.GetType() == raftpb.MsgSnap {
		m.spawn(func() { p.sendSnapshot(group, msg) })
		return
	}
	if l := p.link.Load(); l == nil || !l.sendMessage(group, msg) {
		m.groups.ReportUnreachable(group, msg.GetTo())
	}
}

// Post sends a message to another node's MessageHandler. Messages are delivered whole, in order and
// at most once. Post returns false if the link is down or its send queue is full. If an accepted
// message may have been lost, MessageHandler.Lost is called.
//
// A message longer than ShortPost bytes is not copied, so the caller must not modify it afterwards.
func (m *Mesh) Post(node uint64, message []byte) bool {
	p := m.peer(node)
	if p == nil {
		return false
	}
	l := p.link.Load()
	return l != nil && l.send(framePost, message)
}
