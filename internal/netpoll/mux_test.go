package netpoll_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
)

// muxEnd is a side of a mux made of functions.
type muxEnd struct {
	opened func(c *netpoll.Conn, hello []byte) netpoll.Handler
	told   func(t *netpoll.Turn, what []byte)
	closed func()
}

func (e *muxEnd) Opened(c *netpoll.Conn, hello []byte) netpoll.Handler { return e.opened(c, hello) }
func (e *muxEnd) Told(t *netpoll.Turn, what []byte)                    { e.told(t, what) }
func (e *muxEnd) Closed(*netpoll.Turn) {
	if e.closed != nil {
		e.closed()
	}
}

// joined gives both ends of a connection.
func joined(t *testing.T) (a, b net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if a, err = net.Dial("tcp", ln.Addr().String()); err == nil {
		b, err = ln.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	return a, b
}

// passer hands what comes on one connection to another, as long as that takes it.
func passer(from, to *netpoll.Conn) netpoll.Handler {
	return &script{
		data: func(t *netpoll.Turn, b []byte) (int, error) {
			if to.Backlog() > 0 {
				from.Pause()
				return 0, nil
			}
			send(t, to, b)
			return len(b), nil
		},
		drained: func(*netpoll.Turn) { to.Resume() },
		alarm:   func(*netpoll.Turn) { from.Abort() },
		closed:  func(t *netpoll.Turn, _ error) { to.Close(t) },
	}
}

// tunnelled gives a server whose connections are carried to another poller, which serves them with
// open. The mux is that of loop 0.
func tunnelled(t *testing.T, b netpoll.Backend, linger time.Duration, open func(c *netpoll.Conn, hello []byte) netpoll.Handler) *server {
	t.Helper()
	owner := serve(t, b, tcpConfig(t), echo)
	near, far := joined(t)
	if err := owner.poller.Loops()[0].Multiplex(far, func(*netpoll.Mux) netpoll.MuxHandler { return &muxEnd{opened: open} }); err != nil {
		t.Fatal(err)
	}
	up := make(chan struct{})
	var mux *netpoll.Mux // of the loop
	edge := serveWith(t, netpoll.Options{Backend: b, Loops: 1, Linger: linger}, tcpConfig(t), func(c *netpoll.Conn) netpoll.Handler {
		var h netpoll.Handler
		c.Loop().Post(mailFunc(func(turn *netpoll.Turn) {
			mux.Open(turn, []byte("hello"), func(way *netpoll.Conn) netpoll.Handler {
				h = passer(c, way)
				c.Hand(h)
				c.Resume()
				return passer(way, c)
			})
		}))
		c.Pause()
		return &script{}
	})
	if err := edge.poller.Loops()[0].Multiplex(near, func(k *netpoll.Mux) netpoll.MuxHandler { mux = k; close(up); return &muxEnd{} }); err != nil {
		t.Fatal(err)
	}
	<-up
	return edge
}

// Each connection of a mux carries its own bytes in order, and one whose client does not read holds
// up no other.
func TestMuxCarriesConnections(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			s := tunnelled(t, b.value, time.Minute, func(c *netpoll.Conn, hello []byte) netpoll.Handler {
				if string(hello) != "hello" {
					t.Errorf("opened with %q", hello)
				}
				return passer(c, c) // an echo that stops to take what it cannot send
			})
			deaf := plainDial(t, s.ln.Addr())
			defer deaf.Close()
			go io.Copy(deaf, io.LimitReader(endless{}, 64<<20)) // ends when deaf is closed
			echoes(t, 1<<20, func() net.Conn { return plainDial(t, s.ln.Addr()) })
		})
	}
}

// A connection of a mux looks ahead as any other, further than what may be on its way.
func TestMuxHearsAhead(t *testing.T) {
	h, conns := &lookahead{closed: make(chan int64, 1)}, make(chan *netpoll.Conn, 1)
	s := tunnelled(t, netpoll.BackendPortable, time.Minute, func(c *netpoll.Conn, _ []byte) netpoll.Handler {
		conns <- c
		return h.handle(c)
	})
	h.check(t, plainDial(t, s.ln.Addr()), conns)
}

// endless is a source of zeros.
type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

// What was sent before the end arrives, on whichever side the end comes from, and a connection that
// is not taken ends.
func TestMuxEndsConnections(t *testing.T) {
	const last = 300_000 // more than is on the way at a time
	s := tunnelled(t, netpoll.BackendPortable, time.Minute, func(c *netpoll.Conn, _ []byte) netpoll.Handler {
		return &script{data: func(turn *netpoll.Turn, b []byte) (int, error) {
			if b[0] == 'x' {
				c.Abort()
				return len(b), nil
			}
			send(turn, c, make([]byte, last))
			c.Close(turn)
			return len(b), nil
		}}
	})
	for _, say := range []string{"x", "end"} {
		conn := plainDial(t, s.ln.Addr())
		if _, err := conn.Write([]byte(say)); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(conn)
		if want := map[string]int{"end": last}[say]; err != nil || len(got) != want {
			t.Errorf("after %q came %d bytes and %v", say, len(got), err)
		}
		conn.Close()
	}
}

// A client that reads nothing is let go when the other side of the mux has ended it.
func TestMuxEndsDeafConnections(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			conns := make(chan *netpoll.Conn, 1)
			s := tunnelled(t, b.value, 300*time.Millisecond, func(c *netpoll.Conn, _ []byte) netpoll.Handler {
				conns <- c
				return &script{}
			})
			deaf := plainDial(t, s.ln.Addr())
			defer deaf.Close()
			c := <-conns
			c.Loop().Post(mailFunc(func(turn *netpoll.Turn) { send(turn, c, make([]byte, 20<<20)) }))
			// until nothing is taken any more
			for left := -1; left <= 0 || left != c.Backlog(); time.Sleep(100 * time.Millisecond) {
				left = c.Backlog()
			}
			c.Abort()
			waitFor(t, "only the mux is left", func() bool { return s.poller.Connections() == 1 })
		})
	}
}
