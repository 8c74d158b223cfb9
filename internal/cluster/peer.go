package cluster

import (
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

// peer is another node.
type peer struct {
	mesh     *Mesh
	number   uint64
	name     string
	folder   string
	gone     context.Context // ends with leave
	leave    context.CancelFunc
	link     atomic.Pointer[link] // nil: the node is down; written with taking held
	detector failureDetector
	newest   atomic.Int32 // version of the protocol that it speaks
	old      atomic.Bool  // the log says that its folder is an old copy

	traffic trafficCounters
	telling sync.Mutex // held while groups and letters are told of a link; before mu
	told    bool       // guarded by telling: they were told something
	taking  sync.Mutex // held while they take what came on a link
	mu      sync.Mutex
	listed  string // guarded by mu: the address by the last list of nodes
	address string // guarded by mu: the newest that is known
	caller  string // guarded by mu: where it called from last, with the port that it listens on
	// guarded by mu: those of which not all connections have come yet, the newest last
	halves    []*link
	away      time.Time     // guarded by mu: since when there is no link; zero: there is one
	found     chan struct{} // has a token when the node has shown itself
	snapshots chan struct{}
}

func newPeer(m *Mesh, n *Node) *peer {
	p := &peer{mesh: m, number: n.Number, name: n.Name, folder: n.Folder, listed: n.Address, address: n.Address, away: time.Now(), found: make(chan struct{}, 1), snapshots: make(chan struct{}, 2)}
	p.gone, p.leave = context.WithCancel(m.closing)
	return p
}

// setAddress notes where the node is, as it says itself.
func (p *peer) setAddress(a string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a != "" {
		p.address = a
	}
}

// list notes where the node is by a list, which may be older than what it said itself: the list
// counts only when it has changed.
func (p *peer) list(a string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a != p.listed {
		p.listed, p.address = a, a
	}
}

func (p *peer) where() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.address
}

const (
	// shortPause and longPause are the first and the longest pause between two attempts to connect.
	shortPause = 10 * time.Millisecond
	longPause  = 500 * time.Millisecond
	// grace is how long a node may be refused before the log says so: it has joined just now, and
	// not all know it.
	grace = 5 * time.Second
)

// dial keeps a link to a node with a lower number, until leave.
func (p *peer) dial() {
	pause := shortPause
	var since time.Time // it refuses
	for p.gone.Err() == nil {
		l, err := anyWay(p, p.connect)
		if err == nil {
			pause, since = shortPause, time.Time{}
			for l != nil {
				l = p.serve(l)
			}
			continue
		}
		p.fall(nil)
		switch now := time.Now(); {
		case !errors.Is(err, errRefused): // it is away, which was said
		case since.IsZero():
			since = now
		case now.Sub(since) > grace: // it has not heard of this node by now
			since = now
			p.mesh.o.Log.Warn("another node refuses this one", "node", p.number, "address", p.where(), "error", err)
		}
		select {
		case <-p.gone.Done():
		case <-p.found:
			pause = shortPause
		case <-time.After(pause/2 + rand.N(pause/2)):
			pause = min(2*pause, longPause)
		}
	}
}

// connect makes the connections of a link, over another node or, with nil, by the direct way.
func (p *peer) connect(ctx context.Context, over *peer) (*link, error) {
	l := newLink(p, rand.Uint64()|1, over.id())
	for _, what := range p.mesh.purposes() {
		c, err := p.openBy(ctx, over, connectRequest{For: what, Link: l.id, Over: l.over})
		if err != nil {
			return nil, errors.Join(err, l.Close())
		}
		l.conns[what] = p.count(what, c)
	}
	return l, nil
}

// open connects to the node for a purpose, by whichever way there is.
func (p *peer) open(what connectionPurpose) (net.Conn, error) {
	return anyWay(p, func(ctx context.Context, over *peer) (net.Conn, error) {
		return p.openBy(ctx, over, connectRequest{For: what, Over: over.id()})
	})
}

// openBy connects to the node by one way, and says what for.
func (p *peer) openBy(ctx context.Context, over *peer, w connectRequest) (net.Conn, error) {
	c, err := p.reach(ctx, over)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	if err := p.mesh.greet(c, p, w); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if !stop() {
		return nil, context.Cause(ctx)
	}
	return c, nil
}

// called notes where a call of the node came from. Its name may lead there later, as where names
// of machines that start are looked up in a cache.
func (p *peer) called(from net.Addr, h *hello) {
	host, _, err := net.SplitHostPort(from.String())
	_, port, wrong := net.SplitHostPort(h.Address)
	if err != nil || wrong != nil || h.Over != 0 {
		return // it says no address, or the call is from a third node
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.caller = net.JoinHostPort(host, port)
}

// call connects to where the node says that it is or, if nobody is there, to where it called from.
func (p *peer) call(ctx context.Context, conf *tls.Config) (net.Conn, error) {
	p.mu.Lock()
	address, caller := p.address, p.caller
	p.mu.Unlock()
	c, err := dial(ctx, p.mesh.o.Network, address, conf, p.mesh.owned)
	if err != nil && caller != "" && caller != address && ctx.Err() == nil {
		return dial(ctx, p.mesh.o.Network, caller, conf, p.mesh.owned)
	}
	return c, err
}

// dial connects to an address. owned: nobody but the user of this node is to answer.
func dial(ctx context.Context, n Network, address string, conf *tls.Config, owned bool) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTime)
	defer cancel()
	c, err := networkOf(n).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if owned {
		if err := awaitOwner(ctx, c); err != nil {
			return nil, err
		}
	}
	return secure(ctx, &rawSocket{Conn: c}, conf)
}

// secure begins TLS on a connection, unless conf is nil.
func secure(ctx context.Context, c net.Conn, conf *tls.Config) (net.Conn, error) {
	if conf == nil {
		return c, nil
	}
	t := tls.Client(c, conf)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return t, nil
}

// mostHalves bounds how many links may be on their way at once, of which the other node may take
// one.
const mostHalves = 4

// arrived takes a connection of a link that the other node dialled, and serves it to its end.
func (p *peer) arrived(c net.Conn, h *hello) {
	p.mu.Lock()
	l := p.halfOf(h)
	l.conns[h.For] = p.count(h.For, c)
	whole := l.whole()
	if whole {
		for _, other := range p.halves {
			if other != l {
				other.end("replaced")
			}
		}
		p.halves = nil
	}
	p.mu.Unlock()
	if whole {
		l.run()
		return
	}
	select {
	case <-l.ended:
	case <-p.gone.Done():
	}
}

// halfOf gives the link that a connection belongs to. It is called with mu held.
func (p *peer) halfOf(h *hello) *link {
	if i := slices.IndexFunc(p.halves, func(l *link) bool { return l.id == h.Link }); i >= 0 {
		return p.halves[i]
	}
	if len(p.halves) == mostHalves {
		p.halves[0].end("replaced")
		p.halves = slices.Delete(p.halves, 0, 1)
	}
	l := newLink(p, h.Link, h.Over)
	p.halves = append(p.halves, l)
	return l
}

// rise says that there is a link.
func (p *peer) rise(l *link) {
	p.telling.Lock()
	defer p.telling.Unlock()
	if old := p.link.Load(); old != nil {
		old.end("replaced")
		// from now on it takes nothing: who sent before hears that it may be lost, and nobody who
		// sends later would
		p.use(nil)
		p.tellDown()
	}
	p.use(l)
	if p.mesh.o.HighWater.isOld() {
		l.end(errOutdated.Error()) // others have said so just now
	}
	p.told = true
	p.detector.back()
	way := []any{"node", p.number, "name", p.name, "address", p.where()}
	if l.over != 0 {
		way = append(way, "over", l.over)
	}
	p.mesh.o.Log.Info("linked to another node", way...)
	p.mesh.groups.NodeUp(p.number)
	p.mesh.messages.Linked(p.number)
}

// fall says that a link has ended or, with nil, that there is none.
func (p *peer) fall(l *link) {
	p.telling.Lock()
	defer p.telling.Unlock()
	if p.link.Load() != l || l == nil && p.told {
		return
	}
	p.use(nil)
	p.told = true
	p.tellDown()
}

// use has a link be the one that there is. It waits until what came on the one before, which has
// ended, is taken.
func (p *peer) use(l *link) {
	p.taking.Lock()
	defer p.taking.Unlock()
	p.link.Store(l)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.away = time.Time{}
	if l == nil {
		p.away = time.Now()
	}
}

// missing gives for how long there has been no link; 0: there is one.
func (p *peer) missing() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.away.IsZero() {
		return 0
	}
	return time.Since(p.away)
}

// tellDown is called with telling held.
func (p *peer) tellDown() {
	p.mesh.groups.NodeDown(p.number)
	p.mesh.messages.Lost(p.number)
	p.mesh.spawn(p.mesh.o.HighWater.save)
}

// Send implements replog.Transport. What cannot be sent is dropped, and the group told so.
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

// Post sends a message to the MessageHandler of another node: whole, in order and once, or not at
// all if it says false. What it sent may be lost, and then Lost tells. The caller must not change
// a message of more than ShortPost bytes afterwards.
func (m *Mesh) Post(node uint64, message []byte) bool {
	p := m.peer(node)
	if p == nil {
		return false
	}
	l := p.link.Load()
	return l != nil && l.send(framePost, message)
}
