//go:build !linux

package connector

import (
	"net"
	"time"
)

// countUnsent returns 0, because this system does not report the unacknowledged bytes of a socket.
func countUnsent(net.Conn) int64 { return 0 }

// waitForBatch sleeps for a time proportional to minBytes, so that acknowledgements can accumulate.
func (c *batchedReadConn) waitForBatch() {
	time.Sleep(time.Duration(c.minBytes) * 2 * time.Microsecond)
}
