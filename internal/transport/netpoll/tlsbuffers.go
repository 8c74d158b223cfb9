//go:build !go1.28

package netpoll

import (
	"bytes"
	"crypto/tls"
	"reflect"
	"unsafe"
)

// A tls.Conn keeps two buffers for its lifetime: rawInput, for the records being read, and hand,
// for the current handshake message. By the end of the handshake, both have grown to the size of
// the ClientHello. They then account for 2.8 KB of an idle connection's 6.9 KB, and rawInput grows
// further with large reads. Both are empty between reads, but crypto/tls has no API to free them.
// The loop therefore accesses the two fields directly. While it reads records, it installs one of
// its own buffers as rawInput. Afterwards it takes that buffer back and frees the handshake buffer.
//
// The fields are found by name and type. That lookup would still succeed if crypto/tls changed the
// way it uses the buffers. So this file is built only with Go versions whose crypto/tls has been
// reviewed; later ones use tlsbuffers_fallback.go, and TestIdleBytes reports the extra memory.
// Before you raise the build constraint of both files, check that tls.Conn still uses the two
// buffers only while it reads, and neither pools them nor keeps a reference to their contents once
// they are empty.
var tlsBuffers = findTLSBuffers()

// tlsFieldOffsets locates the two buffers inside a tls.Conn.
type tlsFieldOffsets struct {
	found     bool
	raw, hand uintptr // offsets of rawInput and hand in tls.Conn
}

func findTLSBuffers() tlsFieldOffsets {
	conn, buffer := reflect.TypeFor[tls.Conn](), reflect.TypeFor[bytes.Buffer]()
	raw, ok1 := conn.FieldByName("rawInput")
	hand, ok2 := conn.FieldByName("hand")
	if !ok1 || !ok2 || raw.Type != buffer || hand.Type != buffer {
		return tlsFieldOffsets{}
	}
	return tlsFieldOffsets{true, raw.Offset, hand.Offset}
}

// recordBufferSize fits an incomplete record, one more read, and the free space that crypto/tls
// needs.
const recordBufferSize = readSize + recordHeader + maxRecord + recordHeader + bytes.MinRead

// buffer returns the bytes.Buffer at the given offset in the tls.Conn. The caller must hold mu, and
// the handshake must be complete.
func (tl *tlsLayer) buffer(offset uintptr) *bytes.Buffer {
	return (*bytes.Buffer)(unsafe.Add(unsafe.Pointer(tl.conn), offset))
}

// lend installs the loop's record buffer as the input buffer of crypto/tls. The caller must hold
// mu.
func (tl *tlsLayer) lend(l *Loop) {
	if !tlsBuffers.found {
		return
	}
	if l.records == nil {
		l.records = make([]byte, 0, recordBufferSize)
	}
	if raw := tl.buffer(tlsBuffers.raw); raw.Len() == 0 {
		*raw = *bytes.NewBuffer(l.records)
	}
}

// takeBack undoes lend. The caller sets the flag named more if the lent buffer may still hold
// plaintext that crypto/tls has not returned yet. In that case, or if unread records remain, the
// connection keeps the buffer and the loop allocates a new one. The caller must hold mu.
func (tl *tlsLayer) takeBack(l *Loop, more bool) {
	if !tlsBuffers.found {
		return
	}
	raw := tl.buffer(tlsBuffers.raw)
	if more || raw.Len() > 0 {
		l.records = nil
		return
	}
	*raw = bytes.Buffer{}
	if hand := tl.buffer(tlsBuffers.hand); hand.Len() == 0 {
		*hand = bytes.Buffer{}
	}
}
