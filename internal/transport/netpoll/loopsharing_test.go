package netpoll

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

const sharingPatience = 20 * time.Second

func sharingPoller(t *testing.T) *Poller {
	t.Helper()
	p, err := New(Options{Loops: 2, Backend: defaultBackend})
	if err != nil {
		t.Fatal(err)
	}
	if p.options.Backend == BackendPortable {
		t.Skip("loops of the portable back end do not drive each other")
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), sharingPatience)
		defer cancel()
		if err := p.Stop(ctx); err != nil {
			t.Error(err)
		}
	})
	return p
}

// pinned fixes the poller's CPU contention state, regardless of the machine's actual load.
func pinned(p *Poller, crowded bool) {
	p.contention.mu.Lock()
	defer p.contention.mu.Unlock()
	p.contention.at = time.Now().Add(time.Hour) // prevent further CPU samples
	p.contention.contended.Store(crowded)
}

// answered posts a task to a loop and waits for it to run.
func answered(t *testing.T, l *Loop) {
	t.Helper()
	done := make(chan struct{})
	l.Post(taskFunc(func(*Turn) { close(done) }))
	select {
	case <-done:
	case <-time.After(sharingPatience):
		t.Fatal("mail is not read")
	}
}

// until keeps waking the guest loop until its hosted state has the given value.
func until(t *testing.T, l *Loop, hosted bool) {
	t.Helper()
	for end := time.Now().Add(sharingPatience); l.sharing.hosted.Load() != hosted; {
		if time.Now().After(end) {
			t.Fatalf("hosted is %v for good", !hosted)
		}
		answered(t, l)
		time.Sleep(5 * time.Millisecond)
	}
}

type echoHandler struct{ c *Conn }

func (h echoHandler) Data(t *Turn, b []byte) (int, error) {
	h.c.Send(t, t.End(append(t.Begin(len(b)), b...)))
	return len(b), nil
}
func (h echoHandler) Drained(*Turn)       {}
func (h echoHandler) Alarm(t *Turn)       { h.c.Send(t, t.End(append(t.Begin(5), "alarm"...))) }
func (h echoHandler) Closed(*Turn, error) {}

// The host drives the tasks, connections and alarms of a lightly loaded loop.
func TestGuestIsServedByHost(t *testing.T) {
	p := sharingPoller(t)
	guest := p.Loops()[1]
	opened := make(chan *Conn, 64)
	ln, err := p.Listen(ListenConfig{Network: "tcp", Address: "127.0.0.1:0", Open: func(c *Conn) Handler {
		opened <- c
		return echoHandler{c}
	}})
	if err != nil {
		t.Fatal(err)
	}
	var conn net.Conn
	var c *Conn
	for range 64 { // dial until a connection belongs to the guest loop
		if conn, err = net.Dial("tcp", ln.Addr().String()); err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if c = <-opened; c.Loop() == guest {
			break
		}
	}
	if c.Loop() != guest {
		t.Fatal("no connection of 64 belongs to the second loop")
	}
	conn.SetDeadline(time.Now().Add(sharingPatience))
	exchange := func(want string, cause func()) {
		t.Helper()
		var b [5]byte
		cause()
		if n, err := conn.Read(b[:]); err != nil || string(b[:n]) != want {
			t.Fatalf("%s of a guest's connection: %q, %v", want, b[:n], err)
		}
	}
	// On a loaded machine, the host may release the guest during the exchange. If so, retry.
	for hosted := false; !hosted; {
		until(t, guest, true)
		exchange("hello", func() { conn.Write([]byte("hello")) })
		exchange("alarm", func() { guest.Post(taskFunc(func(*Turn) { c.SetAlarm(100 * time.Millisecond) })) })
		hosted = guest.sharing.hosted.Load()
	}
}

// A busy host releases its guest, and two goroutines never drive one loop at the same time.
func TestGuestIsReleased(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, false)
	host, guest := p.Loops()[0], p.Loops()[1]
	until(t, guest, true)
	// Make one turn of the host long. The guest's own goroutine must then run the guest's tasks,
	// during that turn or soon after.
	host.Post(taskFunc(func(*Turn) { time.Sleep(5 * releaseTurn) }))
	end := time.Now().Add(sharingPatience)
	for guest.sharing.hosted.Load() {
		if time.Now().After(end) {
			t.Fatal("the guest stays with a busy host")
		}
		time.Sleep(time.Millisecond)
	}
	answered(t, guest)
}

// Under CPU contention, a loop joins the host and stays regardless of load, unless its turns are
// too long for sharing to help.
func TestGuestStaysUnderCPUContention(t *testing.T) {
	p := new(Poller)
	host, guest := &Loop{poller: p}, &Loop{poller: p, index: 1}
	p.loops.all = []*Loop{host, guest}
	pinned(p, true)
	now := time.Now()
	work := func(l *Loop, pass time.Duration) { // simulates a fully busy measurement window
		l.sharing.since = now
		for end := now.Add(utilizationWindow); now.Before(end); now = now.Add(pass) {
			l.sharing.recordTurn(now, now.Add(pass), false)
		}
	}
	for _, k := range []struct {
		pass            time.Duration
		joins, releases bool
	}{{timeSlice / 10, true, false}, {timeSlice / 2, false, false}, {2 * timeSlice, false, true}} {
		work(guest, k.pass)
		if is := guest.shouldJoinHost(guest.sharing.since); is != k.joins {
			t.Errorf("a busy loop with passes of %v wants a host: %v", k.pass, is)
		}
		work(host, k.pass)
		if is := host.shouldReleaseGuests(now); is != k.releases {
			t.Errorf("a busy host with passes of %v releases its guests: %v", k.pass, is)
		}
	}
}

// Available CPU capacity is the process's own usage plus idle time: one CPU in use and one idle
// count as two.
func TestContentionIsMeasured(t *testing.T) {
	if _, ok := sysProcessors(); !ok {
		t.Skip("the system does not tell")
	}
	var c cpuContention
	now := time.Now()
	if c.isContended(now, false) {
		t.Fatal("crowded before anybody has tried")
	}
	for _, k := range []struct {
		have  time.Duration // CPU time available in the window
		alone bool
		want  bool
	}{
		{sampleWindow, true, false}, // one goroutine cannot use more than one CPU
		{sampleWindow, false, true}, {2 * sampleWindow, true, false}, {sampleWindow * 148 / 100, false, false},
		{sampleWindow, false, true}, {sampleWindow * 148 / 100, false, true}, {sampleWindow, true, true},
	} {
		have, _ := sysProcessors()
		c.available, c.at = have-k.have, now.Add(-sampleWindow)
		if is := c.isContended(now, k.alone); is != k.want {
			t.Errorf("%v of %v, alone %v: crowded %v", k.have, sampleWindow, k.alone, is)
		}
	}
	if c.isContended(now.Add(retryThreadsAfter), true) {
		t.Error("nobody tries again")
	}
}

// Tasks are posted concurrently while guests keep joining and leaving. Each task runs exactly once,
// and never concurrently with another on the same loop.
func TestTasksRunOnceWhileSharingChanges(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, false)
	host, guest := p.Loops()[0], p.Loops()[1]
	var inside, read atomic.Int64
	const mails = 3000
	for i := range mails {
		guest.Post(taskFunc(func(*Turn) {
			if inside.Add(1) != 1 {
				t.Error("two goroutines drive one loop")
			}
			guest.sharing.cooldown = time.Time{} // rejoin the host after the next window
			inside.Add(-1)
			read.Add(1)
		}))
		if i%100 == 99 {
			host.Post(taskFunc(func(*Turn) { host.sharing.releasing = true }))
			time.Sleep(utilizationWindow / 4)
		}
	}
	answered(t, guest)
	if n := read.Load(); n != mails {
		t.Fatalf("%d of %d mails were read", n, mails)
	}
}

// Stop also stops a loop that is currently a guest.
func TestStopWithHostedGuest(t *testing.T) {
	p := sharingPoller(t)
	until(t, p.Loops()[1], true)
	if err := p.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
}
