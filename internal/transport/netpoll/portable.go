package netpoll

import (
	"errors"
	"math"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// portableConn drives one connection on the portable back end. A reader goroutine posts each read
// to the loop and waits until the loop has processed it. A writer goroutine runs while output is
// pending. The loop itself differs from the epoll back end only in how it waits, so handlers,
// turns, tasks and alarms behave the same, and the loop never blocks on a connection.
type portableConn struct {
	c    *Conn
	conn net.Conn
	next chan struct{} // signals the reader that the loop has processed the last read

	// These fields hold the result of the last read. The reader goroutine owns them until it posts
	// the result to the loop. The loop then owns them until it sends on the channel p.next.
	buf []byte
	n   int
	err error

	// pending wakes the writer goroutine of a connection that was added with Loop.Adopt. Such
	// connections are few and busy, so each keeps one permanent writer goroutine. A goroutine
	// started for each write would have to grow its stack each time. pending is nil for other
	// connections and after close. It is guarded by Conn.mu.
	pending chan struct{}
	// multiplexes is set if the handler is a Mux. A Mux ignores Drained, so the writer goroutine
	// need not wake the loop to call that method.
	multiplexes atomic.Bool

	held bool // owned by the loop; the last read is on hold until Resume

	// loopLateAt is the awake time at which a drainedTask has waited longer than its write took.
	loopLateAt atomic.Int64
	// writerStartedAt is the awake time at which the writer goroutine last started to write. It is
	// math.MaxInt64 while that goroutine waits for a processor.
	writerStartedAt atomic.Int64
}

// read is the connection's reader goroutine. It exits when conn is closed.
func (p *portableConn) read() {
	p.buf = getBuffer(largestBuffer / 16)
	for p.err == nil {
		p.n, p.err = p.conn.Read(p.buf[:cap(p.buf)])
		p.c.loop.poller.calls.reads.Add(1)
		full := p.n == cap(p.buf)
		if !p.c.loop.Post(p) {
			p.conn.Close()
			break
		}
		<-p.next
		if full && cap(p.buf) < largestBuffer {
			p.buf = growBuffer(p.buf, largestBuffer)
		}
	}
	putBuffer(p.buf)
}

// RunTask runs on the loop and processes the result of the reader goroutine's last read.
func (p *portableConn) RunTask(t *Turn) {
	if p.n == 0 && p.err != nil && !t.loop.admitBulkWork() {
		t.loop.DoBulk(p.processRead)
		return
	}
	p.processRead(t)
}

func (p *portableConn) processRead(t *Turn) {
	c, l := p.c, t.loop
	switch flags := c.flags.Load(); {
	case flags&flagClosed != 0:
		p.n, p.err = 0, net.ErrClosed
	case flags&flagsNoRead != 0: // the connection is closing, so drop the input
		if p.err != nil {
			l.abort(c, p.err)
		}
	case flags&flagHeld != 0, p.err != nil && p.n == 0 && l.deferHangup(c), p.err != nil && c.deferClose():
		p.held = true
		return
	default:
		p.ingest(l)
	}
	p.next <- struct{}{}
}

// ingest passes the data from the last read to the handler, and closes the connection if the read
// failed.
func (p *portableConn) ingest(l *Loop) {
	c := p.c
	if p.n > 0 {
		l.handlePortableInput(c, p.buf[:p.n])
	}
	if p.err != nil && c.flags.Load()&flagClosed == 0 {
		l.abort(c, p.err)
	}
}

// resume processes the last read, if it was put on hold because the connection was paused.
func (p *portableConn) resume(t *Turn) {
	if p.held {
		p.held = false
		p.processRead(t)
	}
}

// startWriter starts the writer goroutine unless it is already running. The caller must hold
// Conn.mu.
func (p *portableConn) startWriter() {
	c := p.c
	c.bufferedBytes.Store(c.out.buffered())
	if c.flags.Load()&flagBusy == 0 {
		c.flags.Or(flagBusy)
		p.writerStartedAt.Store(math.MaxInt64)
		if p.pending != nil {
			p.pending <- struct{}{} // never blocks: flagBusy stays set until it has been received
		} else {
			go p.write(make([][]byte, 0, maxGather))
		}
	}
}

// isWriterLate reports whether a closing connection has output that the peer has not had
// Options.Linger to read, because the writer goroutine started late. Each run of that goroutine
// empties the write buffer, so a slow peer cannot prolong the wait.
func (c *Conn) isWriterLate(t *Turn) bool {
	const all = flagPortable | flagClosing | flagBusy
	return c.flags.Load()&all == all && c.ext.std.writerStartedAt.Load() > t.awake-c.loop.poller.options.Linger.Milliseconds()
}

// runWriter writes the write buffer once for each signal, until the channel is closed.
func (p *portableConn) runWriter(pending <-chan struct{}) {
	bufs := make([][]byte, maxGather)
	for range pending {
		p.write(bufs)
		clear(bufs)
	}
}

// writePieces writes some or all of the pieces to conn, and returns the number of bytes written.
// Small pieces are joined first, because a connection without vectored writes, such as a tls.Conn,
// needs a system call for each.
func writePieces(conn net.Conn, pieces net.Buffers) (int64, error) {
	count, size := 0, 0
	for count < len(pieces) && size+len(pieces[count]) <= largestBuffer {
		size += len(pieces[count])
		count++
	}
	if count < 2 {
		return pieces.WriteTo(conn)
	}
	joined := getBuffer(size)
	defer putBuffer(joined)
	for _, b := range pieces[:count] {
		joined = append(joined, b...)
	}
	n, err := conn.Write(joined)
	return int64(n), err
}

// write runs on the connection's writer goroutine, with bufs as scratch space. It returns when the
// write buffer is empty, or when a write fails, for example because conn was closed.
func (p *portableConn) write(bufs [][]byte) {
	c, began := p.c, time.Now()
	var err error
	c.mu.Lock()
	p.writerStartedAt.Store(p.awake())
	for err == nil && c.out != nil && c.out.size > 0 && c.flags.Load()&flagCorked == 0 {
		o := c.out
		pieces := o.gather(bufs[:0])
		c.mu.Unlock()
		var n int64
		n, err = writePieces(p.conn, pieces)
		p.c.loop.poller.calls.writes.Add(1)
		c.mu.Lock()
		o.advance(int(n))
		c.bufferedBytes.Store(o.buffered())
	}
	if err != nil && c.out != nil {
		c.out.drop()
		c.flags.Or(flagBroken)
	}
	if c.out != nil && c.out.empty() {
		c.out = nil
	}
	if c.out == nil || c.out.buffered() == 0 {
		c.bufferedBytes.Store(0)
	}
	c.flags.And(^flagBusy)
	attend := c.flags.Load()&(flagClosing|flagAborting|flagBroken) != 0 && c.setFlags(flagQueued)
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
	if !p.multiplexes.Load() {
		p.loopLateAt.Store(p.awake() + (time.Since(began) + minLoopDelay).Milliseconds())
		c.loop.Post((*drainedTask)(p))
	}
}

// awake returns the current awake time. It may be called from any goroutine.
func (p *portableConn) awake() int64 {
	_, awake := p.c.loop.poller.options.Clock.At(time.Now())
	return awake
}

// drainedTask is a task that passes on waiting output, or else calls Handler.Drained if the write
// buffer is empty.
type drainedTask portableConn

// minLoopDelay is the shortest wait of a drainedTask that shows a busy loop.
const minLoopDelay = 2 * time.Millisecond

func (d *drainedTask) RunTask(t *Turn) {
	// If the loop is slower than the socket, one quantum in each turn would limit the deliveries.
	size := outputQuantum
	if (*portableConn)(d).awake() > d.loopLateAt.Load() {
		size *= maxRefills
	}
	if c := d.c; !c.refillWith(t, size) && c.handler != nil && c.flags.Load()&flagsNoSend == 0 && c.bufferedBytes.Load() == 0 {
		c.handler.Drained(t)
	}
}

// closeWrite shuts down the write side of the connection.
func (p *portableConn) closeWrite() {
	if half, ok := p.conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the reader detects a broken connection
	}
}

// close closes the connection, which stops the reader and writer goroutines. It must be called on
// the loop with Conn.mu held.
func (p *portableConn) close() {
	p.conn.Close()
	delete(p.c.loop.std, p.c)
	if p.pending != nil {
		close(p.pending)
		p.pending = nil
	}
	if p.held {
		p.held = false
		p.err = net.ErrClosed
		p.next <- struct{}{}
	}
}

func (p *portableConn) address(remote bool) net.Addr {
	if remote {
		return p.conn.RemoteAddr()
	}
	return p.conn.LocalAddr()
}

// portableBackend implements pollBackend for systems without epoll.
type portableBackend struct {
	signal chan struct{}
	timer  *time.Timer
}

func newPortableBackend() *portableBackend {
	s := &portableBackend{signal: make(chan struct{}, 1), timer: time.NewTimer(time.Hour)}
	s.timer.Stop()
	return s
}

// addGuest always fails, because the portable back end does not support loop sharing.
func (b *portableBackend) addGuest(pollBackend, int) error { return errors.ErrUnsupported }

func (b *portableBackend) removeGuest(pollBackend) {}

func (b *portableBackend) wait(_ time.Time, timeout int64) bool {
	switch {
	case timeout == 0:
		select {
		case <-b.signal:
		default:
		}
	case timeout < 0:
		<-b.signal
	default:
		b.timer.Reset(time.Duration(timeout) * time.Millisecond)
		select {
		case <-b.signal:
		case <-b.timer.C:
		}
		b.timer.Stop()
	}
	return timeout != 0
}

func (b *portableBackend) pause(d time.Duration) { time.Sleep(d) }

func (b *portableBackend) dispatch(*Loop) {}

func (b *portableBackend) wake() {
	wake.Signal(b.signal)
}

func (b *portableBackend) close() {}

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
	p.addListener(ln)
	go ln.acceptPortable() // exits when std is closed
	return nil
}

// acceptPortable is the accept goroutine of the portable back end. It exits when the listener is
// closed.
func (l *Listener) acceptPortable() {
	for turn := 0; ; turn++ {
		if l.cfg.Pace != nil {
			for d := l.cfg.Pace(time.Now()); d > 0 && !l.closed.Load(); d = l.cfg.Pace(time.Now()) {
				time.Sleep(d)
			}
		}
		conn, err := l.std.Accept()
		if l.closed.Load() {
			if err == nil {
				conn.Close()
			}
			return
		}
		if err != nil {
			l.logExhaustion(err)
			time.Sleep(emfilePause)
			continue
		}
		loops := l.poller.loops.all
		why, ok := l.admit(descriptorOf(conn))
		if !ok && loops[turn%len(loops)].evictSilentAndWait(conn.RemoteAddr()) {
			why, ok = l.admit(descriptorOf(conn))
		}
		if !ok {
			l.recordNotAdmitted(why)
			conn.Close()
			continue
		}
		if !loops[turn%len(loops)].Post(&newConnTask{ln: l, conn: conn}) {
			conn.Close()
			l.releaseSlot()
		}
	}
}

// descriptorOf returns the connection's file descriptor, or -1 if it has none.
func descriptorOf(conn net.Conn) int {
	number := -1
	if c, ok := conn.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { number = int(fd) }) // fails only if conn is closed
		}
	}
	return number
}

// newConnTask is a task that adds a net.Conn to a loop, to be driven by reader and writer
// goroutines.
type newConnTask struct {
	ln      *Listener
	conn    net.Conn
	adopted *AdoptedConn // nil if a Listener accepted the connection
}

func (n *newConnTask) RunTask(t *Turn) {
	l := t.loop
	c := &Conn{loop: l, fd: -1}
	c.flags.Store(flagPortable | uint32(n.ln.index)<<listenerShift)
	s := &portableConn{c: c, conn: n.conn, next: make(chan struct{}, 1)}
	c.ext = &rareConnFields{std: s}
	l.conns.Add(1)
	l.std[c] = struct{}{}
	l.wheel.set(c, n.ln.connectTimeout())
	if n.adopted == nil {
		l.trackSilent(c)
	} else {
		s.pending = make(chan struct{}, 1)
		go s.runWriter(s.pending) // exits when the connection is released
	}
	l.initHandler(c, n.adopted)
	if c.handler == nil {
		l.release(c)
		return
	}
	_, isMux := c.handler.(*Mux)
	s.multiplexes.Store(isMux)
	go s.read() // exits when conn is closed
}
