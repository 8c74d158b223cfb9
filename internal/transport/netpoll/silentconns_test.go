package netpoll_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// limitedEchoServer starts an echo server with the given connection limit. It marks a connection
// active when data arrives.
func limitedEchoServer(t *testing.T, b netpoll.Backend, places int) *server {
	t.Helper()
	cfg := tcpConfig(t)
	cfg.MaxConnections, cfg.ConnectTimeout = places, time.Hour
	return serve(t, b, cfg, func(c *netpoll.Conn) netpoll.Handler {
		return &script{data: func(t *netpoll.Turn, b []byte) (int, error) {
			c.MarkActive()
			send(t, c, b)
			return len(b), nil
		}}
	})
}

func talks(c net.Conn) bool {
	_, err := io.WriteString(c, "x")
	if err == nil {
		_, err = io.ReadFull(c, make([]byte, 1))
	}
	return err == nil
}

// Silent connections block new clients for at most one second, and active connections are never
// evicted.
func TestSilentConnectionsAreEvictedAtLimit(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			const places = 10
			s := limitedEchoServer(t, b.value, places)
			var heard []net.Conn
			for i := range places {
				c := plainDial(t, s.ln.Addr())
				defer c.Close()
				if i%2 == 0 {
					continue
				}
				if !talks(c) {
					t.Fatal("an early one is not served")
				}
				heard = append(heard, c)
			}
			waitFor(t, "all are there", func() bool { return s.ln.Connections() == places })
			waitFor(t, "room for who talks", func() bool {
				c := plainDial(t, s.ln.Addr())
				if !talks(c) {
					c.Close()
					return false
				}
				heard = append(heard, c)
				return len(heard) == places
			})
			for range 20 {
				c := plainDial(t, s.ln.Addr())
				if talks(c) {
					t.Error("there are more connections than may be")
				}
				c.Close()
			}
			for i, c := range heard {
				if !talks(c) {
					t.Errorf("connection %d has lost its place", i)
				}
				c.Close()
			}
		})
	}
}

// A flood from one address evicts only its own connections. New clients from other addresses are
// admitted immediately, and existing slow clients stay connected.
func TestFloodEvictsOnlyItsOwnConnections(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			// Each loop chooses among its own connections, so the flood must outnumber the new
			// clients on every loop, however the kernel distributes them.
			const places, newClients = 120, 6
			s := limitedEchoServer(t, b.value, places)
			dial := func(from string) net.Conn {
				t.Helper()
				d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
				c, err := d.Dial("tcp", s.ln.Addr().String())
				if err != nil {
					t.Skip(err) // the loopback interface has only one address
				}
				t.Cleanup(func() { c.Close() })
				return c
			}
			slow := dial("127.0.0.2")
			waitFor(t, "the slow one is there", func() bool { return s.ln.Connections() == 1 })
			for range 3 * places {
				dial("127.0.0.3")
			}
			waitFor(t, "all places are taken", func() bool { return s.ln.Connections() == places })
			for i := range newClients {
				// A loop evicts only its own connections, which may still be queued for it. Try a
				// few times.
				found := false
				for range 3 {
					found = found || talks(dial("127.0.0.4"))
				}
				if !found {
					t.Fatalf("number %d finds no place", i)
				}
			}
			time.Sleep(1100 * time.Millisecond) // let the slow client's grace period expire
			waitFor(t, "another one finds a place", func() bool { return talks(dial("127.0.0.5")) })
			if !talks(slow) {
				t.Error("the slow one has lost its place to a flood")
			}
		})
	}
}
