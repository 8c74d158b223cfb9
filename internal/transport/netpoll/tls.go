package netpoll

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/memory"
)

// tlsLayer implements TLS for a connection. Package crypto/tls expects a net.Conn with a blocking
// Read, so the handshake runs on its own goroutine, to which the loop passes incoming data. After
// the handshake the loop drives crypto/tls directly: Read returns errWouldBlock when no data is
// available, which crypto/tls treats as temporary. An idle connection therefore needs neither a
// goroutine nor a buffer; see tlsbuffers.go for the buffers inside crypto/tls.
//
// mu is acquired before Conn.mu. It is held from encrypting a record until the record is written or
// queued, so that records are sent in sequence number order.
type tlsLayer struct {
	c         *Conn
	active    bool  // owned by the loop; the handshake is complete
	counted   bool  // owned by the loop; tlsClientBytes is reported as long-lived memory
	closeSent bool  // owned by the loop; close_notify was sent
	record    int32 // guarded by mu; ListenConfig.MaxRecord, or the client's lower limit

	mu   sync.Mutex
	conn *tls.Conn // guarded by mu once active
	// src is the input not yet decrypted. It points into the layer's own buffer (tl.saved) or,
	// while Loop.decrypt runs, into a buffer of the loop. It is guarded by mu.
	src   []byte
	saved []byte // guarded by mu; pooled buffer that backs src
	// whole is the number of bytes at the start of src that are known to form complete TLS records.
	// It is guarded by mu.
	whole          int
	dst            []byte             // guarded by mu; encrypted records waiting to be written
	handshakeState *tlsHandshakeState // guarded by mu; nil once the handshake is over
}

// tlsHandshakeState holds the state that is needed only during the handshake.
type tlsHandshakeState struct {
	inputReady sync.Cond // signaled when src gains data or ended is set
	ended      bool
	open       context.Context // canceled when ended is set; nil until the goroutine starts
	cancel     context.CancelFunc
	config     *tls.Config
	peer       net.Addr
	from       netip.Addr
	// waiter is the handshake's request for its first CPU slot; see tlsqueue.go. The handshake
	// goroutine starts when the request is granted. waiter is owned by the loop, and is nil until
	// the first TLS record has arrived.
	waiter   *fairshare.Waiter
	deadline uint32 // tick of the connect timeout, without the time spent queued

	// These fields are owned by the handshake goroutine; see tlsqueue.go.
	slot  fairshare.Slot
	phase fairshare.Phase // Continuing once the server has responded
	hello clientHelloReader

	queued      time.Duration // guarded by tlsLayer.mu; total of the finished waits for a slot
	queuedSince time.Time     // guarded by tlsLayer.mu; zero unless waiting for a slot
}

// maxHandshake is the number of bytes that may be buffered for the handshake goroutine before
// reading pauses. A client may send its first packets immediately after its last handshake message.
const maxHandshake = 64 << 10

// tlsClientBytes estimates the live heap per TLS connection, as the garbage collector measures it.
// It is the sum of 3.3 KB for the connection and its ciphers, 2.8 KB for a typical device's
// identity, session and subscriptions, and a margin for the garbage that handshakes allocate during
// a collection.
const tlsClientBytes = 7000

// errWouldBlock is a temporary net.Error, so crypto/tls does not treat it as fatal for the
// connection.
var errWouldBlock net.Error = wouldBlockError{}

type wouldBlockError struct{}

func (wouldBlockError) Error() string   { return "netpoll: would block" }
func (wouldBlockError) Timeout() bool   { return true }
func (wouldBlockError) Temporary() bool { return true }

// startTLS returns the handler for the TLS setup step. The handshake starts when the first record
// has arrived and a CPU slot is free.
func startTLS(c *Conn, cfg *ListenConfig) Handler {
	peer := c.RemoteAddr()
	h := &tlsHandshakeState{config: cfg.TLS, peer: peer, from: fairshare.Origin(peer), deadline: c.due}
	x := &tlsLayer{c: c, record: int32(cfg.MaxRecord), handshakeState: h}
	x.handshakeState.inputReady.L = &x.mu
	c.extend().tls = x
	return &tlsHandshakeHandler{setupStepHandler{c, BadHandshake}, h}
}

// tlsHandshakeHandler is the setup step that passes incoming bytes to the goroutine of the TLS
// handshake.
type tlsHandshakeHandler struct {
	setupStepHandler
	state *tlsHandshakeState
}

func (h *tlsHandshakeHandler) Data(_ *Turn, b []byte) (int, error) {
	x := h.c.ext.tls
	x.mu.Lock()
	before := cap(x.saved)
	x.saveInput(b)
	if len(x.src) > maxHandshake {
		h.c.Pause()
	}
	h.state.inputReady.Signal()
	buffered, first := cap(x.saved), h.state.waiter == nil && (*tlsSocket)(x).ready()
	if first {
		h.state.queuedSince = time.Now()
	}
	x.mu.Unlock()
	if first {
		x.enqueueHandshake(h.state, buffered)
	} else if h.state.waiter != nil && buffered > before {
		h.c.loop.poller.cpuSlots.Grow(h.state.waiter, buffered-before)
	}
	return len(b), nil
}

// Closed does nothing. The refusal is logged by tlsHandshakeResult instead, because only the
// handshake's error has the real cause. For example, a peer that rejects the certificate sends an
// alert before it disconnects.
func (*tlsHandshakeHandler) Closed(*Turn, error) {}

// handshake performs the TLS handshake. It starts out holding the given CPU slot; see tlsqueue.go.
func (tl *tlsLayer) handshake(h *tlsHandshakeState, slot fairshare.Slot) {
	slot.Begin()
	tl.mu.Lock()
	h.slot = slot
	h.endWait()
	h.open, h.cancel = context.WithCancel(context.Background())
	if h.ended {
		h.cancel()
	}
	tl.conn = tls.Server((*tlsSocket)(tl), h.config)
	tl.mu.Unlock()
	err := tl.conn.HandshakeContext(context.Background())
	h.slot.Release()
	if p := tl.c.loop.poller; err == nil && tl.conn.ConnectionState().DidResume {
		p.resumedHandshakes.Add(1)
	} else if err == nil {
		p.fullHandshakes.Add(1)
	}
	tl.finishHandshake(h, err)
}

// finishHandshake reports the result of the handshake to the loop.
func (tl *tlsLayer) finishHandshake(h *tlsHandshakeState, err error) {
	tl.mu.Lock()
	if tl.handshakeState.ended {
		tl.drop()
	}
	tl.handshakeState = nil
	tl.mu.Unlock()
	tl.c.loop.Post(&tlsHandshakeResult{tl, h, err})
}

// tlsHandshakeResult is a task that delivers the result of a TLS handshake to the loop.
type tlsHandshakeResult struct {
	x     *tlsLayer
	state *tlsHandshakeState
	err   error
}

func (r *tlsHandshakeResult) RunTask(t *Turn) {
	c, l := r.x.c, t.loop
	switch {
	case errors.Is(r.err, fairshare.ErrShed):
		l.poller.listener(c).refuse(Overloaded, r.state.peer, nil)
		l.abort(c, r.err)
		return
	case r.err != nil && !errors.Is(r.err, net.ErrClosed):
		l.poller.listener(c).refuse(BadHandshake, r.state.peer, r.err)
	}
	if c.handler == nil || c.flags.Load()&flagsNoSend != 0 {
		return
	}
	if r.err != nil {
		l.fail(c, r.err)
		return
	}
	r.x.active, r.x.counted = true, true
	memory.AddLongLived(tlsClientBytes)
	r.x.extendDeadline(r.state)
	c.Resume()
	l.nextStep(c, stepSecured)
	if c.handler == nil {
		l.release(c)
		return
	}
	l.decrypt(c, nil)
}

// decrypt decrypts the connection's buffered input and then the new bytes in raw, and passes the
// plaintext to the handler. It does not retain raw.
func (l *Loop) decrypt(c *Conn, raw []byte) {
	x := c.ext.tls
	x.mu.Lock()
	if len(x.src) > 0 || c.flags.Load()&flagHeld != 0 {
		x.saveInput(raw)
	} else {
		x.src = raw
	}
	x.lend(l)
	x.mu.Unlock()
	more := false // crypto/tls may hold more plaintext than the last read returned
	heard := len(raw) == 0
	for c.handler != nil && c.flags.Load()&(flagsNoRead|flagHeld) == 0 {
		b, have := l.readBuffer(c, 1)
		n, err := x.read(&l.turn, b[have:])
		more = n == len(b)-have
		if n > 0 {
			l.processInput(c, b, have, n)
			heard = true
			continue
		}
		if err == errWouldBlock && !heard {
			l.deliverInput(c, b[:have])
			break
		}
		l.restoreInput(c, b, have)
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
	case x.saved == nil:
		x.saveInput(nil)
	}
}

// saveInput copies the undecrypted input, followed by raw, into a buffer owned by the layer. The
// caller must hold mu.
func (tl *tlsLayer) saveInput(raw []byte) {
	if len(tl.src)+len(raw) == 0 {
		return
	}
	if tl.saved == nil {
		tl.saved = getBuffer(len(tl.src) + len(raw))
	}
	// The copy is never truncated. Either tl.src already points into tl.saved, or tl.saved was just
	// allocated with enough space for it.
	n := copy(tl.saved[:cap(tl.saved)], tl.src)
	tl.saved = append(growBuffer(tl.saved[:n], len(raw)), raw...)
	tl.src = tl.saved
}

// drop discards the undecrypted input. The caller must hold mu.
func (tl *tlsLayer) drop() {
	putBuffer(tl.saved)
	tl.saved = nil
	tl.src = nil
	tl.whole = 0
}

// movePartialRecord moves a buffered incomplete TLS record to the start of b, so that the next read
// can append to it, and returns its length. If complete records are buffered too, it moves nothing
// and returns 0.
func (tl *tlsLayer) movePartialRecord(b []byte) int {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	if len(tl.src) == 0 || len(tl.src) > recordHeader+maxRecord || tl.whole > 0 {
		return 0
	}
	n := copy(b, tl.src)
	tl.drop()
	return n
}

// read decrypts available input into b without blocking.
func (tl *tlsLayer) read(t *Turn, b []byte) (int, error) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	n, err := tl.conn.Read(b)
	tl.sendRecords(t) // reading can produce an alert or a key update response
	return n, err
}

// encrypt encrypts b and sends it.
func (tl *tlsLayer) encrypt(t *Turn, b []byte) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	tl.write(b)
	tl.sendRecords(t)
}

// write encrypts b into records in dst. Errors are ignored: they mean that the connection has
// already failed, which the loop detects separately. The caller must hold mu.
func (tl *tlsLayer) write(b []byte) {
	for tl.record > 0 && len(b) > int(tl.record) {
		_, _ = tl.conn.Write(b[:tl.record])
		b = b[tl.record:]
	}
	_, _ = tl.conn.Write(b)
}

// sendCloseNotify sends the TLS close_notify alert.
func (tl *tlsLayer) sendCloseNotify(t *Turn) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	_ = tl.conn.CloseWrite() // errors are ignored, as in write
	tl.sendRecords(t)
}

// sendRecords writes the records in dst to the connection. The caller must hold mu.
func (tl *tlsLayer) sendRecords(t *Turn) {
	if len(tl.dst) > 0 {
		tl.c.writeBytes(t, tl.dst)
		putBuffer(tl.dst)
		tl.dst = nil
	}
}

// flush encrypts and writes the pending segments. Some may point into the arena of another turn.
// They stay valid while mu is held, because that turn cannot end until it has flushed this
// connection, and flushing requires mu.
func (tl *tlsLayer) flush(t *Turn) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	c := tl.c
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
	o.dropSegments()
	if o.empty() && c.flags.Load()&flagBusy == 0 {
		t.putOutput(o)
		c.out = nil
	}
	c.mu.Unlock()
	tl.write(plain)
	tl.sendRecords(t)
}

// close frees the buffered input, or tells the handshake goroutine to exit if it is still running.
// The loop calls it when it releases the connection.
func (tl *tlsLayer) close() {
	if tl.counted {
		tl.counted = false
		memory.AddLongLived(-tlsClientBytes)
	}
	tl.mu.Lock()
	defer tl.mu.Unlock()
	h, p := tl.handshakeState, tl.c.loop.poller
	switch {
	case h == nil || h.waiter == nil:
	case p.cpuSlots.Cancel(h.waiter):
		p.abandonedHandshakes.Add(1)
	default:
		h.ended = true // the goroutine reads the remaining input and then frees it
		if h.cancel != nil {
			h.cancel()
		}
		h.inputReady.Signal()
		return
	}
	tl.handshakeState = nil
	tl.drop()
}

// tlsSocket is the net.Conn that is passed to crypto/tls.
type tlsSocket tlsLayer

// Read returns buffered input to crypto/tls, but only from complete records. During the handshake
// it acquires mu and blocks until data arrives. After the handshake it never blocks, and the caller
// must hold mu.
func (s *tlsSocket) Read(b []byte) (int, error) {
	if !s.active {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err := s.awaitHandshakeInput(); err != nil {
			return 0, err
		}
	}
	if !s.ready() {
		return 0, errWouldBlock
	}
	n := copy(b, s.src[:s.whole])
	s.src = s.src[n:]
	s.whole -= n
	if !s.active {
		s.applyClientLimit(b[:n])
	}
	return n, nil
}

// ready reports whether a complete record is buffered. The caller must hold mu.
func (s *tlsSocket) ready() bool {
	if s.whole == 0 {
		s.whole = wholeRecords(s.src)
	}
	return s.whole > 0
}

// Write receives encrypted records from crypto/tls. During the handshake it writes them
// immediately. Afterwards it collects them in dst for sendRecords.
func (s *tlsSocket) Write(b []byte) (int, error) {
	if !s.active {
		s.handshakeState.phase = fairshare.Continuing
		s.c.loop.poller.Turn(func(t *Turn) { s.c.writeBytes(t, b) })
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
