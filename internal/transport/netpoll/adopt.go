package netpoll

import (
	"errors"
	"net"
)

// errNoDescriptors is returned when no file descriptors are left for connections.
var errNoDescriptors = errors.New("netpoll: too many open file descriptors; raise the open file limit (ulimit -n)")

// AdoptedConn describes a connection that was accepted or dialed outside this package and is passed
// to Loop.Adopt.
type AdoptedConn struct {
	// Conn is the connection, which the poller takes over. If its descriptor can be duplicated, the
	// poller uses the duplicate and closes Conn immediately. Otherwise the poller closes Conn when
	// the connection ends.
	Conn net.Conn
	// Remote overrides the result of Conn.RemoteAddr. If nil, the socket's peer address is used.
	Remote net.Addr
	// Open is called on the loop and returns the connection's handler, or nil to close the
	// connection.
	Open func(c *Conn) Handler
}

// Adopt transfers an existing connection to the loop. The loop adds no TLS or WebSocket layer,
// although a.Conn may implement either itself. Adopt may be called from any goroutine.
func (l *Loop) Adopt(a *AdoptedConn) error {
	ln := l.poller.adoptedListener()
	if taken, err := l.sysAdopt(ln, a); taken || err != nil {
		a.Conn.Close() // on success, the loop owns a duplicate descriptor
		return err
	}
	ln.conns.Add(1)
	if !l.Post(&newConnTask{ln: ln, conn: a.Conn, adopted: a}) {
		ln.releaseSlot()
		a.Conn.Close()
		return ErrStopped
	}
	return nil
}

// Connect creates an in-process connection and returns its client end. The loop serves the other
// end: it calls the function open to create the handler, and reports remote as the peer address.
// Connect may be called from any goroutine.
func (l *Loop) Connect(remote net.Addr, open func(c *Conn) Handler) (net.Conn, error) {
	near, far, err := l.pipe()
	if err != nil {
		return nil, err
	}
	if err := l.Adopt(&AdoptedConn{Conn: far, Remote: remote, Open: open}); err != nil {
		near.Close()
		return nil, err
	}
	return near, nil
}

// adoptedListener returns the placeholder Listener under which adopted connections are counted.
func (p *Poller) adoptedListener() *Listener {
	p.adopting.Do(func() {
		ln := &Listener{cfg: ListenConfig{Name: "adopted", Network: "tcp"}, poller: p}
		ln.SetConnectTimeout(0)
		p.addListener(ln)
		p.adopted = ln
	})
	return p.adopted
}

// initHandler sets the first handler of a new connection.
func (l *Loop) initHandler(c *Conn, a *AdoptedConn) {
	if a == nil {
		l.nextStep(c, stepAccepted)
		return
	}
	if a.Remote != nil {
		c.extend().remote = &a.Remote
	}
	c.handler = a.Open(c)
}

// SetHandler replaces the connection's handler. The new handler receives any unconsumed input.
// SetHandler must be called from a task on the connection's loop while the connection is paused.
func (c *Conn) SetHandler(h Handler) {
	if c.handler != nil {
		c.handler = h
	}
}

// Handler returns the connection's handler, or nil after Handler.Closed. It must be called on the
// connection's loop.
func (c *Conn) Handler() Handler { return c.handler }
