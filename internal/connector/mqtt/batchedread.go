package mqtt

import (
	"bufio"
	"net"
	"sync/atomic"
	"time"
)

// batchedReadConn is a connection that delays reads until many bytes have arrived. A broker may
// send each acknowledgement in its own TCP segment, and waking up for each one costs more than
// processing it. The batching must happen below the TLS and WebSocket layers, because they consume
// the received data one record at a time.
type batchedReadConn struct {
	net.Conn
	r *bufio.Reader // reads from Conn

	// Read waits up to maxWait for minBytes to arrive, then returns the available data. A minBytes
	// of 0 disables the wait. Only the reading goroutine accesses these fields.
	minBytes int
	maxWait  time.Duration

	deadline atomic.Pointer[time.Time] // last value passed to SetReadDeadline
}

// Read implements net.Conn.
func (c *batchedReadConn) Read(b []byte) (int, error) {
	if c.r.Buffered() == 0 {
		c.waitForBatch()
	}
	return c.r.Read(b)
}

// SetReadDeadline implements net.Conn.
func (c *batchedReadConn) SetReadDeadline(t time.Time) error {
	c.deadline.Store(&t)
	return c.Conn.SetReadDeadline(t)
}
