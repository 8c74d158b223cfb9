package bench

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/mqtt"
)

// stampSize is the size in bytes of the header at the start of every payload. The header holds the
// publisher number, sequence number and scheduled send time. The rest of the payload is the same in
// all messages.
const stampSize = 16

func putStamp(b []byte, publisher, seq uint32, due int64) {
	binary.BigEndian.PutUint32(b, publisher)
	binary.BigEndian.PutUint32(b[4:], seq)
	binary.BigEndian.PutUint64(b[8:], uint64(due))
}

func stamp(b []byte) (publisher, seq uint32, due int64) {
	return binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:]), int64(binary.BigEndian.Uint64(b[8:]))
}

// filler returns the part of the payload that follows the 16-byte header. The bytes are
// pseudorandom for two reasons: they compress poorly, and the payload check fails if the broker
// delivers them at the wrong offset.
func filler(payload int) []byte {
	b := make([]byte, max(0, payload-stampSize))
	x := uint32(2463534242)
	for i := range b {
		x ^= x << 13
		x ^= x >> 17
		x ^= x << 5
		b[i] = byte(x)
	}
	return b
}

// parseFixedHeader parses an MQTT fixed header. The returned size is 0 if the header is incomplete
// and negative if it is malformed. The common two-byte form is parsed inline.
func parseFixedHeader(b []byte) (size, remaining int) {
	if len(b) < 2 {
		return 0, 0
	}
	if b[1] < 0x80 {
		return 2, int(b[1])
	}
	h, ok, err := mqtt.ParseHeader(b)
	switch {
	case err != nil:
		return -1, 0
	case !ok:
		return 0, 0
	}
	return h.Size, int(h.Remaining)
}

// publishParts extracts the packet identifier and payload of a PUBLISH. It skips topic validation,
// which would take a third of the load generator's CPU time. The result ok is false if the lengths
// are inconsistent.
func publishParts(version mqtt.Version, flags byte, body []byte) (id uint16, payload []byte, ok bool) {
	if len(body) < 2 {
		return 0, nil, false
	}
	at := 2 + int(binary.BigEndian.Uint16(body))
	if flags&6 != 0 {
		if len(body) < at+2 {
			return 0, nil, false
		}
		id = binary.BigEndian.Uint16(body[at:])
		at += 2
	}
	if version == mqtt.V5 {
		if len(body) < at+1 {
			return 0, nil, false
		}
		// Read the property length. It is an MQTT variable byte integer, which has the same
		// encoding as a uvarint of up to four bytes.
		size, n := binary.Uvarint(body[at:])
		if n <= 0 || n > 4 {
			return 0, nil, false
		}
		at += n + int(size)
	}
	if len(body) < at {
		return 0, nil, false
	}
	return id, body[at:], true
}
