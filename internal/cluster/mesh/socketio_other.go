//go:build !linux || race

package mesh

import (
	"io"
	"net"
)

// newSocketIO returns c unchanged. This version is used on systems other than Linux and in race
// builds. The race detector needs ordinary system calls to see that a write happens before the read
// of the same bytes.
func newSocketIO(c net.Conn) io.ReadWriter { return c }
