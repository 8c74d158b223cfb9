package connectors

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// shapedLink is a TCP proxy with a bandwidth limit and a delay, which a test can take down.
type shapedLink struct {
	net.Listener
	rate     atomic.Int64 // bytes per second in each direction; 0 means no limit
	delay    atomic.Int64 // one-way delay in nanoseconds
	isFrozen atomic.Bool  // data waits, and connections stay open
	// attempts counts the connections, including those refused while the link was down.
	attempts atomic.Int64

	mu    sync.Mutex
	to    string     // guarded by mu, like the fields below
	down  bool       // connections are closed as soon as they are accepted
	conns []net.Conn // both ends of the relayed connections
}

// newShapedLink returns a link that leads to the address to, which can also be set later.
func newShapedLink(t *testing.T, to string) *shapedLink {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &shapedLink{Listener: ln, to: to}
	t.Cleanup(func() { ln.Close(); l.setDown(true); l.isFrozen.Store(false) })
	go func() { // exits when the listener closes
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			l.relay(conn)
		}
	}()
	return l
}

func (l *shapedLink) address() string { return l.Addr().String() }

// setDown closes all connections and refuses new ones, or accepts connections again.
func (l *shapedLink) setDown(down bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down = down; down {
		for _, c := range l.conns {
			c.Close()
		}
		l.conns = nil
	}
}

// redirect cuts the link and makes it lead to another address. It returns the previous one.
func (l *shapedLink) redirect(to string) (previous string) {
	l.setDown(true)
	l.mu.Lock()
	defer l.mu.Unlock()
	previous, l.to, l.down = l.to, to, false
	return previous
}

func (l *shapedLink) relay(near net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts.Add(1)
	if l.down {
		near.Close()
		return
	}
	far, err := net.Dial("tcp", l.to)
	if err != nil {
		near.Close()
		return
	}
	if l.rate.Load() > 0 { // the sender must see the bandwidth, as on a real link
		_ = near.(*net.TCPConn).SetReadBuffer(64 << 10)
	}
	l.conns = append(l.conns, near, far)
	go l.carry(near, far) // both exit when either connection closes
	go l.carry(far, near)
}

func (l *shapedLink) carry(from, to net.Conn) {
	type segment struct {
		due  time.Time
		data []byte
	}
	inTransit := make(chan segment, 1024)
	go func() { // exits when inTransit is closed
		for s := range inTransit {
			for time.Sleep(time.Until(s.due)); l.isFrozen.Load(); {
				time.Sleep(10 * time.Millisecond)
			}
			if _, err := to.Write(s.data); err != nil {
				from.Close()
			}
		}
		to.Close()
	}()
	defer close(inTransit)
	for buf := make([]byte, 16<<10); ; {
		n, err := from.Read(buf)
		if rate := l.rate.Load(); rate > 0 {
			time.Sleep(time.Duration(int64(n) * int64(time.Second) / rate))
		}
		inTransit <- segment{time.Now().Add(time.Duration(l.delay.Load())), append([]byte(nil), buf[:n]...)}
		if err != nil {
			return
		}
	}
}

// waitUntil polls until done returns true.
func waitUntil(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(testTimeout); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
