package netpoll

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"reflect"
	"unsafe"
)

// crypto/tls keeps two buffers for as long as a connection: rawInput, with the records that are
// being read, and hand, with the handshake message that is. Both have grown to the size of the
// ClientHello by the time the handshake is over, which makes them 2.8 of the 6.9 KB of an idle
// connection, and rawInput grows with what is read at once. Both are empty when nothing is there to
// read, but no call gives them back. So the loop reaches for them: rawInput is lent a buffer of the
// loop while records are read, and hand is dropped.
//
// The fields are looked for by name and type. With a crypto/tls that has others nothing but the
// memory is lost, which TestIdleBytes tells.
var tlsBuffers = findTLSBuffers()

// tlsFieldOffsets locates the two buffers inside a tls.Conn.
type tlsFieldOffsets struct {
	found     bool
	raw, hand uintptr // in tls.Conn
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

const (
	recordHeader = 5
	maxRecord    = 16<<10 + 2048 // TLS 1.2 allows that much, 1.3 less

	// recordRoom takes what one read brings behind an incomplete record, and what crypto/tls wants
	// to have free.
	recordRoom = readSize + recordHeader + maxRecord + recordHeader + bytes.MinRead
)

// buffer is one of the buffers of x.conn. The caller holds mu, and the handshake is over.
func (x *tlsLayer) buffer(offset uintptr) *bytes.Buffer {
	return (*bytes.Buffer)(unsafe.Add(unsafe.Pointer(x.conn), offset))
}

// lend gives crypto/tls the loop's buffer to read records in. The caller holds mu.
func (x *tlsLayer) lend(l *Loop) {
	if !tlsBuffers.found {
		return
	}
	if l.records == nil {
		l.records = make([]byte, 0, recordRoom)
	}
	if raw := x.buffer(tlsBuffers.raw); raw.Len() == 0 {
		*raw = *bytes.NewBuffer(l.records)
	}
}

// takeBack undoes lend. more: crypto/tls may have decrypted more than it was asked for, which lies
// in what it was lent; that becomes its own then. The caller holds mu.
func (x *tlsLayer) takeBack(l *Loop, more bool) {
	if !tlsBuffers.found {
		return
	}
	raw := x.buffer(tlsBuffers.raw)
	if more || raw.Len() > 0 {
		l.records = nil
		return
	}
	*raw = bytes.Buffer{}
	if hand := x.buffer(tlsBuffers.hand); hand.Len() == 0 {
		*hand = bytes.Buffer{}
	}
}

// wholeRecords returns how many bytes at the start of b are records of which nothing is missing.
// crypto/tls gets no others, so that what it was lent is empty when it has read all. What is no
// record at all it gets at once, to refuse it.
func wholeRecords(b []byte) int {
	n := 0
	for len(b)-n >= recordHeader {
		size := int(binary.BigEndian.Uint16(b[n+3:]))
		if kind := b[n]; kind < 20 || kind > 23 || b[n+1] != 3 || size > maxRecord {
			return len(b)
		}
		if len(b)-n < recordHeader+size {
			break
		}
		n += recordHeader + size
	}
	return n
}
