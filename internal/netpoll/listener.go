package netpoll

import (
	"crypto/tls"
	"fmt"
	"io/fs"
	"net"
	"sync/atomic"
	"time"
)

// emfilePause is how long a listener rests when there are no descriptors.
const emfilePause = 100 * time.Millisecond

// ListenConfig describes one listening address.
type ListenConfig struct {
	// Name is what the log calls it; "" means the address.
	Name string
	// Network is tcp, tcp4, tcp6 or unix.
	Network string
	// Address is host:port, or a path.
	Address string
	// UnixMode is the permission of a unix socket; 0 means 0660.
	UnixMode fs.FileMode
	// TLS, if not nil, has connections speak TLS. For certificates that change set
	// GetConfigForClient.
	TLS *tls.Config
	// MaxRecord is the greatest number of bytes in a TLS record that is sent once the handshake is
	// over; 0: what TLS allows, 16 KiB.
	MaxRecord int
	// WebSocket, if not nil, has connections speak WebSocket (inside TLS, if there is).
	WebSocket *WebSocketOptions
	// ProxyProtocol has every connection start with a header of the PROXY protocol, which names the
	// client. Those without one are closed.
	ProxyProtocol bool
	// ConnectTimeout bounds the time from accepting a connection until its handler sets an alarm of
	// its own: it covers every handshake and the first packet together. 0 means 10 s.
	ConnectTimeout time.Duration
	// MaxConnections bounds the connections of this listener; those beyond are closed at once. 0:
	// no bound.
	MaxConnections int
	// Pace is asked before each accept, by any loop, and returns how long to wait before
	// connections are taken (0: take one now). Those who wait do so in the kernel's queue. May be
	// nil.
	Pace func(now time.Time) time.Duration
	// Admit is asked about each accepted connection; false closes it. Release follows when an
	// admitted one is gone. Called by any loop; both may be nil.
	Admit   func() bool
	Release func()
	// Open gives a connection its handler. It is called by the loop of the connection when that is
	// ready for its protocol (after the TLS and WebSocket handshakes); nil closes the connection.
	Open func(c *Conn) Handler
}

// Listener is a listening address.
type Listener struct {
	cfg     ListenConfig
	poller  *Poller
	index   int
	addr    net.Addr
	conns   atomic.Int64
	refused [refusalsCount]atomic.Uint64
	closed  atomic.Bool
	timeout atomic.Int64 // ListenConfig.ConnectTimeout
	warned  atomic.Int64 // when a lack of descriptors was last logged, unix seconds
	// epoll: one per loop, or only that of loop 0; -1 when closed; each owned by its loop
	sockets []int32
	std     net.Listener
}

// Listen starts to accept connections.
func (p *Poller) Listen(cfg ListenConfig) (*Listener, error) {
	if cfg.UnixMode == 0 {
		cfg.UnixMode = 0o660
	}
	if cfg.Name == "" {
		cfg.Name = cfg.Address
	}
	ln := &Listener{cfg: cfg, poller: p}
	ln.SetConnectTimeout(cfg.ConnectTimeout)
	listen := p.listenEpoll
	if p.options.Backend == BackendPortable {
		listen = p.listenPortable
	}
	if err := listen(ln); err != nil {
		return nil, fmt.Errorf("netpoll: %w", err)
	}
	return ln, nil
}

// Close stops accepting. Connections that were accepted stay.
func (ln *Listener) Close() {
	switch {
	case ln.closed.Swap(true):
	case ln.std != nil:
		ln.std.Close()
	default:
		ln.closeEpoll()
	}
}

// Addr returns the address that is listened on.
func (ln *Listener) Addr() net.Addr { return ln.addr }

// Connections returns how many connections came from here and are open.
func (ln *Listener) Connections() int { return int(ln.conns.Load()) }

// SetConnectTimeout changes ListenConfig.ConnectTimeout for connections that are accepted from now
// on.
func (ln *Listener) SetConnectTimeout(d time.Duration) {
	if d <= 0 {
		d = 10 * time.Second
	}
	ln.timeout.Store(int64(d))
}

func (ln *Listener) connectTimeout() time.Duration { return time.Duration(ln.timeout.Load()) }

// admit counts a new connection, or says why there is no place for it. fd is its descriptor, or -1
// if that has no number.
func (ln *Listener) admit(fd int) (why RefusalCause, ok bool) {
	if limit := ln.poller.options.MaxDescriptor; limit > 0 && fd >= limit {
		return OutOfFiles, false
	}
	n := ln.conns.Add(1)
	if ln.cfg.MaxConnections > 0 && n > int64(ln.cfg.MaxConnections) || ln.cfg.Admit != nil && !ln.cfg.Admit() {
		ln.conns.Add(-1)
		return OverLimit, false
	}
	return 0, true
}

// turnAway counts and logs a connection that was not admitted.
func (ln *Listener) turnAway(why RefusalCause) {
	if why == OutOfFiles {
		ln.refused[OutOfFiles].Add(1)
		ln.exhausted(fmt.Errorf("%d descriptors are in use, and the rest is kept for files", ln.poller.options.MaxDescriptor))
		return
	}
	ln.refuse(why, nil, nil)
}

// exhausted logs a lack of descriptors or memory, every ten seconds at most.
func (ln *Listener) exhausted(err error) {
	if now, last := ln.poller.options.Clock.Now()/1000, ln.warned.Load(); now-last >= 10 && ln.warned.CompareAndSwap(last, now) {
		ln.poller.options.Logger.Error("connections are refused for want of descriptors or memory; raise the limit of open files",
			"listener", ln.addr.String(), "connections", ln.poller.Connections(), "err", err)
	}
}

// released uncounts a connection.
func (ln *Listener) released() {
	ln.conns.Add(-1)
	if ln.cfg.Release != nil {
		ln.cfg.Release()
	}
}

// add gives ln its number and makes it known.
func (p *Poller) add(ln *Listener) {
	p.listeners.mu.Lock()
	defer p.listeners.mu.Unlock()
	old := *p.listeners.all.Load()
	ln.index = len(old)
	all := append(old[:len(old):len(old)], ln)
	p.listeners.all.Store(&all)
}
