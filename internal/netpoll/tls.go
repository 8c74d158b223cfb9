package netpoll

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// tlsLayer is TLS on a connection. crypto/tls wants a net.Conn whose Read blocks. During the
// handshake it gets one: the handshake runs on a goroutine of its own, to which the loop hands what
// comes. Afterwards the loop drives it: Read returns errWouldBlock when nothing is there, which
// crypto/tls takes as temporary and forgets. So an idle connection has neither a goroutine nor a
// buffer; see tlsBuffers for those of crypto/tls.
//
// mu is taken before Conn.mu. It is held from encrypting a record until that is written or queued,
// so that records leave in the order of their numbers.
type tlsLayer struct {
	c      *Conn
	active bool  // owned by the loop: the handshake is done
	left   bool  // owned by the loop: close_notify was sent
	record int32 // ListenConfig.MaxRecord

	mu   sync.Mutex
	conn *tls.Conn // guarded by mu once active
	// guarded by mu; what came and was not decrypted: in kept, or during decrypt in a buffer of the
	// loop
	src    []byte
	kept   []byte             // guarded by mu; from package buffer
	whole  int                // guarded by mu; bytes of src that are known to be whole records
	dst    []byte             // guarded by mu; records on their way out
	shaken *tlsHandshakeState // guarded by mu; nil once the handshake is over
}

// tlsHandshakeState is what only a handshake needs.
type tlsHandshakeState struct {
	some  sync.Cond // src is not empty, or ended
	ended bool
}

// maxHandshake is how much may wait for the goroutine of a handshake before reading is paused: a
// client may send its first packets right behind its last message of the handshake.
const maxHandshake = 64 << 10

// errWouldBlock is temporary in the sense of net.Error: crypto/tls does not remember it.
var errWouldBlock net.Error = wouldBlockError{}

type wouldBlockError struct{}

func (wouldBlockError) Error() string   { return "netpoll: would block" }
func (wouldBlockError) Timeout() bool   { return true }
func (wouldBlockError) Temporary() bool { return true }

// startTLS begins the handshake.
func startTLS(c *Conn, cfg *ListenConfig) Handler {
	x := &tlsLayer{c: c, record: int32(cfg.MaxRecord), shaken: new(tlsHandshakeState)}
	x.shaken.some.L = &x.mu
	x.conn = tls.Server((*tlsSocket)(x), cfg.TLS)
	c.extend().tls = x
	// ends with the handshake, or when the loop releases the connection: see end
	go x.handshake(c.RemoteAddr())
	return &tlsHandshakeHandler{setupStepHandler{c, BadHandshake}}
}

// tlsHandshakeHandler is the setup step that passes incoming bytes to the goroutine of the TLS
// handshake.
type tlsHandshakeHandler struct{ setupStepHandler }

func (h *tlsHandshakeHandler) Data(_ *Turn, b []byte) (int, error) {
	x := h.c.ext.tls
	x.mu.Lock()
	defer x.mu.Unlock()
	x.keep(b)
	if len(x.src) > maxHandshake {
		h.c.Pause()
	}
	if x.shaken != nil {
		x.shaken.some.Signal()
	}
	return len(b), nil
}

// Closed leaves it to handshaken to tell why: a peer that does not trust us says so and goes.
func (*tlsHandshakeHandler) Closed(*Turn, error) {}

func (x *tlsLayer) handshake(peer net.Addr) {
	err := x.conn.HandshakeContext(context.Background())
	x.mu.Lock()
	if x.shaken.ended {
		x.drop()
	}
	x.shaken = nil
	x.mu.Unlock()
	x.c.loop.Post(&tlsHandshakeResult{x, peer, err})
}

// tlsHandshakeResult is mail that brings the result of a TLS handshake to the loop.
type tlsHandshakeResult struct {
	x    *tlsLayer
	peer net.Addr
	err  error
}

func (m *tlsHandshakeResult) Mail(t *Turn) {
	c, l := m.x.c, t.loop
	if m.err != nil && !errors.Is(m.err, net.ErrClosed) {
		l.poller.listener(c).refuse(BadHandshake, m.peer, m.err)
	}
	if c.handler == nil || c.flags.Load()&flagsMute != 0 {
		return
	}
	if m.err != nil {
		l.fail(c, m.err)
		return
	}
	m.x.active = true
	c.Resume()
	l.proceed(c, stepSecured)
	if c.handler == nil {
		l.release(c)
		return
	}
	l.decrypt(c, nil)
}

// decrypt takes bytes from the network, and presents what they contain. raw is a buffer of the
// loop's, or the back end's.
func (l *Loop) decrypt(c *Conn, raw []byte) {
	x := c.ext.tls
	x.mu.Lock()
	if len(x.src) > 0 || c.flags.Load()&flagHeld != 0 {
		x.keep(raw)
	} else {
		x.src = raw
	}
	x.lend(l)
	x.mu.Unlock()
	more := false // crypto/tls may have decrypted more than it was asked for
	heard := len(raw) == 0
	for c.handler != nil && c.flags.Load()&(flagsOver|flagHeld) == 0 {
		b, have := l.room(c, 1)
		n, err := x.read(&l.turn, b[have:])
		if more = n == len(b)-have; n > 0 {
			l.arrived(c, b, have, n)
			heard = true
			continue
		}
		if err == errWouldBlock && !heard {
			l.present(c, b[:have])
			break
		}
		l.unread(c, b, have)
		if err == errWouldBlock {
			break
		}
		if err == io.EOF {
			l.abort(c, err)
		} else {
			l.fail(c, err)
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.takeBack(l, more)
	switch {
	case len(x.src) == 0 || c.handler == nil:
		x.drop()
	case x.kept == nil:
		x.keep(nil)
	}
}

// keep puts what waits, and raw behind it, in a buffer of its own. The caller holds mu.
func (x *tlsLayer) keep(raw []byte) {
	if len(x.src)+len(raw) == 0 {
		return
	}
	if x.kept == nil {
		x.kept = getBuffer(len(x.src) + len(raw))
	}
	n := copy(x.kept[:cap(x.kept)], x.src) // src lies in it, or it was made for it
	x.kept = append(growBuffer(x.kept[:n], len(raw)), raw...)
	x.src = x.kept
}

// drop forgets what waits. The caller holds mu.
func (x *tlsLayer) drop() {
	putBuffer(x.kept)
	x.kept, x.src, x.whole = nil, nil, 0
}

// takeRest moves the part of a record that waits to the front of b, so that the rest is read behind
// it, and returns its length. What is more than that stays: it waits for the handler.
func (x *tlsLayer) takeRest(b []byte) int {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.src) == 0 || len(x.src) > recordHeader+maxRecord || x.whole > 0 {
		return 0
	}
	n := copy(b, x.src)
	x.drop()
	return n
}

// read decrypts into b what is there.
func (x *tlsLayer) read(t *Turn, b []byte) (int, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	n, err := x.conn.Read(b)
	x.push(t) // an alert, or the answer to a request for new keys
	return n, err
}

// encrypt sends b.
func (x *tlsLayer) encrypt(t *Turn, b []byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.write(b)
	x.push(t)
}

// write turns b into records. An error means that the connection ended before, which the loop knows
// or learns by itself. The caller holds mu.
func (x *tlsLayer) write(b []byte) {
	for x.record > 0 && len(b) > int(x.record) {
		_, _ = x.conn.Write(b[:x.record])
		b = b[x.record:]
	}
	_, _ = x.conn.Write(b)
}

// notify says that nothing more comes.
func (x *tlsLayer) notify(t *Turn) {
	x.mu.Lock()
	defer x.mu.Unlock()
	_ = x.conn.CloseWrite() // as in write
	x.push(t)
}

// push writes the records in dst. The caller holds mu.
func (x *tlsLayer) push(t *Turn) {
	if len(x.dst) > 0 {
		x.c.push(t, x.dst)
		putBuffer(x.dst)
		x.dst = nil
	}
}

// flush encrypts and writes what is pending. Segments of other turns stay valid while mu is held:
// those turns cannot end before they took it to flush this connection themselves.
func (x *tlsLayer) flush(t *Turn) {
	x.mu.Lock()
	defer x.mu.Unlock()
	c := x.c
	c.mu.Lock()
	o := c.out
	if o == nil || len(o.segs) == 0 {
		c.mu.Unlock()
		return
	}
	var plain []byte
	if len(o.segs) == 1 && c.ext.ws == nil {
		plain = o.segs[0].Bytes()
	} else {
		t.scratch = t.scratch[:0]
		for _, b := range c.pieces(t, o) {
			t.scratch = append(t.scratch, b...)
		}
		plain = t.scratch
	}
	clear(o.segs)
	o.segs = o.segs[:0]
	if o.empty() && c.flags.Load()&flagBusy == 0 {
		t.giveOutput(o)
		c.out = nil
	}
	c.mu.Unlock()
	x.write(plain)
	x.push(t)
}

// end lets the goroutine of a handshake go. By the loop, when the connection is released.
func (x *tlsLayer) end() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.shaken == nil {
		x.drop()
		return
	}
	x.shaken.ended = true // it reads what has come, and drops it
	x.shaken.some.Signal()
}

// tlsSocket is the net.Conn that crypto/tls gets.
type tlsSocket tlsLayer

// Read gives crypto/tls what came, in whole records. During the handshake it waits for it, and
// takes mu; afterwards the caller holds mu.
func (s *tlsSocket) Read(b []byte) (int, error) {
	if !s.active {
		s.mu.Lock()
		defer s.mu.Unlock()
		for s.shaken != nil && !s.ready() && !s.shaken.ended {
			s.c.Resume()
			s.shaken.some.Wait()
		}
		if s.shaken != nil && s.shaken.ended && !s.ready() {
			return 0, net.ErrClosed
		}
	}
	if !s.ready() {
		return 0, errWouldBlock
	}
	n := copy(b, s.src[:s.whole])
	s.src = s.src[n:]
	s.whole -= n
	return n, nil
}

// ready tells whether there is a record to read. The caller holds mu.
func (s *tlsSocket) ready() bool {
	if s.whole == 0 {
		s.whole = wholeRecords(s.src)
	}
	return s.whole > 0
}

// Write takes records from crypto/tls: written at once during the handshake, else collected for
// push.
func (s *tlsSocket) Write(b []byte) (int, error) {
	if !s.active {
		s.c.loop.poller.Turn(func(t *Turn) { s.c.push(t, b) })
		return len(b), nil
	}
	s.dst = append(growBuffer(s.dst, len(b)), b...)
	return len(b), nil
}

func (s *tlsSocket) Close() error                     { return nil }
func (s *tlsSocket) LocalAddr() net.Addr              { return s.c.LocalAddr() }
func (s *tlsSocket) RemoteAddr() net.Addr             { return s.c.RemoteAddr() }
func (s *tlsSocket) SetDeadline(time.Time) error      { return nil }
func (s *tlsSocket) SetReadDeadline(time.Time) error  { return nil }
func (s *tlsSocket) SetWriteDeadline(time.Time) error { return nil }
