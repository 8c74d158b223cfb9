package netpoll_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// muxEnd is a MuxHandler built from callbacks.
type muxEnd struct {
	opened func(c *netpoll.Conn, hello []byte) netpoll.Handler
	told   func(t *netpoll.Turn, what []byte)
	closed func()
}

func (e *muxEnd) Opened(c *netpoll.Conn, hello []byte) netpoll.Handler { return e.opened(c, hello) }
func (e *muxEnd) HandleControl(t *netpoll.Turn, what []byte)           { e.told(t, what) }
func (e *muxEnd) Closed(*netpoll.Turn) {
	if e.closed != nil {
		e.closed()
	}
}

// joined returns both ends of a new connection.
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

// passer returns a handler that forwards input from one connection to another, with back pressure.
func passer(from, to *netpoll.Conn) netpoll.Handler {
	return &script{
		data: func(t *netpoll.Turn, b []byte) (int, error) {
			if to.Buffered() > 0 {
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

// tunnelled returns a server whose connections are forwarded over a mux on loop 0 to a second
// poller, which creates their handlers with open.
func tunnelled(t *testing.T, b netpoll.Backend, linger time.Duration, open func(c *netpoll.Conn, hello []byte) netpoll.Handler) *server {
	t.Helper()
	owner := serve(t, b, tcpConfig(t), echo)
	near, far := joined(t)
	if err := owner.poller.Loops()[0].Multiplex(far, func(*netpoll.Mux) netpoll.MuxHandler { return &muxEnd{opened: open} }); err != nil {
		t.Fatal(err)
	}
	up := make(chan struct{})
	var mux *netpoll.Mux // owned by the loop
	edge := serveWith(t, netpoll.Options{Backend: b, Loops: 1, Linger: linger}, tcpConfig(t), func(c *netpoll.Conn) netpoll.Handler {
		var h netpoll.Handler
		c.Loop().Post(mailFunc(func(turn *netpoll.Turn) {
			mux.Open(turn, []byte("hello"), func(way *netpoll.Conn) netpoll.Handler {
				h = passer(c, way)
				c.SetHandler(h)
				c.SetAlarm(0) // cancels the connect timeout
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

// Each mux stream delivers its own bytes in order, and a stream whose client does not read blocks
// no other stream.
func TestMuxCarriesConnections(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			s := tunnelled(t, b.value, time.Minute, func(c *netpoll.Conn, hello []byte) netpoll.Handler {
				if string(hello) != "hello" {
					t.Errorf("opened with %q", hello)
				}
				return passer(c, c) // echoes, and stops reading while it cannot send
			})
			deaf := plainDial(t, s.ln.Addr())
			defer deaf.Close()
			// Exits when the connection is closed.
			go io.Copy(deaf, io.LimitReader(endless{}, 64<<20))
			echoes(t, 1<<20, func() net.Conn { return plainDial(t, s.ln.Addr()) })
		})
	}
}

// LookAhead works on a mux stream too, even beyond the flow control window.
func TestMuxStreamLooksAheadBeyondWindow(t *testing.T) {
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

// Data sent before a close is delivered, whichever side closes, and a refused stream is closed.
func TestMuxEndsConnections(t *testing.T) {
	const last = 300_000 // larger than the flow control window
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

// A client that does not read is disconnected once the remote end of the mux has closed its stream.
func TestMuxClosesConnectionsThatDoNotRead(t *testing.T) {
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
			// Wait until the write buffer stops shrinking.
			for left := -1; left <= 0 || left != c.Buffered(); time.Sleep(100 * time.Millisecond) {
				left = c.Buffered()
			}
			c.Abort()
			waitFor(t, "only the mux is left", func() bool { return s.poller.Connections() == 1 })
		})
	}
}
