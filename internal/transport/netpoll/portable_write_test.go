package netpoll

import (
	"net"
	"slices"
	"testing"
)

type writeRecorder struct {
	net.Conn
	writes []string
}

func (r *writeRecorder) Write(b []byte) (int, error) {
	r.writes = append(r.writes, string(b))
	return len(b), nil
}

func TestSmallPiecesShareOneWrite(t *testing.T) {
	var r writeRecorder
	n, err := writePieces(&r, net.Buffers{[]byte("a"), []byte("bc"), make([]byte, largestBuffer)})
	if n != 3 || err != nil || !slices.Equal(r.writes, []string{"abc"}) {
		t.Errorf("wrote %d bytes in %d calls, error %v; want 3 bytes in one call", n, len(r.writes), err)
	}
}
