package netpoll

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// portableConn drives one connection of the portable back end. Its loop is the same as that of the
// epoll back end but for what it sleeps in: a goroutine reads and hands each piece to the loop, and
// waits until the loop has used it; another one exists while there is something to write. So
// handlers, turns, mail and alarms behave alike, and no loop ever waits for a connection.
type portableConn struct {
	c    *Conn
	conn net.Conn
	next chan struct{} // the loop is done with what was read

	// The reader's until it posts, then the loop's until it says next.
	buf []byte
	n   int
	err error

	held bool // owned by the loop: what was read waits for Resume
}

// read is the connection's reading goroutine. Closing conn ends it.
func (s *portableConn) read() {
	s.buf = getBuffer(largestBuffer / 16)
	for s.err == nil {
		s.n, s.err = s.conn.Read(s.buf[:cap(s.buf)])
		s.c.loop.poller.calls.reads.Add(1)
		full := s.n == cap(s.buf)
		if !s.c.loop.Post(s) {
			s.conn.Close()
			break
		}
		<-s.next
		if full && cap(s.buf) < largestBuffer {
			s.buf = growBuffer(s.buf, largestBuffer)
		}
	}
	putBuffer(s.buf)
}

// Mail takes what was read.
func (s *portableConn) Mail(t *Turn) {
	c, l := s.c, t.loop
	switch flags := c.flags.Load(); {
	case flags&flagClosed != 0:
		s.n, s.err = 0, net.ErrClosed
	case flags&flagsOver != 0: // what comes after the end is dropped
		if s.err != nil {
			l.abort(c, s.err)
		}
	case flags&flagHeld != 0, s.err != nil && c.adjourn():
		s.held = true
		return
	default:
		s.ingest(l)
	}
	s.next <- struct{}{}
}

// ingest presents what was read.
func (s *portableConn) ingest(l *Loop) {
	c := s.c
	if s.n > 0 {
		l.received(c, s.buf[:s.n])
	}
	if s.err != nil && c.flags.Load()&flagClosed == 0 {
		l.abort(c, s.err)
	}
}

// resume goes on with what was held.
func (s *portableConn) resume(t *Turn) {
	if s.held {
		s.held = false
		s.Mail(t)
	}
}

// wake sees to it that what is left gets written. The caller holds Conn.mu.
func (s *portableConn) wake() {
	c := s.c
	c.waits.Store(clampSize(c.out.size))
	if c.flags.Load()&flagBusy == 0 {
		c.flags.Or(flagBusy)
		go s.write()
	}
}

// write is the connection's writing goroutine. It ends when nothing is left, or when closing conn
// breaks its write.
func (s *portableConn) write() {
	c := s.c
	var err error
	bufs := make([][]byte, 0, maxGather)
	c.mu.Lock()
	for err == nil && c.out != nil && c.out.size > 0 && c.flags.Load()&flagCorked == 0 {
		o := c.out
		pieces := net.Buffers(o.gather(bufs[:0]))
		c.mu.Unlock()
		var n int64
		n, err = pieces.WriteTo(s.conn)
		s.c.loop.poller.calls.writes.Add(1)
		c.mu.Lock()
		o.wrote(int(n))
		c.waits.Store(clampSize(o.size))
	}
	if err != nil && c.out != nil {
		c.out.drop()
		c.flags.Or(flagBroken)
	}
	if c.out != nil && c.out.empty() {
		c.out = nil
	}
	if c.out == nil || c.out.size == 0 {
		c.waits.Store(0)
	}
	c.flags.And(^flagBusy)
	attend := c.flags.Load()&(flagClosing|flagAborting|flagBroken) != 0 && c.set(flagAttend)
	c.mu.Unlock()
	if attend {
		c.loop.attend(c)
	}
	c.loop.Post((*drainedMail)(s))
}

// drainedMail is mail that tells the handler that its backlog fell to zero.
type drainedMail portableConn

func (s *drainedMail) Mail(t *Turn) {
	if c := s.c; c.handler != nil && c.flags.Load()&flagsMute == 0 && c.waits.Load() == 0 {
		c.handler.Drained(t)
	}
}

// shut shuts down the writing side.
func (s *portableConn) shut() {
	if half, ok := s.conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // a connection that is broken is noticed by the reader
	}
}

// close ends both goroutines. By the loop, which holds Conn.mu.
func (s *portableConn) close() {
	s.conn.Close()
	delete(s.c.loop.std, s.c)
	if s.held {
		s.held = false
		s.err = net.ErrClosed
		s.next <- struct{}{}
	}
}

func (s *portableConn) address(remote bool) net.Addr {
	if remote {
		return s.conn.RemoteAddr()
	}
	return s.conn.LocalAddr()
}

// portableBackend is the pollBackend of systems without epoll.
type portableBackend struct {
	signal chan struct{}
	timer  *time.Timer
}

func newPortableBackend() *portableBackend {
	s := &portableBackend{signal: make(chan struct{}, 1), timer: time.NewTimer(time.Hour)}
	s.timer.Stop()
	return s
}

// invite refuses: loops that sleep in a channel do not share it.
func (s *portableBackend) invite(pollBackend, int) error { return errors.ErrUnsupported }

func (s *portableBackend) dismiss(pollBackend) {}

func (s *portableBackend) wait(_ time.Time, timeout int64) bool {
	switch {
	case timeout == 0:
		select {
		case <-s.signal:
		default:
		}
	case timeout < 0:
		<-s.signal
	default:
		s.timer.Reset(time.Duration(timeout) * time.Millisecond)
		select {
		case <-s.signal:
		case <-s.timer.C:
		}
		s.timer.Stop()
	}
	return timeout != 0
}

func (s *portableBackend) dispatch(*Loop) {}

func (s *portableBackend) wake() {
	select {
	case s.signal <- struct{}{}:
	default:
	}
}

func (s *portableBackend) close() {}

// listenPortable starts to accept connections for the portable back end.
func (p *Poller) listenPortable(ln *Listener) error {
	open := openPortable
	if p.options.Listen != nil {
		open = func(cfg ListenConfig) (net.Listener, error) { return p.options.Listen(cfg.Network, cfg.Address) }
	}
	std, err := open(ln.cfg)
	if err != nil {
		return err
	}
	ln.std = std
	ln.addr = ln.std.Addr()
	p.add(ln)
	go ln.acceptPortable() // ends when std is closed
	return nil
}

// acceptPortable is the accepting goroutine of the portable back end. Closing the socket ends it.
func (ln *Listener) acceptPortable() {
	for turn := 0; ; turn++ {
		if ln.cfg.Pace != nil {
			for d := ln.cfg.Pace(time.Now()); d > 0 && !ln.closed.Load(); d = ln.cfg.Pace(time.Now()) {
				time.Sleep(d)
			}
		}
		conn, err := ln.std.Accept()
		if ln.closed.Load() {
			if err == nil {
				conn.Close()
			}
			return
		}
		if err != nil {
			ln.exhausted(err)
			time.Sleep(emfilePause)
			continue
		}
		loops := ln.poller.loops.all
		why, ok := ln.admit(descriptorOf(conn))
		if !ok && loops[turn%len(loops)].awaitRoom(conn.RemoteAddr()) {
			why, ok = ln.admit(descriptorOf(conn))
		}
		if !ok {
			ln.turnAway(why)
			conn.Close()
			continue
		}
		if !loops[turn%len(loops)].Post(&newConnMail{ln: ln, conn: conn}) {
			conn.Close()
			ln.released()
		}
	}
}

// descriptorOf gives the number of a connection's descriptor, -1 where it has none.
func descriptorOf(conn net.Conn) int {
	number := -1
	if c, ok := conn.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { number = int(fd) }) // fails when it is closed
		}
	}
	return number
}

// newConnMail is mail that gives a connection to a loop.
type newConnMail struct {
	ln      *Listener
	conn    net.Conn
	adopted *AdoptedConn // nil: it was accepted here
}

func (a *newConnMail) Mail(t *Turn) {
	l := t.loop
	c := &Conn{loop: l, fd: -1}
	c.flags.Store(flagPortable | uint32(a.ln.index)<<listenerShift)
	s := &portableConn{c: c, conn: a.conn, next: make(chan struct{}, 1)}
	c.ext = &rareConnFields{std: s}
	l.conns.Add(1)
	l.std[c] = struct{}{}
	l.wheel.set(c, a.ln.connectTimeout())
	if a.adopted == nil {
		l.greet(c)
	}
	if l.begin(c, a.adopted); c.handler == nil {
		l.release(c)
		return
	}
	go s.read() // ends when conn is closed
}
