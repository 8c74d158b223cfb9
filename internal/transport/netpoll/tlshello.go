package netpoll

import "encoding/binary"

// A client with a small buffer uses a ClientHello extension to announce the largest record that it
// can receive. Package crypto/tls neither applies that limit nor exposes it, so the TLS layer
// parses the ClientHello itself. However, the server cannot confirm the extension in its response.
// The limit is applied only to application data and not to handshake records, because Mbed TLS 2.28
// cannot reassemble a handshake message that spans several records.
const (
	extMaxFragmentLength = 1  // RFC 6066, section 4
	extRecordSizeLimit   = 28 // RFC 8449

	recordHandshake = 22 // content type of a handshake record
	handshakeHeader = 4  // message type and length
	maxClientHello  = 64 << 10
	minRecordLimit  = 64 // RFC 8449 forbids smaller limits
)

// clientHelloReader reassembles the ClientHello from the first records of a connection.
type clientHelloReader struct {
	header  []byte // the received part of a record header
	left    int    // bytes of the current record that have not been received
	message []byte
	done    bool
}

// consume processes the next bytes of input. If these bytes complete the ClientHello and it
// announces a record size limit, consume returns that limit. Otherwise it returns 0.
func (r *clientHelloReader) consume(b []byte) (limit int) {
	for len(b) > 0 && !r.done {
		if r.left == 0 {
			n := min(len(b), recordHeader-len(r.header))
			r.header, b = append(r.header, b[:n]...), b[n:]
			if len(r.header) == recordHeader {
				r.left, r.done = int(binary.BigEndian.Uint16(r.header[3:])), r.header[0] != recordHandshake
				r.header = r.header[:0]
			}
			continue
		}
		n := min(len(b), r.left)
		r.message, r.left, b = append(r.message, b[:n]...), r.left-n, b[n:]
		if len(r.message) < handshakeHeader {
			continue
		}
		size := int(binary.BigEndian.Uint32(r.message) & 0xffffff)
		if body := r.message[handshakeHeader:]; len(body) >= size {
			limit, r.done = findRecordLimit(body[:size]), true
		}
		r.done = r.done || size > maxClientHello
	}
	if r.done {
		r.message = nil
	}
	return limit
}

// findRecordLimit parses the body of a ClientHello and returns the lowest record size limit that it
// announces, or 0 if there is none. The limit applies to the plaintext of a record. Invalid values
// are ignored.
func findRecordLimit(hello []byte) (limit int) {
	const versionAndRandom = 2 + 32
	rest := hello[min(len(hello), versionAndRandom):]
	_, rest = cutVector(rest, 1) // session ID
	_, rest = cutVector(rest, 2) // cipher suites
	_, rest = cutVector(rest, 1) // compression methods
	for rest, _ = cutVector(rest, 2); len(rest) >= 2; {
		kind := binary.BigEndian.Uint16(rest)
		var value []byte
		value, rest = cutVector(rest[2:], 2)
		n := 0
		switch {
		case kind == extMaxFragmentLength && len(value) == 1 && 1 <= value[0] && value[0] <= 4:
			n = 256 << value[0]
		case kind == extRecordSizeLimit && len(value) == 2 && binary.BigEndian.Uint16(value) >= minRecordLimit:
			n = int(binary.BigEndian.Uint16(value)) - 1 // TLS 1.3 counts the content type
		}
		if n > 0 && (limit == 0 || n < limit) {
			limit = n
		}
	}
	return limit
}

// cutVector splits b after a vector whose length prefix has the given width in bytes. Both results
// are nil if b is too short.
func cutVector(b []byte, width int) (vector, rest []byte) {
	if len(b) < width {
		return nil, nil
	}
	n := 0
	for _, c := range b[:width] {
		n = n<<8 | int(c)
	}
	b = b[width:]
	if len(b) < n {
		return nil, nil
	}
	return b[:n], b[n:]
}

// applyClientLimit passes the handshake input b to the ClientHello parser. Once the ClientHello is
// complete, it lowers the record size to the limit that the client announced, if any. The caller
// must hold mu.
func (s *tlsSocket) applyClientLimit(b []byte) {
	if n := int32(s.handshakeState.hello.consume(b)); n > 0 && (s.record == 0 || n < s.record) {
		s.record = n
	}
}
