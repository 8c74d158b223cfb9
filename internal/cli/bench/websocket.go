package bench

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"errors"
)

// WebSocket opcodes (RFC 6455, 5.2).
const (
	wsBinary = 2
	wsClose  = 8
	wsPing   = 9
	wsPong   = 10
)

// upgrade sends the HTTP request that upgrades the connection to WebSocket.
func (e *eventLoop) upgrade(c *client) {
	c.state = stateUpgrading
	var key [16]byte
	_, _ = rand.Read(key[:]) // never fails
	path := cmp.Or(e.plan.Target.Path, "/mqtt")
	e.out = append(e.out[:0], "GET "+path+" HTTP/1.1\r\nHost: "+e.plan.Target.Host+"\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Key: "...)
	e.out = base64.StdEncoding.AppendEncode(e.out, key[:])
	e.out = append(e.out, "\r\n\r\n"...)
	e.write(c, e.out)
}

// handleUpgradeResponse handles the HTTP response to the upgrade request. It returns false if the
// response is still incomplete.
func (e *eventLoop) handleUpgradeResponse(c *client, b []byte) bool {
	end := bytes.Index(b, []byte("\r\n\r\n"))
	if end < 0 {
		return false
	}
	if !bytes.HasPrefix(b, []byte("HTTP/1.1 101")) {
		line, _, _ := bytes.Cut(b, []byte("\r\n"))
		e.fail(c, "WebSocket: "+string(line))
		return true
	}
	if end+4 != len(b) {
		e.fail(c, "WebSocket: broker sent data before CONNECT")
		return true
	}
	if c.buffers == nil {
		c.buffers = &clientBuffers{}
	}
	c.buffers.in = nil
	c.buffers.codec = &wsCodec{inner: c.buffers.codec}
	e.sendConnect(c)
	return true
}

// wsCodec implements WebSocket framing over TCP or TLS.
type wsCodec struct {
	inner   transportCodec
	head    []byte // an incomplete header
	left    uint64 // unread payload bytes of the current frame
	opcode  byte
	control []byte // payload of a control frame
	plain   []byte
	replies []byte
}

var errWSClosed = errors.New("WebSocket closed by the broker")

func (w *wsCodec) unwrap(b []byte) (plain, replies []byte, err error) {
	w.replies = w.replies[:0]
	if w.inner != nil {
		var inner []byte
		b, inner, err = w.inner.unwrap(b)
		w.replies = append(w.replies, inner...)
	}
	w.plain = w.plain[:0]
	for len(b) > 0 {
		if w.left == 0 {
			var ok bool
			b, ok = w.header(b)
			if !ok {
				break
			}
		}
		n := min(uint64(len(b)), w.left)
		if w.opcode < wsClose {
			w.plain = append(w.plain, b[:n]...)
		} else {
			w.control = append(w.control, b[:n]...)
		}
		b = b[n:]
		w.left -= n
		if w.left == 0 && w.opcode >= wsClose {
			if w.opcode == wsClose && err == nil {
				err = errWSClosed
			}
			if w.opcode == wsPing {
				w.replies = w.wrapInner(w.replies, wsFrame(nil, wsPong, w.control))
			}
			w.control = w.control[:0]
			w.opcode = 0
		}
	}
	return w.plain, w.replies, err
}

// header parses a frame header, which may have started in an earlier read. The result ok is false
// if the header is still incomplete.
func (w *wsCodec) header(b []byte) (rest []byte, ok bool) {
	had := len(w.head)
	h := b
	if had > 0 {
		w.head = append(w.head, b...)
		h = w.head
	}
	size := 2
	if len(h) >= 2 {
		switch h[1] & 0x7f {
		case 126:
			size = 4
		case 127:
			size = 10
		}
	}
	if len(h) < size {
		w.head = append(w.head[:0], h...)
		return nil, false
	}
	switch size {
	case 2:
		w.left = uint64(h[1] & 0x7f)
	case 4:
		w.left = uint64(binary.BigEndian.Uint16(h[2:]))
	default:
		w.left = binary.BigEndian.Uint64(h[2:])
	}
	w.opcode = h[0] & 15
	w.head = w.head[:0]
	return b[size-had:], true
}

func (w *wsCodec) wrap(dst, plain []byte) []byte {
	return w.wrapInner(dst, wsFrame(nil, wsBinary, plain))
}

func (w *wsCodec) wrapInner(dst, b []byte) []byte {
	if w.inner != nil {
		return w.inner.wrap(dst, b)
	}
	return append(dst, b...)
}

// wsFrame appends one complete frame to dst. It uses a zero masking key, which leaves the payload
// unchanged. Masking protects proxies from malicious browser scripts, so a load generator does not
// need it.
func wsFrame(dst []byte, opcode byte, payload []byte) []byte {
	dst = append(dst, 0x80|opcode)
	switch n := len(payload); {
	case n < 126:
		dst = append(dst, 0x80|byte(n))
	case n < 1<<16:
		dst = append(dst, 0x80|126, byte(n>>8), byte(n))
	default:
		dst = binary.BigEndian.AppendUint64(append(dst, 0x80|127), uint64(n))
	}
	return append(append(dst, 0, 0, 0, 0), payload...)
}
