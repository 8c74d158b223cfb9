package bench

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"

	"github.com/millrace-mq/millrace/mqtt"
)

// stampSize is the size in bytes of the header at the start of every payload. The header holds the
// publisher number, sequence number and scheduled send time. The rest is one of the Readings.
const stampSize = 16

func putStamp(b []byte, publisher, seq uint32, due int64) {
	binary.BigEndian.PutUint32(b, publisher)
	binary.BigEndian.PutUint32(b[4:], seq)
	binary.BigEndian.PutUint64(b[8:], uint64(due))
}

func stamp(b []byte) (publisher, seq uint32, due int64) {
	return binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:]), int64(binary.BigEndian.Uint64(b[8:]))
}

// Readings are JSON documents of one size with random values, so that they compress as real
// telemetry does. They are the same in every process.
type Readings [][]byte

// NewReadings returns readings of the given size in bytes. Together they exceed the block that the
// history compresses at once.
func NewReadings(size int) Readings {
	const totalBytes, maxCount = 2 << 20, 8191
	names := [...]string{"voltage", "current", "power", "energy", "temperature", "frequency"}
	random, all := rand.New(rand.NewPCG(1, 2)), make(Readings, min(maxCount, totalBytes/(size+1)|1))
	for i := range all {
		b := fmt.Appendf(nil, `{"serial":"%016x","values":[`, random.Uint64())
		for n := 0; ; n++ {
			value := fmt.Sprintf(`{"name":%q,"phase":%d,"value":%.3f},`, names[n%len(names)], n/len(names), random.Float64()*400)
			if len(b)+len(value) >= size {
				break
			}
			b = append(b, value...)
		}
		if b = append(bytes.TrimSuffix(b, []byte(",")), "]}"...); len(b) > size {
			b = fmt.Append(nil, random.Uint64()|1<<63) // a number is JSON at any length
		}
		all[i] = append(b, bytes.Repeat([]byte(" "), max(0, size-len(b)))...)[:size]
	}
	return all
}

// Of returns the reading of a publisher's message with a sequence number.
func (r Readings) Of(publisher, seq uint32) []byte {
	return r[(publisher*2654435761+seq)%uint32(len(r))]
}

// isIntact reports whether a payload consists of a stamp and the reading that belongs to it.
func (r Readings) isIntact(payload []byte) bool {
	if len(payload) < stampSize {
		return false
	}
	publisher, seq, _ := stamp(payload)
	return bytes.Equal(payload[stampSize:], r.Of(publisher, seq))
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
