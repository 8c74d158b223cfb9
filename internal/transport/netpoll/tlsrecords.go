package netpoll

import "encoding/binary"

const (
	recordHeader = 5
	maxRecord    = 16<<10 + 2048 // maximum in TLS 1.2; TLS 1.3 allows less
)

// wholeRecords returns the number of bytes at the start of b that form complete TLS records. Only
// complete records are passed to crypto/tls, so that no partial record remains in its input buffer
// and the loop can take that buffer back (see tlsbuffers.go). For a malformed record header,
// wholeRecords returns len(b), so that crypto/tls rejects the input immediately.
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
