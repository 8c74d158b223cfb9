package mqtt

import (
	"bufio"
	"io"
	"slices"
)

// readStep is the maximum buffer space, in bytes, that is allocated for data that has not arrived
// yet. A forged packet length therefore cannot force a large allocation.
const readStep = 64 << 10

// ReadPacket reads one packet from r, blocking until it is complete, and returns its fixed header
// and body. The body is newly allocated and belongs to the caller.
//
// If the packet, including its fixed header, is larger than limit bytes, ReadPacket returns an
// [*Error] with code PacketTooLarge without reading the body. A limit of 0 means no limit. An
// invalid fixed header also results in an [*Error].
//
// ReadPacket returns io.EOF if the input ends between packets and io.ErrUnexpectedEOF if it ends
// inside a packet. Other read errors are returned unchanged.
func ReadPacket(r *bufio.Reader, limit uint32) (Header, []byte, error) {
	return ReadPacketInto(r, limit, nil)
}

// ReadPacketInto is like [ReadPacket] but reads the body into buf[:0], allocating a larger buffer
// if needed. The returned body may alias buf, so finish processing a packet before reusing buf for
// the next one.
func ReadPacketInto(r *bufio.Reader, limit uint32, buf []byte) (Header, []byte, error) {
	h, err := readHeader(r)
	if err != nil {
		return Header{}, nil, err
	}
	if limit > 0 && h.Len() > limit {
		return h, nil, errTooLarge
	}
	body := buf[:0]
	for missing := int(h.Remaining); missing > 0; {
		step := min(missing, max(cap(body)-len(body), readStep))
		body = slices.Grow(body, step)
		at := len(body)
		body = body[:at+step]
		if _, err := io.ReadFull(r, body[at:]); err != nil {
			return h, nil, unexpectedEOF(err)
		}
		missing -= step
	}
	return h, body, nil
}

// readHeader reads the fixed header and leaves the reader at the start of the body.
func readHeader(r *bufio.Reader) (Header, error) {
	for size := 2; ; size++ {
		b, err := r.Peek(size)
		if h, ok, parseErr := ParseHeader(b); parseErr != nil {
			return Header{}, parseErr
		} else if ok {
			_, err := r.Discard(h.Size)
			return h, err
		}
		if err != nil {
			if len(b) > 0 {
				err = unexpectedEOF(err)
			}
			return Header{}, err
		}
	}
}

// unexpectedEOF converts io.EOF to io.ErrUnexpectedEOF, for input that ends inside a packet.
func unexpectedEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
