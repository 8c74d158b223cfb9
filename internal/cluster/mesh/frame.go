package mesh

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// A frame consists of a little-endian u32 length, a u8 kind and a body. The length covers the kind
// and the body.
const (
	frameHeader = 5
	readSize    = 16 << 10
)

// frameReader reads frames from a connection.
type frameReader struct {
	r         *bufio.Reader
	maxLength int    // maximum frame length, in bytes
	used      int    // bytes of r's buffer that the last frame still occupies
	long      []byte // buffer for a frame that is too large for r's buffer
}

func newFrameReader(r io.Reader, longest int) *frameReader {
	return &frameReader{r: bufio.NewReaderSize(r, readSize), maxLength: longest}
}

// next reads the next frame, blocking if necessary. The body is valid until a call for which
// ready was false.
func (f *frameReader) next() (kind byte, body []byte, err error) {
	_, _ = f.r.Discard(f.used) // cannot fail: the bytes are already buffered
	f.used = 0
	if cap(f.long) > 1<<20 {
		f.long = nil
	}
	head, err := f.r.Peek(4)
	if err != nil {
		return 0, nil, err
	}
	n := int(binary.LittleEndian.Uint32(head))
	if n < 1 || n > f.maxLength {
		return 0, nil, fmt.Errorf("invalid frame length: %d bytes", n)
	}
	if 4+n <= f.r.Size() {
		frame, err := f.r.Peek(4 + n)
		if err != nil {
			return 0, nil, err
		}
		f.used = 4 + n
		return frame[4], frame[frameHeader:], nil
	}
	_, _ = f.r.Discard(4)
	if cap(f.long) < n {
		f.long = make([]byte, n)
	}
	if _, err := io.ReadFull(f.r, f.long[:n]); err != nil {
		return 0, nil, err
	}
	return f.long[0], f.long[1:n], nil
}

// retain returns the body of the last frame in memory that the caller owns. It copies the body only
// if it is in the read buffer.
func (f *frameReader) retain(body []byte) []byte {
	if f.used > 0 {
		return bytes.Clone(body)
	}
	f.long = nil
	return body
}

// ready reports whether a complete frame is buffered, so that next would not block.
func (f *frameReader) ready() bool {
	rest := f.r.Buffered() - f.used
	if rest < 4 {
		return false
	}
	b, err := f.r.Peek(f.used + 4)
	return err == nil && rest-4 >= int(binary.LittleEndian.Uint32(b[f.used:]))
}
