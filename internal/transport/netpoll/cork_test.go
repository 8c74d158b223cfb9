package netpoll_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// corking returns handlers that cork the connection, reply to the first input and pass the
// connection to the test. They send "more" when the write buffer has drained.
func corking(conns chan<- *netpoll.Conn) func(*netpoll.Conn) netpoll.Handler {
	return func(c *netpoll.Conn) netpoll.Handler {
		owed := false
		return &script{
			data: func(t *netpoll.Turn, b []byte) (int, error) {
				c.Cork()
				send(t, c, b)
				owed = true
				conns <- c
				return len(b), nil
			},
			drained: func(t *netpoll.Turn) {
				if owed {
					owed = false
					send(t, c, []byte("more"))
				}
			},
		}
	}
}

// corked checks both ways in which corking can end: by Uncork and by closing the connection.
func corked(t *testing.T, conns <-chan *netpoll.Conn, dial func() net.Conn) {
	for _, uncork := range []bool{true, false} {
		client := dial()
		defer client.Close()
		client.SetDeadline(time.Now().Add(time.Minute))
		if _, err := io.WriteString(client, "x"); err != nil {
			t.Fatal(err)
		}
		c := <-conns
		waitFor(t, "the answer is buffered", func() bool { return c.Buffered() > 0 })
		want := ""
		if uncork {
			c.Uncork()
			want = "xmore"
		} else {
			c.Close(nil)
		}
		if got, _ := io.ReadAll(io.LimitReader(client, 5)); string(got) != want {
			t.Errorf("uncorked: %v; the client got %q, want %q", uncork, got, want)
		}
	}
}

func TestCorkedConnectionWritesNothing(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		conns := make(chan *netpoll.Conn, 1)
		s := serve(t, b, tr.cfg(t), corking(conns))
		corked(t, conns, func() net.Conn { return tr.dial(t, s.ln.Addr()) })
	})
	for _, b := range backends() {
		t.Run(b.name+"/mux", func(t *testing.T) {
			conns := make(chan *netpoll.Conn, 1)
			s := tunnelled(t, b.value, time.Minute, func(c *netpoll.Conn, _ []byte) netpoll.Handler { return corking(conns)(c) })
			corked(t, conns, func() net.Conn { return plainDial(t, s.ln.Addr()) })
		})
	}
}
