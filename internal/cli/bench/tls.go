package bench

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"iter"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// handshakes is the maximum number of concurrent TLS handshakes. Each one blocks an OS thread.
const handshakes = 64

// tlsHandshaker runs TLS handshakes on separate goroutines, because crypto/tls cannot suspend a
// handshake. It then hands each connection back to the event loop.
type tlsHandshaker struct {
	config *tls.Config
	slots  chan struct{}
	done   chan tlsHandshakeResult
	plain  []byte // decryption buffer shared by all connections
	// inline holds the unfinished handshakes of fleet devices, by client number.
	inline map[uint32]*inlineHandshake
}

type tlsHandshakeResult struct {
	client uint32
	fd     int32
	codec  *tlsCodec
	err    error
}

func (h *tlsHandshaker) init(e *eventLoop) error {
	t := &e.plan.Target
	h.plain = make([]byte, 64<<10)
	if t.Transport != "tls" && t.Transport != "wss" {
		return nil
	}
	h.inline = map[uint32]*inlineHandshake{}
	h.slots = make(chan struct{}, handshakes)
	h.done = make(chan tlsHandshakeResult, t.MaxPending+handshakes)
	host, _, err := net.SplitHostPort(t.Host)
	if err != nil {
		host = t.Host
	}
	h.config = &tls.Config{ServerName: host, InsecureSkipVerify: t.Insecure, MinVersion: tls.VersionTLS12}
	if t.CA != "" {
		pem, err := textfile.Read(t.CA)
		if err != nil {
			return err
		}
		h.config.RootCAs = x509.NewCertPool()
		if !h.config.RootCAs.AppendCertsFromPEM(pem) {
			return fmt.Errorf("CA file %s contains no PEM certificate", t.CA)
		}
	}
	if t.Cert != "" {
		pair, err := textfile.ReadKeyPair(t.Cert, t.Key)
		if err != nil {
			return fmt.Errorf("cannot load --cert %s with --key %s: %w; pass a PEM certificate and its matching private key", t.Cert, t.Key, err)
		}
		h.config.Certificates = []tls.Certificate{pair}
	}
	return nil
}

// secure starts the TLS handshake of c. If the handshake runs on a separate goroutine rather than
// as an inlineHandshake, the socket is removed from the poller until the handshake ends.
func (h *tlsHandshaker) secure(e *eventLoop, c *client) {
	if e.groups[c.group].Role == roleDevice {
		h.startInline(e, c)
		return
	}
	e.poll.remove(c.fd)
	n, fd, timeout := e.number(c), c.fd, e.plan.Target.Timeout
	wake := e.poll
	go func() { // exits when the handshake completes or times out
		h.slots <- struct{}{}
		r := tlsHandshakeResult{client: n, fd: fd, codec: &tlsCodec{shim: &tlsSocketShim{fd: fd, blocking: true}, plain: &h.plain}}
		setBlocking(fd, true, timeout)
		r.codec.conn = tls.Client(r.codec.shim, h.config)
		r.err = r.codec.conn.HandshakeContext(context.Background())
		setBlocking(fd, false, 0)
		r.codec.shim.blocking = false
		<-h.slots
		h.done <- r
		wake.wake()
	}()
}

// collect hands the connections whose TLS handshake has finished back to the event loop.
func (h *tlsHandshaker) collect(e *eventLoop) {
	for h.done != nil {
		select {
		case r := <-h.done:
			e.poll.add(r.fd, r.client, readable)
			e.finishHandshake(&e.clients[r.client], r.codec, r.err)
		default:
			return
		}
	}
}

// finishHandshake continues the connection attempt of c after its TLS handshake.
func (e *eventLoop) finishHandshake(c *client, codec *tlsCodec, err error) {
	e.now = e.clock.now()
	if err != nil {
		e.fail(c, "TLS: "+err.Error())
		return
	}
	c.buffers = &clientBuffers{codec: codec}
	if e.plan.Target.Transport == "wss" {
		e.upgrade(c)
	} else {
		e.sendConnect(c)
	}
}

// inlineHandshake is a TLS handshake that runs as a coroutine of the event loop. It needs no
// thread, so thousands of handshakes can wait for the broker at once, as in a real reconnect storm.
// An inline handshake delays the event loop, so it is suitable only for workers that do not measure
// message latency.
type inlineHandshake struct {
	codec  *tlsCodec
	err    error
	resume func() (struct{}, bool)
	stop   func()
}

func (h *tlsHandshaker) startInline(e *eventLoop, c *client) {
	shim := &tlsSocketShim{fd: c.fd, blocking: true}
	x := &inlineHandshake{codec: &tlsCodec{conn: tls.Client(shim, h.config), shim: shim, plain: &h.plain}}
	x.resume, x.stop = iter.Pull(func(yield func(struct{}) bool) {
		shim.awaitInput = func() bool { return yield(struct{}{}) }
		x.err = x.codec.conn.HandshakeContext(context.Background())
		shim.blocking, shim.awaitInput = false, nil
	})
	h.inline[e.number(c)] = x
	h.resumeInline(e, c)
}

// resumeInline runs the inline handshake of c, if it has one, until it needs more input or ends.
func (h *tlsHandshaker) resumeInline(e *eventLoop, c *client) {
	x := h.inline[e.number(c)]
	if x == nil {
		return
	}
	if _, waiting := x.resume(); !waiting {
		delete(h.inline, e.number(c))
		e.finishHandshake(c, x.codec, x.err)
	}
}

// stopInline abandons the inline handshake of a client, if it has one.
func (h *tlsHandshaker) stopInline(client uint32) {
	if x := h.inline[client]; x != nil {
		delete(h.inline, client)
		x.codec.shim.blocking = false // the socket may be closed already
		x.stop()
	}
}

// tlsCodec runs a tls.Conn over in-memory buffers instead of a socket.
type tlsCodec struct {
	conn  *tls.Conn
	shim  *tlsSocketShim
	plain *[]byte
}

func (t *tlsCodec) unwrap(b []byte) (plain, replies []byte, err error) {
	t.shim.in = b
	n := 0
	for {
		if n == len(*t.plain) {
			*t.plain = append(*t.plain, make([]byte, n)...)
		}
		m, err := t.conn.Read((*t.plain)[n:])
		n += m
		if err != nil {
			replies, t.shim.out = t.shim.out, nil
			if errors.Is(err, errWait) {
				err = nil
			}
			return (*t.plain)[:n], replies, err
		}
	}
}

func (t *tlsCodec) wrap(dst, plain []byte) []byte {
	// Writes go to the in-memory buffer of the tlsSocketShim and cannot fail. A broken connection
	// is detected on the next read.
	_, _ = t.conn.Write(plain)
	dst = append(dst, t.shim.out...)
	t.shim.out = nil
	return dst
}

// errWait is returned by tlsSocketShim when no input is available. It is marked as temporary so
// that crypto/tls keeps the connection usable.
var errWait net.Error = wouldBlockError{}

type wouldBlockError struct{}

func (wouldBlockError) Error() string   { return "read would block" }
func (wouldBlockError) Timeout() bool   { return false }
func (wouldBlockError) Temporary() bool { return true }

// tlsSocketShim is the net.Conn passed to crypto/tls. It uses the blocking socket during the
// handshake and in-memory buffers afterward.
type tlsSocketShim struct {
	fd       int32
	blocking bool
	in, out  []byte
	// awaitInput suspends an inline handshake until the socket is readable. It returns false if the
	// handshake was abandoned.
	awaitInput func() bool
}

func (s *tlsSocketShim) Read(b []byte) (int, error) {
	if s.blocking {
		n, err := blockingRead(s.fd, b)
		for s.awaitInput != nil && errors.Is(err, wouldBlock) && s.awaitInput() {
			n, err = blockingRead(s.fd, b)
		}
		return n, err
	}
	if len(s.in) == 0 {
		return 0, errWait
	}
	n := copy(b, s.in)
	s.in = s.in[n:]
	return n, nil
}

func (s *tlsSocketShim) Write(b []byte) (int, error) {
	if s.blocking {
		return blockingWrite(s.fd, b)
	}
	s.out = append(s.out, b...)
	return len(b), nil
}

// The remaining net.Conn methods are no-ops, because crypto/tls does not depend on them here.

func (s *tlsSocketShim) Close() error                     { return nil }
func (s *tlsSocketShim) LocalAddr() net.Addr              { return nil }
func (s *tlsSocketShim) RemoteAddr() net.Addr             { return nil }
func (s *tlsSocketShim) SetDeadline(time.Time) error      { return nil }
func (s *tlsSocketShim) SetReadDeadline(time.Time) error  { return nil }
func (s *tlsSocketShim) SetWriteDeadline(time.Time) error { return nil }
