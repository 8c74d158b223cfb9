package cluster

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
	"github.com/millrace-mq/millrace/internal/listener"
)

// PeerListener accepts connections from other nodes. Before a Mesh has started it answers questions
// only.
type PeerListener struct {
	listener net.Listener
	tls      *tls.Config
	owned    bool // see byOwner
	log      *slog.Logger
	mesh     atomic.Pointer[Mesh]
	calls    *grpc.Server
	asked    chan net.Conn // those of gRPC
	closed   chan struct{}
	running  sync.WaitGroup
	new      *listener.UnauthenticatedConns
	mu       sync.Mutex
	open     map[net.Conn]struct{} // guarded by mu; nil: closed
}

// maxNewcomers bounds the connections that have not proven to be from a node.
const maxNewcomers = 128

// Listen opens a port at an address, which answers with methods. conf is nil only for a loopback
// address; n may be nil.
func Listen(n Network, address string, conf *tls.Config, token string, log *slog.Logger, methods ...RPCMethod) (*PeerListener, error) {
	l, err := networkOf(n).Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	p := &PeerListener{listener: l, tls: conf, owned: byOwner(n, conf, token), log: log, open: map[net.Conn]struct{}{}, new: listener.NewUnauthenticatedConns(maxNewcomers, math.MaxInt), calls: serverOf(token, methods), asked: make(chan net.Conn), closed: make(chan struct{})}
	p.running.Go(func() { _ = p.calls.Serve((*rpcListener)(p)) }) // ends with Close
	p.running.Go(p.accept)
	return p, nil
}

// Addr is where the port accepts connections.
func (p *PeerListener) Addr() net.Addr { return p.listener.Addr() }

// Close ends the port, and all connections that it accepted.
func (p *PeerListener) Close() error {
	err := p.listener.Close()
	close(p.closed)
	p.mu.Lock()
	for c := range p.open {
		_ = c.Close()
	}
	p.open = nil
	p.mu.Unlock()
	p.calls.Stop()
	p.running.Wait()
	return err
}

func (p *PeerListener) accept() {
	for {
		c, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // there are no descriptors, or the other side has gone
			time.Sleep(10 * time.Millisecond)
			continue
		}
		p.running.Go(func() {
			if !p.keep(c) {
				return
			}
			defer p.forget(c)
			switch err := p.serve(c); {
			case err == nil, errors.Is(err, io.EOF), errors.Is(err, net.ErrClosed):
			case errors.Is(err, errRefused): // the other side says it if it goes on
				p.log.Debug("another node was refused", "from", c.RemoteAddr().String(), "error", err)
			default:
				p.log.Warn("a connection from another node was refused", "from", c.RemoteAddr().String(), "error", err)
			}
		})
	}
}

func (p *PeerListener) keep(c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open == nil {
		_ = c.Close()
		return false
	}
	p.open[c] = struct{}{}
	p.new.Enter(c)
	return true
}

func (p *PeerListener) forget(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, c)
	p.new.Leave(c)
	_ = c.Close()
}

// serve finds out what a connection is for, and serves it to its end. The error is why it was
// refused.
func (p *PeerListener) serve(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(helloTime))
	know := func() { p.new.Know(c) }
	var stranger error // why the other side is refused
	if p.owned {
		if err := access.CheckOwner(c.RemoteAddr(), c.LocalAddr()); err != nil {
			stranger = errStranger(err)
		}
	}
	var talk net.Conn = &rawSocket{Conn: c}
	if p.tls != nil {
		talk = tls.Server(talk, p.tls)
	}
	return p.talk(talk, stranger, know)
}

// talk serves a connection whose other side is to say first what it is for. It calls know when that
// has proven to be a node. stranger is why it is none, or nil.
func (p *PeerListener) talk(c net.Conn, stranger error, know func()) error {
	r := bufio.NewReader(c)
	head, err := r.Peek(len(magic))
	if err != nil {
		return err
	}
	if string(head) != magic {
		_ = c.SetDeadline(time.Time{})
		return p.ask(&rpcConn{Conn: c, r: r, asker: rpcClientAddr{c.RemoteAddr(), stranger, know}})
	}
	m := p.mesh.Load()
	if m == nil || m.closing.Err() != nil {
		return nil // this node is starting, and is asked again, or it stops
	}
	from, h, err := m.welcome(c, r, stranger)
	if err != nil {
		return err
	}
	know()
	switch { // nothing more is in r: the other side has waited for the answer
	case h.For == forSnapshot:
		return from.readSnapshot(c, r)
	case h.For == forClient:
		giveUpAfter(c, lentTime)
		m.o.Visit(from.number, bare(c))
		return nil
	case h.For == forDetour:
		return m.carry(c, h.Onward)
	case h.For == forContact:
		from.find()
		return nil
	case slices.Contains(m.purposes(), h.For):
		from.arrived(c, h)
		return nil
	}
	return fmt.Errorf("a connection for %q, which this version does not know", h.For)
}

// ask gives a connection to gRPC, and returns when it has ended.
func (p *PeerListener) ask(c *rpcConn) error {
	done := make(chan struct{})
	c.close = sync.OnceFunc(func() { close(done) })
	select {
	case p.asked <- c:
	case <-p.closed:
		return nil
	}
	select {
	case <-done:
	case <-p.closed:
	}
	return nil
}

// rpcConn is a connection for gRPC, of which the first bytes were read already.
type rpcConn struct {
	net.Conn
	r     *bufio.Reader
	asker rpcClientAddr
	close func()
}

func (c *rpcConn) Read(b []byte) (int, error) { return c.r.Read(b) }

func (c *rpcConn) RemoteAddr() net.Addr { return &c.asker }

func (c *rpcConn) Close() error {
	c.close()
	return c.Conn.Close()
}

// rpcListener is a PeerListener as the net.Listener of gRPC.
type rpcListener PeerListener

// Accept implements net.Listener.
func (a *rpcListener) Accept() (net.Conn, error) {
	select {
	case c := <-a.asked:
		return c, nil
	case <-a.closed:
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener.
func (a *rpcListener) Addr() net.Addr { return a.listener.Addr() }

// Close implements net.Listener. The port closes what it has by itself.
func (a *rpcListener) Close() error { return nil }
