package netpoll

import (
	"net"
	"testing"
	"time"
)

func TestOnlySparseTrafficIsCoalesced(t *testing.T) {
	for _, c := range []struct {
		name        string
		conns, rate int // rate is in events per second, over all connections
		interval    time.Duration
		want        bool
	}{
		{"fleet", 16000, 16000, time.Millisecond, true},
		{"disabled", 16000, 16000, 0, false},
		{"slow fleet", 16000, 4000, time.Millisecond, false},
		{"lone client", 1, 50000, time.Millisecond, false},
		{"few clients", 100, 10000, time.Millisecond, false},
		{"busy clients", 200, 100000, time.Millisecond, false},
	} {
		p := new(Poller)
		host, guest := &Loop{poller: p}, &Loop{poller: p}
		p.loops.all = []*Loop{host, guest}
		guest.sharing.hosted.Store(true)
		now := time.Unix(0, 0)
		run := func(conns, rate int, d time.Duration) bool {
			for i, end := 0, now.Add(d); now.Before(end); i++ {
				p.loops.all[i%conns%2].countEvent(int32(i % conns))
				now = now.Add(time.Second / time.Duration(rate))
				host.coalescer.recordTurn(now, c.interval)
			}
			return host.coalescer.isActive()
		}
		if run(c.conns, c.rate, 3*sparseWindow) {
			t.Errorf("%s: a short burst starts coalescing", c.name)
		}
		if got := run(c.conns, c.rate, time.Second); got != c.want {
			t.Errorf("%s: coalescing is %v, want %v", c.name, got, c.want)
		}
		if run(1, 1000, 3*sparseWindow) {
			t.Errorf("%s: coalescing continues for the last client", c.name)
		}
	}
}

func TestFullBatchIsNotFollowedByPause(t *testing.T) {
	now := time.Unix(0, 0)
	for batch, want := range map[int]time.Duration{fullBatch - 1: time.Millisecond, fullBatch: 0} {
		c := wakeupCoalescer{batch: batch, sparse: sparseWindows}
		if c.recordTurn(now, time.Millisecond); c.nextRun.Sub(now) != want {
			t.Errorf("pause after %d events: %v, want %v", batch, c.nextRun.Sub(now), want)
		}
	}
}

// Input and tasks are served while a loop pauses, and wake it up again afterwards.
func TestLoopEntersAndLeavesCoalescing(t *testing.T) {
	p, err := New(Options{Loops: 1, CoalesceInterval: 5 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Stop(t.Context())
	ln, err := p.Listen(ListenConfig{Network: "tcp", Address: "127.0.0.1:0", Open: func(c *Conn) Handler { return echoHandler{c} }})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(sharingPatience))
	l := p.Loops()[0]
	exchange := func() {
		t.Helper()
		answered(t, l)
		conn.Write([]byte{1})
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatalf("after %d pauses: %v", p.Calls().Pauses, err)
		}
	}
	for range 3 {
		l.Do(func(*Turn) { l.coalescer.sparse, l.coalescer.since = sparseWindows, time.Now().Add(time.Hour) })
		for want := p.Calls().Pauses + 4; p.Calls().Pauses < want; {
			exchange()
		}
		l.Do(func(*Turn) { l.coalescer.since = time.Time{} }) // ends the window
		exchange()
		before := p.Calls().Pauses
		for range 100 {
			exchange()
		}
		if n := p.Calls().Pauses - before; n != 0 {
			t.Fatalf("%d pauses for a lone client", n)
		}
	}
}
