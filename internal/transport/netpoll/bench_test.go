package netpoll_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"runtime"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

func benchServer(b *testing.B, cfg netpoll.ListenConfig) *netpoll.Listener {
	b.Helper()
	p, err := netpoll.New(netpoll.Options{})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { p.Stop(b.Context()) })
	cfg.Network, cfg.Address = "tcp", "127.0.0.1:0"
	ln, err := p.Listen(cfg)
	if err != nil {
		b.Fatal(err)
	}
	return ln
}

// echoer is an echo handler that, unlike script, allocates no closures.
type echoer struct{ c *netpoll.Conn }

func (e *echoer) Data(t *netpoll.Turn, b []byte) (int, error) {
	e.c.Send(t, t.End(append(t.Begin(len(b)), b...)))
	return len(b), nil
}
func (*echoer) Drained(*netpoll.Turn)       {}
func (*echoer) Alarm(*netpoll.Turn)         {}
func (*echoer) Closed(*netpoll.Turn, error) {}

func BenchmarkEcho(b *testing.B) {
	ln := benchServer(b, netpoll.ListenConfig{Open: func(c *netpoll.Conn) netpoll.Handler { return &echoer{c} }})
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		b.Fatal(err)
	}
	defer conn.Close()
	msg := make([]byte, 64)
	b.ReportAllocs()
	for b.Loop() {
		conn.Write(msg)
		if _, err := io.ReadFull(conn, msg); err != nil {
			b.Fatal(err)
		}
	}
}

// spreader is a handler that forwards its input to all connections in 64-byte messages.
type spreader struct {
	mu  *sync.RWMutex
	all *[]*netpoll.Conn
}

func (s *spreader) Data(t *netpoll.Turn, b []byte) (int, error) {
	n := len(b) - len(b)%64
	s.mu.RLock()
	defer s.mu.RUnlock()
	for rest := b[:n]; len(rest) > 0; rest = rest[64:] {
		seg := t.End(append(t.Begin(64), rest[:64]...))
		for _, c := range *s.all {
			c.Send(t, seg)
		}
	}
	return n, nil
}
func (*spreader) Drained(*netpoll.Turn)       {}
func (*spreader) Alarm(*netpoll.Turn)         {}
func (*spreader) Closed(*netpoll.Turn, error) {}

// BenchmarkFanOut sends 16 messages of 64 bytes at a time to 1000 sockets, and waits until the last
// has all of them. An operation is one delivery.
func BenchmarkFanOut(b *testing.B) {
	const receivers, batch = 1000, 16
	var mu sync.RWMutex
	var all []*netpoll.Conn
	ln := benchServer(b, netpoll.ListenConfig{Open: func(c *netpoll.Conn) netpoll.Handler {
		mu.Lock()
		defer mu.Unlock()
		if len(all) < receivers {
			all = append(all, c)
		}
		return &spreader{&mu, &all}
	}})
	var conns []net.Conn
	for range receivers + 1 {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
		// Wait until each receiver is accepted, so that the sender is last.
		for len(conns) <= receivers {
			mu.RLock()
			n := len(all)
			mu.RUnlock()
			if n == len(conns) {
				break
			}
			runtime.Gosched()
		}
	}
	msg := make([]byte, 64*batch)
	got := make([]byte, len(msg))
	b.ReportAllocs()
	for n := 0; n < b.N; n += receivers * batch {
		conns[receivers].Write(msg)
		for _, conn := range conns[:receivers] {
			if _, err := io.ReadFull(conn, got); err != nil {
				b.Fatal(err)
			}
		}
	}
}

func BenchmarkConnect(b *testing.B) {
	ln := benchServer(b, netpoll.ListenConfig{Open: func(c *netpoll.Conn) netpoll.Handler { return &echoer{c} }})
	msg := make([]byte, 1)
	b.ReportAllocs()
	for b.Loop() {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			b.Fatal(err)
		}
		conn.Write(msg)
		if _, err := io.ReadFull(conn, msg); err != nil {
			b.Fatal(err)
		}
		conn.Close()
	}
}

// Short packets that are interleaved with other connections' packets are sent in one write, however
// many there are.
func TestInterleavedSegmentsUseOneWrite(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the portable back end writes by itself")
	}
	opened := make(chan *netpoll.Conn, 1)
	tr := transports()[0]
	s := serve(t, netpoll.BackendAuto, tr.cfg(t), func(c *netpoll.Conn) netpoll.Handler {
		opened <- c
		return &echoer{c}
	})
	conn := tr.dial(t, s.ln.Addr())
	defer conn.Close()
	if _, err := conn.Write([]byte{0}); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	for s.poller.Calls().Writes == 0 { // wait for the turn that wrote the echo to end
		runtime.Gosched()
	}
	c, want := <-opened, []byte(nil)
	s.poller.Turn(func(turn *netpoll.Turn) {
		for i := range byte(200) {
			c.Send(turn, turn.End(append(turn.Begin(2), i, i)))
			turn.End(append(turn.Begin(1), 0)) // a gap, as if for another connection
			want = append(want, i, i)
		}
	})
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	if n := s.poller.Calls().Writes - 1; n != 1 {
		t.Errorf("%d writes", n)
	}
}

// The path from read to write does not allocate, apart from the per-record allocations in
// crypto/tls.
func TestNoAllocationPerMessage(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector allocates, and empties pools at random")
	}
	for _, tr := range transports() {
		t.Run(tr.name, func(t *testing.T) {
			var mu sync.RWMutex
			var all []*netpoll.Conn
			s := serve(t, netpoll.BackendAuto, tr.cfg(t), func(c *netpoll.Conn) netpoll.Handler {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, c)
				return &spreader{&mu, &all}
			})
			conn := tr.dial(t, s.ln.Addr())
			defer conn.Close()
			msg := make([]byte, 64)
			answer := make([]byte, 64)
			// Prebuild the frames, because the test client allocates.
			if ws, ok := conn.(*wsClient); ok {
				msg = ws.frame(0x82, msg)
				answer = make([]byte, 2+64)
				conn = ws.Conn
			}
			allowed := 0.0
			if _, ok := conn.(*tls.Conn); ok {
				allowed = 4 // allocations inside crypto/tls, on both sides
			}
			round := func() {
				conn.Write(msg)
				if _, err := io.ReadFull(conn, answer); err != nil {
					t.Fatal(err)
				}
			}
			for range 100 {
				round()
			}
			if n := testing.AllocsPerRun(1000, round); n > allowed {
				t.Errorf("%v allocations per message", n)
			}
		})
	}
}
