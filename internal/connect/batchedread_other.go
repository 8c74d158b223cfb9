//go:build !linux

package connect

import "time"

// gather waits a little while much is on its way: some time for each answer.
func (p *batchedReadConn) gather() { time.Sleep(time.Duration(p.enough) * 2 * time.Microsecond) }
