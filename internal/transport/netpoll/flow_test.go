package netpoll_test

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// accepted starts a server that handles each connection with a script and passes it to the test on
// the returned channel.
func accepted(t *testing.T, b netpoll.Backend, tr transport, behave func(c *netpoll.Conn) *script) (*server, chan *netpoll.Conn) {
	t.Helper()
	conns := make(chan *netpoll.Conn, 1000)
	s := serve(t, b, tr.cfg(t), func(c *netpoll.Conn) netpoll.Handler {
		h := behave(c)
		conns <- c
		return h
	})
	return s, conns
}

func silent(*netpoll.Conn) *script { return &script{} }

func TestOutputToSlowPeerIsBufferedAndDrained(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		drained := make(chan int, 100)
		s, conns := accepted(t, b, tr, func(c *netpoll.Conn) *script {
			return &script{drained: func(*netpoll.Turn) { drained <- c.Buffered() }}
		})
		slow := tr.dial(t, s.ln.Addr())
		defer slow.Close()
		c := <-conns
		const piece, pieces = 100_000, 200 // 20 MB, more than any socket buffer holds
		sent := randomBytes(piece * pieces)
		for i := range pieces {
			s.poller.Turn(func(turn *netpoll.Turn) { send(turn, c, sent[i*piece:(i+1)*piece]) })
		}
		if c.Buffered() == 0 {
			t.Fatal("20 MB went into the kernel; the test needs more")
		}
		// Other connections are still served meanwhile.
		other := tr.dial(t, s.ln.Addr())
		defer other.Close()
		oc := <-conns
		s.poller.Turn(func(turn *netpoll.Turn) { send(turn, oc, []byte("hello")) })
		if got := make([]byte, 5); true {
			if _, err := io.ReadFull(other, got); err != nil || string(got) != "hello" {
				t.Errorf("another client got %q, %v", got, err)
			}
		}
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(slow, got); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("the slow client got other bytes than were sent, or %v", err)
		}
		waitFor(t, "an empty write buffer", func() bool { return c.Buffered() == 0 })
		waitFor(t, "Drained", func() bool { return len(drained) > 0 })
		for len(drained) > 0 {
			if n := <-drained; n != 0 {
				t.Errorf("Drained with %d buffered bytes", n)
			}
		}
	})
}

// Output that many connections cannot write is buffered only once, and each still receives all of
// it in order.
func TestBlockedConnectionsShareBuffers(t *testing.T) {
	everyBackend(t, func(t *testing.T, b netpoll.Backend) {
		const peers, piece, pieces = 20, 50_000, 100 // 5 MB for each peer
		s, conns := accepted(t, b, transports()[1], silent)
		var deaf []net.Conn
		var all []*netpoll.Conn
		for range peers {
			conn := plainDial(t, s.ln.Addr())
			defer conn.Close()
			deaf, all = append(deaf, conn), append(all, <-conns)
		}
		sent := randomBytes(piece * pieces)
		before := liveHeap()
		for i := range pieces {
			s.poller.Turn(func(turn *netpoll.Turn) {
				one := turn.End(append(turn.Begin(piece), sent[i*piece:(i+1)*piece]...))
				for _, c := range all {
					c.Send(turn, one)
				}
			})
		}
		if grown := liveHeap() - before; grown > 4*int64(len(sent)) {
			t.Errorf("%d peers that do not read hold %d MB of %d MB that were sent to all of them", peers, grown>>20, len(sent)>>20)
		}
		var readers sync.WaitGroup
		for _, conn := range deaf {
			readers.Go(func() {
				got := make([]byte, len(sent))
				if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
					t.Errorf("other bytes came than were sent, or %v", err)
				}
			})
		}
		readers.Wait()
	})
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // sync.Pools are empty after the second collection
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestCloseFlushesPendingOutput(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		s, conns := accepted(t, b, tr, silent)
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		sent := randomBytes(6 << 20)
		s.poller.Turn(func(turn *netpoll.Turn) {
			send(turn, c, sent)
			c.Close(turn)
			send(turn, c, []byte("too late"))
		})
		// Late input must not cause a reset that discards unread output.
		conn.Write([]byte("still talking"))
		got, err := io.ReadAll(conn)
		if err != nil || !bytes.Equal(got, sent) {
			t.Errorf("got %d bytes of %d, %v", len(got), len(sent), err)
		}
	})
}

func TestNothingFollowsTheLastSend(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		s, conns := accepted(t, b, tr, silent)
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		s.poller.Turn(func(turn *netpoll.Turn) {
			send(turn, c, []byte("first, "))
			c.SendLast(turn, turn.End(append(turn.Begin(4), "last"...)))
			send(turn, c, []byte("too late"))
		})
		if got, err := io.ReadAll(conn); err != nil || string(got) != "first, last" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

// On an overloaded machine, the linger time can pass before the writer goroutine of the portable
// back end has run. With one processor, the loop always reaches the alarm first.
func TestLastOutputSurvivesASlowTurn(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const linger = 200 * time.Millisecond
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			s := serveWith(t, netpoll.Options{Backend: b.value, Linger: linger}, tcpConfig(t), func(c *netpoll.Conn) netpoll.Handler {
				return &script{data: func(turn *netpoll.Turn, input []byte) (int, error) {
					time.Sleep(3 * linger)
					send(turn, c, []byte("goodbye"))
					return len(input), errors.New("protocol error")
				}}
			})
			conn := plainDial(t, s.ln.Addr())
			defer conn.Close()
			if _, err := conn.Write([]byte("hello")); err != nil {
				t.Fatal(err)
			}
			if got, err := io.ReadAll(conn); err != nil || string(got) != "goodbye" {
				t.Errorf("got %q, %v", got, err)
			}
		})
	}
}

func TestLingerIsBounded(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		conns := make(chan *netpoll.Conn, 1)
		s := serveWith(t, netpoll.Options{Backend: b, Linger: 300 * time.Millisecond}, tr.cfg(t), func(c *netpoll.Conn) netpoll.Handler {
			conns <- c
			return silent(c)
		})
		conn := tr.dial(t, s.ln.Addr()) // this client neither reads nor closes
		defer conn.Close()
		c := <-conns
		s.poller.Turn(func(turn *netpoll.Turn) {
			send(turn, c, make([]byte, 20<<20))
			c.Close(turn)
		})
		waitFor(t, "connection released", func() bool { return s.poller.Connections() == 0 })
	})
}

func TestResetIsReportedOnce(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		closed := make(chan error, 10)
		s, conns := accepted(t, b, tr, func(*netpoll.Conn) *script {
			return &script{closed: func(_ *netpoll.Turn, err error) { closed <- err }}
		})
		raw := make(chan net.Conn, 1)
		reset := func(conn net.Conn) {
			if tcp, ok := conn.(*net.TCPConn); ok {
				tcp.SetLinger(0)
			}
			conn.Close()
		}
		conn := tr.dial(t, s.ln.Addr())
		switch under := conn.(type) {
		case *wsClient:
			raw <- under.Conn
		default:
			raw <- conn
		}
		c := <-conns
		// Fill the write buffer first.
		s.poller.Turn(func(turn *netpoll.Turn) { send(turn, c, make([]byte, 20<<20)) })
		inner := <-raw
		if nc, ok := inner.(interface{ NetConn() net.Conn }); ok {
			inner = nc.NetConn()
		}
		reset(inner)
		if err := <-closed; err == nil {
			t.Error("Closed without an error")
		}
		waitFor(t, "connection released", func() bool { return s.poller.Connections() == 0 })
		c.Abort()
		s.poller.Turn(func(turn *netpoll.Turn) { send(turn, c, []byte("x")); c.Close(turn) })
		s.settle()
		if len(closed) != 0 {
			t.Errorf("Closed again, with %v", <-closed)
		}
	})
}

// A peer that closes with unread data sends a reset. Its earlier input is still delivered, even if
// a write detects the reset first.
func TestInputBeforeResetIsDelivered(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		var heard atomic.Int64
		closed := make(chan error, 1)
		s, conns := accepted(t, b, tr, func(*netpoll.Conn) *script {
			return &script{
				data:   func(_ *netpoll.Turn, b []byte) (int, error) { heard.Add(int64(len(b))); return len(b), nil },
				closed: func(_ *netpoll.Turn, err error) { closed <- err },
			}
		})
		conn := tr.dial(t, s.ln.Addr())
		c := <-conns
		s.poller.Turn(func(turn *netpoll.Turn) { send(turn, c, make([]byte, 1000)) })
		if _, err := io.ReadFull(conn, make([]byte, 10)); err != nil {
			t.Fatal(err)
		}
		const said = 3000
		done := make(chan struct{})
		// Run on the loop, so that it cannot read in between.
		c.Loop().Post(mailFunc(func(turn *netpoll.Turn) {
			conn.Write(make([]byte, said))
			conn.Close()
			send(turn, c, []byte("one more"))
			close(done)
		}))
		<-done
		<-closed
		if heard.Load() != said {
			t.Errorf("%d of %d bytes were read", heard.Load(), said)
		}
	})
}

// settle waits until the loops have run all previously posted tasks.
func (s *server) settle() {
	var all sync.WaitGroup
	for range 3 {
		for _, l := range s.poller.Loops() {
			all.Add(1)
			l.Post(mailFunc(func(*netpoll.Turn) { all.Done() }))
		}
		all.Wait()
	}
}

type mailFunc func(t *netpoll.Turn)

func (f mailFunc) RunTask(t *netpoll.Turn) { f(t) }

func TestUnusedInputIsPresentedAgain(t *testing.T) {
	rng := tier.NewRand(t)
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		// The handler consumes nothing until all input has arrived, as for one large packet.
		want := randomBytes(1 << 20)
		var calls atomic.Int32
		s := serve(t, b, tr.cfg(t), func(c *netpoll.Conn) netpoll.Handler {
			return &script{data: func(turn *netpoll.Turn, b []byte) (int, error) {
				calls.Add(1)
				if len(b) < len(want) {
					return 0, nil
				}
				if !bytes.Equal(b, want) {
					return 0, errors.New("bytes differ")
				}
				send(turn, c, []byte{1})
				return len(want), nil
			}}
		})
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		for round := range 3 {
			go func() {
				rest := want
				for i := 0; len(rest) > 0; i++ {
					n := 1 + rng.IntN(50_000)
					if i < 300 {
						n = 1 + i%3 // send the start a few bytes at a time
					}
					n = min(n, len(rest))
					conn.Write(rest[:n])
					rest = rest[n:]
				}
			}()
			if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
				t.Fatalf("round %d: %v", round, err)
			}
		}
		t.Logf("%d calls", calls.Load())
	})
}

func TestPauseAndResume(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		var got atomic.Int64
		paused := make(chan struct{}, 10)
		s, conns := accepted(t, b, tr, func(c *netpoll.Conn) *script {
			first := true
			return &script{data: func(_ *netpoll.Turn, b []byte) (int, error) {
				if first {
					first = false
					c.Pause()
					paused <- struct{}{}
					got.Add(1)
					// The rest must be passed again after Resume, even without new input.
					return 1, nil
				}
				got.Add(int64(len(b)))
				return len(b), nil
			}}
		})
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		conn.Write([]byte("0123456789"))
		<-paused
		s.settle()
		if n := got.Load(); n != 1 {
			t.Errorf("%d bytes were presented while paused", n)
		}
		c.Resume()
		waitFor(t, "the rest", func() bool { return got.Load() == 10 })
		c.Pause()
		s.settle()
		conn.Write(make([]byte, 1000))
		time.Sleep(20 * time.Millisecond)
		c.Resume()
		waitFor(t, "what came during the pause", func() bool { return got.Load() == 1010 })
	})
}

// lookahead is a handler that inspects all of its input first and then consumes it piece by piece.
type lookahead struct {
	taking    atomic.Bool
	seen, got atomic.Int64
	closed    chan int64 // receives the number of bytes consumed when the connection closes
}

func (l *lookahead) handle(c *netpoll.Conn) *script {
	return &script{
		data: func(_ *netpoll.Turn, b []byte) (n int, _ error) {
			c.LookAhead()
			if l.seen.Store(int64(len(b))); l.taking.Load() {
				n = min(len(b), 100_000)
			}
			l.got.Add(int64(n))
			return n, nil
		},
		closed: func(*netpoll.Turn, error) { l.closed <- l.got.Load() },
	}
}

// check sends more data than the handler consumes in one call, and then closes the connection
// immediately.
func (l *lookahead) check(t *testing.T, from net.Conn, conns <-chan *netpoll.Conn) {
	t.Helper()
	const size = 400_000
	if _, err := from.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "all that was sent", func() bool { return l.seen.Load() == size })
	from.Close()
	l.taking.Store(true)
	for c := <-conns; ; c.Resume() {
		select {
		case n := <-l.closed:
			if n != size {
				t.Errorf("closed after %d bytes", n)
			}
			return
		case <-time.After(time.Millisecond):
		}
	}
}

// During LookAhead, the handler sees new data after its unconsumed input, and the close is reported
// last.
func TestLookAheadSeesNewInputBeforeClose(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		h := &lookahead{closed: make(chan int64, 1)}
		s, conns := accepted(t, b, tr, h.handle)
		h.check(t, tr.dial(t, s.ln.Addr()), conns)
	})
}

// A handler that repeatedly consumes a little and pauses does not cause input to accumulate in
// memory.
func TestNothingIsReadWhileInputWaits(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		const rounds, taken = 2000, 10
		var s *server
		var before uint64                // number of reads at the start of the first pause
		listening := make(chan struct{}) // closed when s is set
		done := make(chan uint64, 1)
		s, _ = accepted(t, b, tr, func(c *netpoll.Conn) *script {
			n := 0
			return &script{data: func(turn *netpoll.Turn, b []byte) (int, error) {
				switch n++; {
				case n == 1:
					<-listening
					before = s.poller.Calls().Reads
				case n == rounds:
					done <- s.poller.Calls().Reads - before
				case n > rounds:
					return len(b), nil
				}
				c.Pause()
				turn.Loop().Post(mailFunc(func(*netpoll.Turn) { c.Resume() }))
				return min(taken, len(b)), nil
			}}
		})
		close(listening)
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		go func() {
			for piece := make([]byte, 64<<10); ; {
				if _, err := conn.Write(piece); err != nil {
					return
				}
			}
		}()
		if n := <-done; n > 8 {
			t.Errorf("%d reads for %d bytes that the handler took", n, rounds*taken)
		}
	})
}

func TestAlarmFiresOnceAndNotEarly(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		rang := make(chan time.Time, 10)
		var set time.Time
		s, conns := accepted(t, b, tr, func(c *netpoll.Conn) *script {
			set = time.Now()
			c.SetAlarm(time.Hour)
			c.SetAlarm(50 * time.Millisecond)
			c.SetAlarm(250 * time.Millisecond)
			return &script{alarm: func(*netpoll.Turn) { rang <- time.Now() }}
		})
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		if d := (<-rang).Sub(set); d < 250*time.Millisecond {
			t.Errorf("after %v", d)
		}
		stopped := make(chan struct{})
		c.Loop().Post(mailFunc(func(*netpoll.Turn) {
			c.SetAlarm(150 * time.Millisecond)
			c.SetAlarm(0)
			close(stopped)
		}))
		<-stopped
		time.Sleep(400 * time.Millisecond)
		if len(rang) != 0 {
			t.Error("an alarm that was stopped, or one that was over, came")
		}
	})
}

func TestTasksRunInOrderAndWakeLoop(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			s := serve(t, b.value, tcpConfig(t), echo)
			for i, l := range s.poller.Loops() {
				if l.Index() != i {
					t.Errorf("loop %d says %d", i, l.Index())
				}
				const n = 10_000
				var got []int
				done := make(chan struct{})
				for j := range n {
					if !l.Post(mailFunc(func(turn *netpoll.Turn) {
						if turn.Loop() != l {
							t.Error("mail in another loop")
						}
						if got = append(got, j); len(got) == n {
							close(done)
						}
					})) {
						t.Fatal("mail was refused")
					}
				}
				<-done
				for j := range got {
					if got[j] != j {
						t.Fatalf("mail %d came as number %d", got[j], j)
					}
				}
			}
		})
	}
}

// Senders on all loops and on other goroutines write to a few slowly read connections. Output must
// never be written from an arena that its turn has already reused.
func TestManyWritersToOneSlowReader(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		const writers, messages, size = 6, 400, 1500
		s, conns := accepted(t, b, tr, silent)
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		write := func(turn *netpoll.Turn, who, i int) {
			msg := turn.Begin(size)
			msg = append(msg, byte(who), byte(i>>8), byte(i))
			for len(msg) < size {
				msg = append(msg, byte(who*31+i*7))
			}
			c.Send(turn, turn.End(msg))
		}
		for who := range writers {
			go func() {
				for i := range messages {
					if who%2 == 0 {
						s.poller.Turn(func(turn *netpoll.Turn) { write(turn, who, i) })
						continue
					}
					done := make(chan struct{})
					s.poller.Loops()[who/2%2].Post(mailFunc(func(turn *netpoll.Turn) {
						write(turn, who, i)
						if i%3 == 0 {
							turn.Flush()
						}
						close(done)
					}))
					<-done
				}
			}()
		}
		var next [writers]int
		msg := make([]byte, size)
		for n := range writers * messages {
			if n%50 == 0 {
				time.Sleep(time.Millisecond)
			}
			if _, err := io.ReadFull(conn, msg); err != nil {
				t.Fatal(err)
			}
			who, i := int(msg[0]), int(msg[1])<<8|int(msg[2])
			if who >= writers || i != next[who] || !bytes.Equal(msg[3:], bytes.Repeat([]byte{byte(who*31 + i*7)}, size-3)) {
				t.Fatalf("message %d is broken, or not the next of its sender: % x", n, msg[:8])
			}
			next[who]++
		}
	})
}

func TestStopClosesEverything(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		closed := make(chan error, 100)
		s, conns := accepted(t, b, tr, func(*netpoll.Conn) *script {
			return &script{closed: func(_ *netpoll.Turn, err error) { closed <- err }}
		})
		var clients []net.Conn
		for range 20 {
			clients = append(clients, tr.dial(t, s.ln.Addr()))
			<-conns
		}
		if err := s.poller.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, conn := range clients {
			io.Copy(io.Discard, conn) // returns because Stop closed the connection
			conn.Close()
		}
		for range clients {
			if err := <-closed; !errors.Is(err, netpoll.ErrStopped) {
				t.Errorf("Closed(%v)", err)
			}
		}
		if s.poller.Loops()[0].Post(mailFunc(func(*netpoll.Turn) {})) {
			t.Error("a loop that has ended takes mail")
		}
	})
}

// Two goroutines continuously send large messages to one connection. Each turn often finds the
// other goroutine writing, the send buffer full, or the other turn's segments pending. The peer
// must receive whole messages in order.
func TestTwoTurnsWriteLargeMessages(t *testing.T) {
	everyBackend(t, func(t *testing.T, b netpoll.Backend) {
		messages := 600
		// Unix sockets have small buffers, so they are often full.
		s, conns := accepted(t, b, transports()[1], silent)
		conn := plainDial(t, s.ln.Addr())
		defer conn.Close()
		c := <-conns
		for who := range 2 {
			go func() {
				r := rand.New(rand.NewPCG(uint64(who), 1))
				for i := range messages {
					for c.Buffered() > 0 {
						runtime.Gosched()
					}
					s.poller.Turn(func(turn *netpoll.Turn) {
						size := 8 + r.IntN(60_000)
						msg := turn.Begin(size)[:size]
						for j := range msg {
							msg[j] = byte(i)
						}
						msg[0], msg[1], msg[2], msg[3], msg[4] = byte(who), byte(i>>8), byte(i), byte(size>>8), byte(size)
						c.Send(turn, turn.End(msg))
						if i%2 == 0 { // let the other sender run while this output is pending
							runtime.Gosched()
						}
					})
				}
			}()
		}
		var next [2]int
		in := bufio.NewReaderSize(conn, 64<<10)
		msg := make([]byte, 1<<16)
		for range 2 * messages {
			if _, err := io.ReadFull(in, msg[:5]); err != nil {
				t.Fatal(err)
			}
			who, i, size := int(msg[0]), int(msg[1])<<8|int(msg[2]), int(msg[3])<<8|int(msg[4])
			if who > 1 || i != next[who] || size < 8 {
				t.Fatalf("after %v: head % x", next, msg[:5])
			}
			if _, err := io.ReadFull(in, msg[5:size]); err != nil {
				t.Fatal(err)
			}
			if n := bytes.Count(msg[5:size], []byte{byte(i)}); n != size-5 {
				t.Fatalf("message %d of %d: %d bytes of %d are its own", i, who, n, size-5)
			}
			next[who]++
		}
	})
}

type hangupScript struct {
	*script
	hangups atomic.Int64
}

func (h *hangupScript) HungUp(*netpoll.Turn) { h.hangups.Add(1) }

// A parked connection depends on this to get its will published.
func TestLookAheadReportsHangup(t *testing.T) {
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		h := &hangupScript{script: new(script)}
		var isLooking atomic.Bool
		s, _ := accepted(t, b, tr, func(c *netpoll.Conn) *script {
			return &script{data: func(_ *netpoll.Turn, b []byte) (int, error) {
				c.SetHandler(h)
				c.LookAhead()
				isLooking.Store(true)
				return len(b), nil
			}}
		})
		conn := tr.dial(t, s.ln.Addr())
		if _, err := conn.Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the look-ahead", isLooking.Load)
		conn.Close()
		waitFor(t, "the hangup", func() bool { return h.hangups.Load() > 0 })
		for range 5 {
			s.settle()
		}
		if n := h.hangups.Load(); n != 1 {
			t.Errorf("the hangup is reported %d times", n)
		}
	})
}

// The peer reads nothing until the response has been sent.
func TestUrgentSendOvertakesWaitingOutput(t *testing.T) {
	const parts, partSize = 8000, 1000 // two parts are one packet
	everywhere(t, func(t *testing.T, b netpoll.Backend, tr transport) {
		isSent := make(chan struct{})
		s, _ := accepted(t, b, tr, func(c *netpoll.Conn) *script {
			return &script{data: func(turn *netpoll.Turn, b []byte) (int, error) {
				for i := 0; i < parts; i += 2 {
					part := turn.End(append(turn.Begin(partSize), bytes.Repeat([]byte{byte(i / 2 % 100)}, partSize)...))
					c.Send(turn, part)
					c.SendContinuation(turn, part)
				}
				c.SendUrgent(turn, turn.End(append(turn.Begin(1), 0xff)))
				c.Close(turn)
				close(isSent)
				return len(b), nil
			}}
		})
		conn := tr.dial(t, s.ln.Addr())
		defer conn.Close()
		if _, err := conn.Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		<-isSent
		got := make([]byte, parts*partSize+1)
		if _, err := io.ReadFull(conn, got); err != nil {
			t.Fatal(err)
		}
		ahead := bytes.IndexByte(got, 0xff)
		if ahead%(2*partSize) != 0 || ahead > parts*partSize/2 {
			t.Errorf("the response follows %d bytes", ahead)
		}
		for i, value := range slices.Delete(got, ahead, ahead+1) {
			if value != byte(i/(2*partSize)%100) {
				t.Fatalf("byte %d is out of order", i)
			}
		}
	})
}
