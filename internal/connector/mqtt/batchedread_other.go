//go:build !linux

package mqtt

import "time"

// waitForBatch sleeps for a time proportional to minBytes, so that acknowledgements can accumulate.
func (c *batchedReadConn) waitForBatch() {
	time.Sleep(time.Duration(c.minBytes) * 2 * time.Microsecond)
}
