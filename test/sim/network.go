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

// Net is a simulated network of hosts, each with one address. Data sent on a cut path is not lost
// or refused: as with TCP, it is delivered when the path is restored.
type Net struct {
	mu        sync.Mutex
	rng       *rand.Rand
	paths     map[networkPath]*pathState
	listeners map[netip.AddrPort]*listener
	wires     map[*connDirection]struct{} // connection directions that may still carry data
	wireCount int                         // number of connection directions created so far
	port      uint16                      // source port of the most recently dialed connection
}

// networkPath is one direction between two hosts.
type networkPath struct{ from, to netip.Addr }

// pathState describes the faults of a path. The zero value delivers every packet without delay.
type pathState struct {
	cut     bool
	largest int           // larger packets are blocked, in bytes; 0 means no limit
	delay   time.Duration // latency of each packet
	jitter  time.Duration // the most that a packet adds to delay
	since   time.Time     // when the path was cut; maintained by Net.set
	loss    float64       // fraction of packets that are lost and must be retransmitted
}

// NewNet returns a network without faults.
func NewNet(seed uint64) *Net {
	return &Net{
		rng: rand.New(rand.NewPCG(seed, 1)), paths: map[networkPath]*pathState{}, listeners: map[netip.AddrPort]*listener{}, wires: map[*connDirection]struct{}{}, port: 10000,
	}
}

// set changes the state of a path and retries the packets that it blocked.
func (n *Net) set(from, to netip.Addr, s pathState) {
	n.mu.Lock()
	old := n.path(from, to)
	s.since = old.since
	if !s.cut {
		s.since = time.Time{}
	} else if !old.cut {
		s.since = time.Now()
	}
	changed := *old != s
	*old = s
	var woken []*connDirection
	for w := range n.wires {
		if changed && w.path == (networkPath{from, to}) {
			woken = append(woken, w)
		}
	}
	n.mu.Unlock()
	slices.SortFunc(woken, func(a, b *connDirection) int { return a.number - b.number })
	for _, w := range woken {
		w.retry()
	}
}

// usualDelay is the latency of a path without faults.
const usualDelay = 100 * time.Microsecond

// path returns the state of a path, creating it if necessary. The caller holds mu.
func (n *Net) path(from, to netip.Addr) *pathState {
	s := n.paths[networkPath{from, to}]
	if s == nil {
		s = &pathState{delay: usualDelay}
		n.paths[networkPath{from, to}] = s
	}
	return s
}

// cutSince returns the time at which a path was cut, or zero if it is not cut.
func (n *Net) cutSince(w networkPath) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.path(w.from, w.to).since
}

func (n *Net) removeWire(w *connDirection) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.wires, w)
}

// retransmitDelay is how long TCP waits before it retransmits a lost packet.
const retransmitDelay = 200 * time.Millisecond

// transitTime returns how long a packet of size bytes takes if it is sent now. It returns false if
// the path blocks the packet.
func (n *Net) transitTime(w networkPath, size int) (time.Duration, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.path(w.from, w.to)
	if s.cut || s.largest > 0 && size > s.largest {
		return 0, false
	}
	d := s.delay
	if s.jitter > 0 {
		d += time.Duration(n.rng.Int64N(int64(s.jitter)))
	}
	for s.loss > 0 && n.rng.Float64() < s.loss {
		d += retransmitDelay
	}
	return d, true
}

// Process is the network endpoint of a simulated process. It implements mesh.Network. After Kill
// its connections are reset, and goroutines that still use it cannot listen or dial.
type Process struct {
	net  *Net
	host netip.Addr

	mu    sync.Mutex
	dead  bool
	conns map[*conn]struct{}
	ports map[*listener]struct{}
}

// Run starts a process on a host.
func (n *Net) Run(host netip.Addr) *Process {
	return &Process{net: n, host: host, conns: map[*conn]struct{}{}, ports: map[*listener]struct{}{}}
}

// Kill closes the listeners of the process and resets its connections, as the kernel does when a
// process dies.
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
		c.abort()
	}
}

// addConn registers a connection, and resets it immediately if the process is dead.
func (p *Process) addConn(c *conn) {
	p.mu.Lock()
	dead := p.dead
	p.conns[c] = struct{}{}
	p.mu.Unlock()
	if dead {
		c.abort()
	}
}

func (p *Process) removeConn(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// Listen implements mesh.Network.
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

// errNoAnswer is returned by a dial whose handshake packets are blocked.
var errNoAnswer = errors.New("no answer")

// DialContext implements mesh.Network.
func (p *Process) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	refused := func(err error) error {
		return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	for wait := retransmitDelay; ; wait *= 2 { // exponential backoff, as in TCP
		there, ok := p.net.transitTime(networkPath{p.host, to.Addr()}, 60)
		back, ok2 := p.net.transitTime(networkPath{to.Addr(), p.host}, 60)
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
		mine.abort()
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
				c.abort()
			default:
				return
			}
		}
	})
	return nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }
