package mesh

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/transport/listener"
)

// PeerListener accepts connections from other nodes. Until a Mesh is started on it, it serves only
// gRPC calls.
type PeerListener struct {
	listener        net.Listener
	tls             *tls.Config
	checkOwner      bool // see needsOwnerCheck
	log             *slog.Logger
	mesh            atomic.Pointer[Mesh]
	rpcServer       *grpc.Server
	rpcConns        chan net.Conn // passes accepted connections to the gRPC server
	closed          chan struct{}
	running         sync.WaitGroup
	unauthenticated *listener.UnauthenticatedConns
	mu              sync.Mutex
	open            map[net.Conn]struct{} // guarded by mu; nil after Close
}

// maxUnauthenticated limits the number of open connections that have not yet authenticated as a
// node.
const maxUnauthenticated = 128

// Listen starts accepting peer connections at an address, and serves the given gRPC methods. conf
// may be nil only for a loopback address. If n is nil, TCP is used.
func Listen(n Network, address string, conf *tls.Config, token string, log *slog.Logger, methods ...RPCMethod) (*PeerListener, error) {
	l, err := networkOrDefault(n).Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	p := &PeerListener{listener: l, tls: conf, checkOwner: needsOwnerCheck(n, conf, token), log: log, open: map[net.Conn]struct{}{}, unauthenticated: listener.NewUnauthenticatedConns(maxUnauthenticated, math.MaxInt), rpcServer: newRPCServer(token, methods), rpcConns: make(chan net.Conn), closed: make(chan struct{})}
	// Serve returns when Close is called.
	p.running.Go(func() { _ = p.rpcServer.Serve((*rpcListener)(p)) })
	p.running.Go(p.accept)
	return p, nil
}

// Addr returns the listening address.
func (p *PeerListener) Addr() net.Addr { return p.listener.Addr() }

// Close closes the listener and all connections that it accepted, and waits for their goroutines to
// exit.
func (p *PeerListener) Close() error {
	err := p.listener.Close()
	close(p.closed)
	p.mu.Lock()
	for c := range p.open {
		_ = c.Close()
	}
	p.open = nil
	p.mu.Unlock()
	p.rpcServer.Stop()
	p.running.Wait()
	return err
}

func (p *PeerListener) accept() {
	for {
		c, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of file descriptors, or the client has already disconnected
			time.Sleep(10 * time.Millisecond)
			continue
		}
		p.running.Go(func() {
			if !p.track(c) {
				return
			}
			defer p.untrack(c)
			switch err := p.serve(c); {
			case err == nil, errors.Is(err, io.EOF), errors.Is(err, net.ErrClosed):
			// Log a refusal only at debug level. If the refusals persist, the dialing node logs a
			// warning.
			case errors.Is(err, errRefused):
				p.log.Debug("refused a handshake from another node", "from", c.RemoteAddr().String(), "error", err)
			default:
				p.log.Warn("failed to serve a connection from another node", "from", c.RemoteAddr().String(), "error", err)
			}
		})
	}
}

func (p *PeerListener) track(c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open == nil {
		_ = c.Close()
		return false
	}
	p.open[c] = struct{}{}
	p.unauthenticated.Add(c)
	return true
}

func (p *PeerListener) untrack(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, c)
	p.unauthenticated.Remove(c)
	_ = c.Close()
}

// serve authenticates an accepted connection and serves it until it ends. It returns the reason if
// the connection was refused or failed.
func (p *PeerListener) serve(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(helloTimeout))
	know := func() { p.unauthenticated.MarkAuthenticated(c) }
	var stranger error // set if the socket owner check fails
	if p.checkOwner {
		if err := access.CheckOwner(c.RemoteAddr(), c.LocalAddr()); err != nil {
			stranger = ownerCheckError(err)
		}
	}
	var talk net.Conn = newRawSocket(c)
	if p.tls != nil {
		talk = tls.Server(talk, p.tls)
	}
	return p.dispatch(talk, stranger, know)
}

// dispatch reads the start of a connection to determine its purpose, and serves it accordingly.
// markAuthenticated is called once the peer has authenticated. ownerErr is the error from the
// socket owner check; if it is not nil, the peer is refused with that error.
func (p *PeerListener) dispatch(c net.Conn, ownerErr error, markAuthenticated func()) error {
	r := bufio.NewReader(c)
	head, err := r.Peek(len(magic))
	if err != nil {
		return err
	}
	if string(head) != magic {
		_ = c.SetDeadline(time.Time{})
		return p.serveRPC(&rpcConn{Conn: c, r: r, addr: rpcClientAddr{c.RemoteAddr(), ownerErr, markAuthenticated}})
	}
	m := p.mesh.Load()
	if m == nil || m.closing.Err() != nil {
		return nil // this node is starting or stopping; the peer will retry
	}
	from, h, err := m.serverHandshake(c, r, ownerErr)
	if err != nil {
		return err
	}
	markAuthenticated()
	// It is safe to read from c directly. The reader r has no buffered data, because the peer waits
	// for the hello response before it sends more.
	switch {
	case h.For == forStandby:
		(*m.serveStandby.Load())(c)
		return nil
	case h.For == forSnapshot:
		return from.readSnapshot(c, r)
	case h.For == forClient:
		setTCPTimeout(c, dedicatedConnTimeout)
		m.o.ServeConn(from.number, unwrapSocket(c))
		return nil
	case h.For == forRelay:
		return m.relay(c, h.RelayTarget)
	case h.For == forContact:
		from.wakeDialer()
		return nil
	case slices.Contains(m.purposes(), h.For):
		from.acceptLinkConn(c, h)
		return nil
	}
	return fmt.Errorf("unsupported connection type %q", h.For)
}

// serveRPC passes a connection to the gRPC server, and blocks until the connection or the listener
// is closed.
func (p *PeerListener) serveRPC(c *rpcConn) error {
	done := make(chan struct{})
	c.close = sync.OnceFunc(func() { close(done) })
	select {
	case p.rpcConns <- c:
	case <-p.closed:
		return nil
	}
	select {
	case <-done:
	case <-p.closed:
	}
	return nil
}

// rpcConn is a gRPC connection whose first bytes have already been buffered in r.
type rpcConn struct {
	net.Conn
	r     *bufio.Reader
	addr  rpcClientAddr
	close func()
}

func (c *rpcConn) Read(b []byte) (int, error) { return c.r.Read(b) }

func (c *rpcConn) RemoteAddr() net.Addr { return &c.addr }

func (c *rpcConn) Close() error {
	c.close()
	return c.Conn.Close()
}

// rpcListener adapts a PeerListener to the net.Listener that the gRPC server accepts from.
type rpcListener PeerListener

// Accept implements net.Listener.
func (l *rpcListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.rpcConns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener.
func (l *rpcListener) Addr() net.Addr { return l.listener.Addr() }

// Close implements net.Listener. It does nothing, because PeerListener.Close releases all
// resources.
func (l *rpcListener) Close() error { return nil }
