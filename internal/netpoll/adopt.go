package netpoll

import (
	"errors"
	"net"
)

// errCrowded: there are no descriptors left for connections.
var errCrowded = errors.New("netpoll: too many descriptors are in use")

// AdoptedConn is a connection that somebody else has accepted or dialled, for a loop to drive.
type AdoptedConn struct {
	// Conn is closed by the poller: at once where its descriptor can be taken over, else when the
	// connection has ended.
	Conn net.Conn
	// Remote is what Conn.RemoteAddr says; nil: the address of the peer.
	Remote net.Addr
	// Open gives the connection its handler, on the loop; nil closes it.
	Open func(c *Conn) Handler
}

// Adopt gives a connection to a loop. It does not speak TLS or WebSocket, whatever Conn does
// beneath. From any goroutine.
func (l *Loop) Adopt(a *AdoptedConn) error {
	ln := l.poller.adopter()
	if taken, err := l.sysAdopt(ln, a); taken || err != nil {
		a.Conn.Close() // the loop has a duplicate
		return err
	}
	ln.conns.Add(1)
	if !l.Post(&newConnMail{ln: ln, conn: a.Conn, adopted: a}) {
		ln.released()
		a.Conn.Close()
		return ErrStopped
	}
	return nil
}

// Connect gives this process a connection to a handler of its own. remote is what the handler sees
// as the other side's address. From any goroutine.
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

// adopter is the listener that adopted connections count as those of.
func (p *Poller) adopter() *Listener {
	p.adopting.Do(func() {
		ln := &Listener{cfg: ListenConfig{Name: "adopted", Network: "tcp"}, poller: p}
		ln.SetConnectTimeout(0)
		p.add(ln)
		p.adopted = ln
	})
	return p.adopted
}

// begin gives a new connection its first handler.
func (l *Loop) begin(c *Conn, a *AdoptedConn) {
	if a == nil {
		l.proceed(c, stepAccepted)
		return
	}
	if a.Remote != nil {
		c.extend().remote = &a.Remote
	}
	c.handler = a.Open(c)
}

// Hand gives the connection to another handler, which gets what is not used yet. By mail to its
// loop, while it is paused.
func (c *Conn) Hand(h Handler) {
	if c.handler != nil {
		c.handler = h
	}
}
