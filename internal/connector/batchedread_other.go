//go:build !linux

package connector

import "time"

// waitForBatch sleeps for a time proportional to minBytes, so that acknowledgements can accumulate.
func (p *batchedReadConn) waitForBatch() {
	time.Sleep(time.Duration(p.minBytes) * 2 * time.Microsecond)
}
