package cluster

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// A frame: length u32 of what follows, kind u8, body.
const (
	frameHeader = 5
	readSize    = 16 << 10
)

// frameReader reads frames from a connection.
type frameReader struct {
	r       *bufio.Reader
	longest int    // in bytes
	used    int    // bytes of r that the last frame lies in
	long    []byte // for a frame that r cannot hold
}

func framesOf(r io.Reader, longest int) *frameReader {
	return &frameReader{r: bufio.NewReaderSize(r, readSize), longest: longest}
}

// next waits for a frame. The body is valid until the next call.
func (f *frameReader) next() (kind byte, body []byte, err error) {
	_, _ = f.r.Discard(f.used) // it is there
	if f.used = 0; cap(f.long) > 1<<20 {
		f.long = nil
	}
	head, err := f.r.Peek(4)
	if err != nil {
		return 0, nil, err
	}
	n := int(binary.LittleEndian.Uint32(head))
	if n < 1 || n > f.longest {
		return 0, nil, fmt.Errorf("a frame of %d bytes", n)
	}
	if 4+n <= readSize {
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

// keep gives the body of the last frame to the caller for good.
func (f *frameReader) keep(body []byte) []byte {
	if f.used > 0 {
		return bytes.Clone(body)
	}
	f.long = nil
	return body
}

// ready tells whether next would not have to wait.
func (f *frameReader) ready() bool {
	rest := f.r.Buffered() - f.used
	if rest < 4 {
		return false
	}
	b, err := f.r.Peek(f.used + 4)
	return err == nil && rest-4 >= int(binary.LittleEndian.Uint32(b[f.used:]))
}
