package netpoll

import (
	"crypto/tls"
	"fmt"
	"io/fs"
	"net"
	"sync/atomic"
	"time"
)

// emfilePause is how long a listener stops accepting after running out of file descriptors.
const emfilePause = 100 * time.Millisecond

// ListenConfig describes one listening address.
type ListenConfig struct {
	// Name identifies the listener in logs. It defaults to Address.
	Name string
	// Network is tcp, tcp4, tcp6 or unix.
	Network string
	// Address is host:port, or the path of a Unix socket.
	Address string
	// UnixMode is the file mode of a Unix socket; 0 means 0660.
	UnixMode fs.FileMode
	// TLS enables TLS if it is not nil. Set its GetConfigForClient to support reloading
	// certificates.
	TLS *tls.Config
	// MaxRecord is the maximum size in bytes of TLS records sent after the handshake; 0 means the
	// protocol maximum of 16 KiB.
	MaxRecord int
	// WebSocket enables WebSocket if it is not nil. It runs inside TLS if both are enabled.
	WebSocket *WebSocketOptions
	// ProxyProtocol requires every connection to start with a PROXY protocol header, which carries
	// the client's address. Connections without one are closed.
	ProxyProtocol bool
	// ConnectTimeout limits the time from accepting a connection until its handler sets its own
	// alarm. It covers all handshakes and the first packet together. 0 means 10 s.
	ConnectTimeout time.Duration
	// MaxConnections limits the open connections of this listener; 0 means no limit. Excess
	// connections are closed immediately.
	MaxConnections int
	// Pace, if not nil, limits the accept rate. It is called before each accept and returns how
	// long to wait, or 0 to accept now. Waiting connections stay in the kernel's listen backlog. It
	// may be called concurrently from any loop.
	Pace func(now time.Time) time.Duration
	// Admit is called for each accepted connection and returns false to close it. Release is called
	// when an admitted connection has closed. Both are optional and may be called concurrently from
	// any loop.
	Admit   func() bool
	Release func()
	// Open returns the handler for a new connection, or nil to close it. It is called on the
	// connection's loop after the TLS and WebSocket handshakes.
	Open func(c *Conn) Handler
}

// Listener accepts connections on one address.
type Listener struct {
	cfg     ListenConfig
	poller  *Poller
	index   int
	addr    net.Addr
	conns   atomic.Int64
	refused [refusalsCount]atomic.Uint64
	closed  atomic.Bool
	timeout atomic.Int64 // current ListenConfig.ConnectTimeout, in nanoseconds
	warned  atomic.Int64 // when descriptor exhaustion was last logged, in Unix seconds
	// sockets holds the listening descriptors of the epoll back end, indexed by loop. A Unix socket
	// has only one, for loop 0. Each entry is owned by its loop and is -1 once closed.
	sockets []int32
	std     net.Listener
}

// Listen opens the address in cfg and starts accepting connections.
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

// Close stops accepting connections. Existing connections stay open.
func (l *Listener) Close() {
	switch {
	case l.closed.Swap(true):
	case l.std != nil:
		l.std.Close()
	default:
		l.closeEpoll()
	}
}

// Addr returns the listener's network address.
func (l *Listener) Addr() net.Addr { return l.addr }

// Connections returns the number of open connections accepted by this listener.
func (l *Listener) Connections() int { return int(l.conns.Load()) }

// SetConnectTimeout changes ListenConfig.ConnectTimeout for connections that are accepted from now
// on.
func (l *Listener) SetConnectTimeout(d time.Duration) {
	if d <= 0 {
		d = 10 * time.Second
	}
	l.timeout.Store(int64(d))
}

func (l *Listener) connectTimeout() time.Duration { return time.Duration(l.timeout.Load()) }

// admit checks the limits for a new connection and counts it, or returns the cause for refusing it.
// The argument fd is the connection's descriptor, or -1 if it has none.
func (l *Listener) admit(fd int) (why RefusalCause, ok bool) {
	if limit := l.poller.options.MaxDescriptor; limit > 0 && fd >= limit {
		return OutOfFiles, false
	}
	n := l.conns.Add(1)
	if l.cfg.MaxConnections > 0 && n > int64(l.cfg.MaxConnections) || l.cfg.Admit != nil && !l.cfg.Admit() {
		l.conns.Add(-1)
		return OverLimit, false
	}
	return 0, true
}

// recordNotAdmitted counts and logs a connection that admit refused.
func (l *Listener) recordNotAdmitted(why RefusalCause) {
	if why == OutOfFiles {
		l.refused[OutOfFiles].Add(1)
		l.logExhaustion(fmt.Errorf("%d file descriptors are in use; the remaining ones are reserved for files on disk and cannot be used for connections", l.poller.options.MaxDescriptor))
		return
	}
	l.refuse(why, nil, nil)
}

// logExhaustion logs that descriptors or memory ran out, at most once every ten seconds.
func (l *Listener) logExhaustion(err error) {
	if now, last := l.poller.options.Clock.Now()/1000, l.warned.Load(); now-last >= 10 && l.warned.CompareAndSwap(last, now) {
		l.poller.options.Logger.Error("refusing connections: out of file descriptors or memory; raise the open file limit (ulimit -n)",
			"listener", l.addr.String(), "connections", l.poller.Connections(), "err", err)
	}
}

// releaseSlot removes a closed connection from the count and calls ListenConfig.Release.
func (l *Listener) releaseSlot() {
	l.conns.Add(-1)
	if l.cfg.Release != nil {
		l.cfg.Release()
	}
}

// addListener assigns ln its index and adds it to the poller's listeners.
func (p *Poller) addListener(ln *Listener) {
	p.listeners.mu.Lock()
	defer p.listeners.mu.Unlock()
	old := *p.listeners.all.Load()
	ln.index = len(old)
	all := append(old[:len(old):len(old)], ln)
	p.listeners.all.Store(&all)
}
