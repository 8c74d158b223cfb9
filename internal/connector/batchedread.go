package connector

import (
	"bufio"
	"context"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// batchedReadConn is a connection that delays reads until many bytes have arrived. A broker may
// send each acknowledgement in its own TCP segment, and waking up for each one costs more than
// processing it. The connection sits below TLS and WebSocket, which consume the received data one
// record at a time.
type batchedReadConn struct {
	net.Conn
	r *bufio.Reader // reads from Conn

	// Read waits up to maxWait for minBytes to arrive, then returns the available data. A minBytes
	// of 0 disables the wait. Only the reading goroutine accesses these fields.
	minBytes int
	maxWait  time.Duration
	deadline time.Time // last value passed to SetReadDeadline
}

// useBatchedReads sets o.Dial to wrap the connection in a batchedReadConn. After dialing, the
// returned function returns that connection.
func useBatchedReads(o *client.Options) (made func() *batchedReadConn) {
	var p *batchedReadConn
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := client.DialSystem(ctx, network, address)
		if err != nil {
			return nil, err
		}
		p = &batchedReadConn{Conn: conn, r: bufio.NewReaderSize(conn, 16<<10), maxWait: ackBatchDelay}
		return p, nil
	}
	return func() *batchedReadConn { return p }
}

// Read implements net.Conn.
func (c *batchedReadConn) Read(b []byte) (int, error) {
	if c.minBytes > 0 && c.r.Buffered() == 0 {
		c.waitForBatch()
		_ = c.Conn.SetReadDeadline(c.deadline) // on failure, the Read below returns the error
	}
	return c.r.Read(b)
}

// SetReadDeadline implements net.Conn.
func (c *batchedReadConn) SetReadDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetReadDeadline(t)
}
