package netpoll

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"
)

// helloRecords returns a ClientHello with the given encoded extensions, in records of the given
// size.
func helloRecords(extensions []byte, recordSize int) (records []byte) {
	body := slices.Concat(make([]byte, 34), []byte{1, 7, 0, 2, 0xc0, 0x2b, 1, 0})
	body = append(binary.BigEndian.AppendUint16(body, uint16(len(extensions))), extensions...)
	message := append(binary.BigEndian.AppendUint32(nil, 1<<24|uint32(len(body))), body...)
	for part := range slices.Chunk(message, recordSize) {
		records = binary.BigEndian.AppendUint16(append(records, recordHandshake, 3, 1), uint16(len(part)))
		records = append(records, part...)
	}
	return records
}

// The client's limit is found however the ClientHello is split into records and reads. It can only
// lower the listener's limit.
func TestClientHelloLimitsRecords(t *testing.T) {
	const listenerLimit = 2000
	for name, c := range map[string]struct {
		extensions []byte
		want       int32
	}{
		"none":                   {nil, listenerLimit},
		"512 bytes":              {[]byte{0, 1, 0, 1, 1}, 512},
		"after another":          {[]byte{0, 10, 0, 4, 0, 2, 0, 23, 0, 1, 0, 1, 2}, 1024},
		"above the listener's":   {[]byte{0, 1, 0, 1, 4}, listenerLimit},
		"invalid length code":    {[]byte{0, 1, 0, 1, 0}, listenerLimit},
		"record size limit":      {[]byte{0, 28, 0, 2, 1, 1}, 256},
		"invalid size limit":     {[]byte{0, 28, 0, 2, 0, 1}, listenerLimit},
		"both":                   {[]byte{0, 1, 0, 1, 1, 0, 28, 0, 2, 4, 1}, 512},
		"truncated extension":    {[]byte{0, 1, 0, 9, 1}, listenerLimit},
		"value of another field": {[]byte{0, 21, 0, 5, 0, 1, 0, 1, 1}, listenerLimit},
	} {
		for _, recordSize := range []int{1, 3, 1000} {
			for _, readSize := range []int{1, 7, 4096} {
				s := &tlsSocket{record: listenerLimit, handshakeState: &tlsHandshakeState{}}
				for part := range slices.Chunk(helloRecords(c.extensions, recordSize), readSize) {
					s.applyClientLimit(part)
				}
				if s.record != c.want {
					t.Errorf("%s, records of %d, reads of %d: limit %d, want %d", name, recordSize, readSize, s.record, c.want)
				}
			}
		}
	}
}

// The ClientHello of crypto/tls is read to its end, and sets no limit.
func TestOrdinaryClientHelloSetsNoLimit(t *testing.T) {
	client, server := net.Pipe()
	defer server.Close()
	go tls.Client(client, &tls.Config{InsecureSkipVerify: true}).Handshake()
	var r clientHelloReader
	for b := make([]byte, 1); !r.done; {
		if _, err := io.ReadFull(server, b); err != nil {
			t.Fatal(err)
		}
		if limit := r.consume(b); limit != 0 {
			t.Fatalf("limit %d", limit)
		}
	}
}
