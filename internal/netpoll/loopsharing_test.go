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

// pinned has the poller believe that there is a second processor, or that there is none, whatever
// the machine does.
func pinned(p *Poller, crowded bool) {
	p.contention.mu.Lock()
	defer p.contention.mu.Unlock()
	p.contention.at = time.Now().Add(time.Hour) // no sample is due
	p.contention.crowded.Store(crowded)
}

// answered posts mail to a loop and waits for it to be read.
func answered(t *testing.T, l *Loop) {
	t.Helper()
	done := make(chan struct{})
	l.Post(mailFunc(func(*Turn) { close(done) }))
	select {
	case <-done:
	case <-time.After(sharingPatience):
		t.Fatal("mail is not read")
	}
}

// until nudges the guest until it is hosted, or not.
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

// A loop with little to do is driven by the first one: its mail, its connections and its alarms.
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
	for range 64 { // until one belongs to the guest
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
	// a machine under load may release the guest in between: then again
	for hosted := false; !hosted; {
		until(t, guest, true)
		exchange("hello", func() { conn.Write([]byte("hello")) })
		exchange("alarm", func() { guest.Post(mailFunc(func(*Turn) { c.SetAlarm(100 * time.Millisecond) })) })
		hosted = guest.sharing.hosted.Load()
	}
}

// When the host has much to do the guest is released, and a loop is never driven by two at a time.
func TestGuestIsReleased(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, false)
	host, guest := p.Loops()[0], p.Loops()[1]
	until(t, guest, true)
	// One long pass of the host; the guest's mail is read meanwhile or soon after, by its own
	// goroutine.
	host.Post(mailFunc(func(*Turn) { time.Sleep(5 * releasePass) }))
	end := time.Now().Add(sharingPatience)
	for guest.sharing.hosted.Load() {
		if time.Now().After(end) {
			t.Fatal("the guest stays with a busy host")
		}
		time.Sleep(time.Millisecond)
	}
	answered(t, guest)
}

// Where others take the second processor a loop joins its host and stays, however much there is to
// do; but not when its passes are so long that nobody gains by it.
func TestGuestStaysWhenCrowded(t *testing.T) {
	p := new(Poller)
	host, guest := &Loop{poller: p}, &Loop{poller: p, index: 1}
	p.loops.all = []*Loop{host, guest}
	pinned(p, true)
	now := time.Now()
	work := func(l *Loop, pass time.Duration) { // for a window, without rest
		l.sharing.since = now
		for end := now.Add(useWindow); now.Before(end); now = now.Add(pass) {
			l.sharing.note(now, now.Add(pass), false)
		}
	}
	for _, k := range []struct {
		pass            time.Duration
		joins, releases bool
	}{{slice / 10, true, false}, {slice / 2, false, false}, {2 * slice, false, true}} {
		work(guest, k.pass)
		if is := guest.wantsHost(guest.sharing.since); is != k.joins {
			t.Errorf("a busy loop with passes of %v wants a host: %v", k.pass, is)
		}
		work(host, k.pass)
		if is := host.wantsRelease(now); is != k.releases {
			t.Errorf("a busy host with passes of %v releases its guests: %v", k.pass, is)
		}
	}
}

// What the process can have is what it uses and what is idle: a process that uses one processor
// while nobody uses another has two.
func TestContentionIsMeasured(t *testing.T) {
	if _, ok := sysProcessors(); !ok {
		t.Skip("the system does not tell")
	}
	var c cpuContention
	now := time.Now()
	if c.judge(now, false) {
		t.Fatal("crowded before anybody has tried")
	}
	for _, k := range []struct {
		have  time.Duration // processor time within reach in the window
		alone bool
		want  bool
	}{
		{sampleWindow, true, false}, // one goroutine cannot use more
		{sampleWindow, false, true}, {2 * sampleWindow, true, false}, {sampleWindow * 148 / 100, false, false},
		{sampleWindow, false, true}, {sampleWindow * 148 / 100, false, true}, {sampleWindow, true, true},
	} {
		have, _ := sysProcessors()
		c.have, c.at = have-k.have, now.Add(-sampleWindow)
		if is := c.judge(now, k.alone); is != k.want {
			t.Errorf("%v of %v, alone %v: crowded %v", k.have, sampleWindow, k.alone, is)
		}
	}
	if c.judge(now.Add(tryAfter), true) {
		t.Error("nobody tries again")
	}
}

// Mail from many sides, while guests join and are released all the time: each is read once, by one
// goroutine at a time.
func TestSharingChangesUnderMail(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, false)
	host, guest := p.Loops()[0], p.Loops()[1]
	var inside, read atomic.Int64
	const mails = 3000
	for i := range mails {
		guest.Post(mailFunc(func(*Turn) {
			if inside.Add(1) != 1 {
				t.Error("two goroutines drive one loop")
			}
			guest.sharing.cooldown = time.Time{} // join again at the next window
			inside.Add(-1)
			read.Add(1)
		}))
		if i%100 == 99 {
			host.Post(mailFunc(func(*Turn) { host.sharing.releasing = true }))
			time.Sleep(useWindow / 4)
		}
	}
	answered(t, guest)
	if n := read.Load(); n != mails {
		t.Fatalf("%d of %d mails were read", n, mails)
	}
}

// Stop ends a loop that is hosted.
func TestStopWithHostedGuest(t *testing.T) {
	p := sharingPoller(t)
	until(t, p.Loops()[1], true)
	if err := p.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
}
