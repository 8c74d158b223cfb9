package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Net is a network of hosts, each with one address. What is sent on a way that is cut is neither
// lost nor refused: as with TCP it comes when the way is open again.
type Net struct {
	mu        sync.Mutex
	rng       *rand.Rand
	ways      map[networkPath]*pathState
	listeners map[netip.AddrPort]*listener
	wires     map[*connDirection]struct{} // that carry something, or may
	made      int                         // wires
	port      uint16                      // of the last connection that was dialled
}

// networkPath is one direction between two hosts.
type networkPath struct{ from, to netip.Addr }

// pathState is how a way is. The zero value carries everything at once.
type pathState struct {
	cut     bool
	largest int           // longer pieces do not pass; 0: all do
	delay   time.Duration // of each piece
	since   time.Time     // it is cut; of Net
	loss    float64       // the part of the pieces that is lost, and sent again later
}

// NewNet returns a network without faults.
func NewNet(seed uint64) *Net {
	return &Net{
		rng: rand.New(rand.NewPCG(seed, 1)), ways: map[networkPath]*pathState{}, listeners: map[netip.AddrPort]*listener{}, wires: map[*connDirection]struct{}{}, port: 10000,
	}
}

// set changes how a way is.
func (n *Net) set(from, to netip.Addr, s pathState) {
	n.mu.Lock()
	old := n.way(from, to)
	if s.since = old.since; !s.cut {
		s.since = time.Time{}
	} else if !old.cut {
		s.since = time.Now()
	}
	changed := *old != s
	*old = s
	var woken []*connDirection
	for w := range n.wires {
		if changed && w.way == (networkPath{from, to}) {
			woken = append(woken, w)
		}
	}
	n.mu.Unlock()
	slices.SortFunc(woken, func(a, b *connDirection) int { return a.number - b.number })
	for _, w := range woken {
		w.retry()
	}
}

// usualDelay is how long a piece travels.
const usualDelay = 100 * time.Microsecond

// way gives how a way is. The caller holds mu.
func (n *Net) way(from, to netip.Addr) *pathState {
	s := n.ways[networkPath{from, to}]
	if s == nil {
		s = &pathState{delay: usualDelay}
		n.ways[networkPath{from, to}] = s
	}
	return s
}

// silent tells since when nothing passes on a way; zero: something does.
func (n *Net) silent(w networkPath) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.way(w.from, w.to).since
}

func (n *Net) forget(w *connDirection) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.wires, w)
}

// resend is how long it takes TCP to send again what was lost.
const resend = 200 * time.Millisecond

// pass tells when a piece of some bytes arrives that is sent now; false: not before the way
// changes.
func (n *Net) pass(w networkPath, size int) (time.Duration, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.way(w.from, w.to)
	if s.cut || s.largest > 0 && size > s.largest {
		return 0, false
	}
	d := s.delay
	for s.loss > 0 && n.rng.Float64() < s.loss {
		d += resend
	}
	return d, true
}

// Process is what runs on a host, as the network sees it: it implements cluster.Network. When it is
// killed its connections break, and whatever of it still runs reaches nobody.
type Process struct {
	net  *Net
	host netip.Addr

	mu    sync.Mutex
	dead  bool
	conns map[*conn]struct{}
	ports map[*listener]struct{}
}

// Run begins a process on a host.
func (n *Net) Run(host netip.Addr) *Process {
	return &Process{net: n, host: host, conns: map[*conn]struct{}{}, ports: map[*listener]struct{}{}}
}

// Kill ends the process. The others hear of it from the system of its host.
func (p *Process) Kill() {
	p.mu.Lock()
	p.dead = true
	conns, ports := p.conns, p.ports
	p.conns, p.ports = map[*conn]struct{}{}, map[*listener]struct{}{}
	p.mu.Unlock()
	for l := range ports {
		_ = l.Close()
	}
	for c := range conns {
		c.breaks()
	}
}

// keep notes a connection, which breaks at once if the process is dead.
func (p *Process) keep(c *conn) {
	p.mu.Lock()
	dead := p.dead
	p.conns[c] = struct{}{}
	p.mu.Unlock()
	if dead {
		c.breaks()
	}
}

func (p *Process) forget(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// Listen implements cluster.Network.
func (p *Process) Listen(_, address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if p.dead || at.Addr() != p.host || p.net.listeners[at] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: net.TCPAddrFromAddrPort(at), Err: syscall.EADDRINUSE}
	}
	l := &listener{process: p, at: at, waiting: make(chan *conn, 4096), closed: make(chan struct{})}
	p.net.listeners[at] = l
	p.ports[l] = struct{}{}
	return l, nil
}

// errNoAnswer: the packets of a connection that was wanted do not pass.
var errNoAnswer = errors.New("no answer")

// DialContext implements cluster.Network.
func (p *Process) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	refused := func(err error) error {
		return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	for wait := resend; ; wait *= 2 { // as TCP does
		there, ok := p.net.pass(networkPath{p.host, to.Addr()}, 60)
		back, ok2 := p.net.pass(networkPath{to.Addr(), p.host}, 60)
		if ok && ok2 {
			wait = there + back
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, refused(fmt.Errorf("%w: %w", errNoAnswer, ctx.Err()))
		}
		if ok && ok2 {
			break
		}
	}
	p.net.mu.Lock()
	l := p.net.listeners[to]
	p.net.port++
	from := netip.AddrPortFrom(p.host, p.net.port)
	p.net.mu.Unlock()
	p.mu.Lock()
	dead := p.dead
	p.mu.Unlock()
	if l == nil || dead {
		return nil, refused(syscall.ECONNREFUSED)
	}
	mine, theirs := p.net.connect(p, l.process, from, to)
	select {
	case l.waiting <- theirs:
		return mine, nil
	default:
		mine.breaks()
		return nil, refused(syscall.ECONNREFUSED)
	}
}

// listener implements net.Listener.
type listener struct {
	process *Process
	at      netip.AddrPort
	waiting chan *conn
	once    sync.Once
	closed  chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.waiting:
		return c, nil
	case <-l.closed:
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		n := l.process.net
		n.mu.Lock()
		delete(n.listeners, l.at)
		n.mu.Unlock()
		close(l.closed)
		for {
			select {
			case c := <-l.waiting:
				c.breaks()
			default:
				return
			}
		}
	})
	return nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }
