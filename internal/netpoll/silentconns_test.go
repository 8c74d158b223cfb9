package netpoll_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
)

// hearing is a server with so many places, which sends back what comes and notes that it has heard.
func hearing(t *testing.T, b netpoll.Backend, places int) *server {
	t.Helper()
	cfg := tcpConfig(t)
	cfg.MaxConnections, cfg.ConnectTimeout = places, time.Hour
	return serve(t, b, cfg, func(c *netpoll.Conn) netpoll.Handler {
		return &script{data: func(t *netpoll.Turn, b []byte) (int, error) {
			c.Heard()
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

// Connections that say nothing keep nobody out for longer than a second, and nobody who has said
// something loses his place.
func TestSilentConnectionsMakeRoom(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			const places = 10
			s := hearing(t, b.value, places)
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

// A flood from one address pushes out itself: who comes from elsewhere finds a place at once, and
// who came before and is slow keeps his.
func TestFloodOfOneAddressPushesOutItself(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			const places = 24
			s := hearing(t, b.value, places)
			dial := func(from string) net.Conn {
				t.Helper()
				d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
				c, err := d.Dial("tcp", s.ln.Addr().String())
				if err != nil {
					t.Skip(err) // a system whose loopback has one address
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
			for i := range places / 4 {
				// The loop that accepts makes room among its own, which may be on their way to it.
				found := false
				for range 3 {
					found = found || talks(dial("127.0.0.4"))
				}
				if !found {
					t.Fatalf("number %d finds no place", i)
				}
			}
			time.Sleep(1100 * time.Millisecond) // now the slow one has had its time
			waitFor(t, "another one finds a place", func() bool { return talks(dial("127.0.0.5")) })
			if !talks(slow) {
				t.Error("the slow one has lost its place to a flood")
			}
		})
	}
}
