// Package progress provides timeouts that limit the time without progress, not the duration of a
// transfer. See "Timeouts" in docs/design/connectors.md.
package progress

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// WriteSize is the number of buffered bytes that should trigger a write. A larger transfer may time
// out only because the link is slow.
const WriteSize = 64 << 10

// minProgress is the number of bytes that must be transferred between two checks to count as
// progress. It exceeds the size of a few pings over TLS.
const minProgress = 256

// SlidingConn is a TCP connection whose deadlines limit the time without progress, not the
// duration of a transfer. A deadline restarts with its original duration whenever data arrives or
// the peer acknowledges more of the written data. A deadline in the past still interrupts I/O at
// once.
type SlidingConn struct {
	net.Conn
	Socket         net.Conn // the TCP connection at the bottom of Conn
	read, written  atomic.Int64
	reads, writes  slidingDeadline
	removeFromList func() // set by Meter.Dial
}

// slidingDeadline is the deadline for one direction of a SlidingConn.
type slidingDeadline struct {
	mu        sync.Mutex
	period    time.Duration // distance of the deadline when it was set; 0 if it does not move
	moved     time.Time     // when the deadline was last set or moved
	delivered int64         // value of SlidingConn.delivered at that time
}

// delivered returns the number of written bytes that the peer's TCP stack has acknowledged. If the
// system does not report that, it returns the number of written bytes. The result is too low while
// a Write is in progress, so only the difference between two results is meaningful.
func (c *SlidingConn) delivered() int64 { return c.written.Load() - countUnsent(c.Socket) }

// Traffic returns the number of bytes delivered and received on the connection. It is a
// TrafficFunc.
func (c *SlidingConn) Traffic() (delivered, received int64) { return c.delivered(), c.read.Load() }

// hasAdvanced reports whether a byte count has changed enough to count as progress.
func hasAdvanced(before, now int64) bool { return max(now-before, before-now) >= minProgress }

func (d *slidingDeadline) set(c *SlidingConn, at time.Time, apply func(time.Time) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.moved, d.period = time.Now(), 0
	if at.After(d.moved) {
		d.period, d.delivered = at.Sub(d.moved), c.delivered()
	}
	return apply(at)
}

// extend moves the deadline if there was progress, and reports whether it did. transferred is true
// if the caller has just read or written data.
func (d *slidingDeadline) extend(c *SlidingConn, transferred bool, apply func(time.Time) error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.period == 0 || now.Sub(d.moved) < d.period/8 { // not worth a system call yet
		return false
	}
	delivered := c.delivered()
	if !transferred && !hasAdvanced(d.delivered, delivered) {
		return false
	}
	d.moved, d.delivered = now, delivered
	return apply(now.Add(d.period)) == nil
}

// SetDeadline implements net.Conn.
func (c *SlidingConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (c *SlidingConn) SetReadDeadline(t time.Time) error {
	return c.reads.set(c, t, c.Conn.SetReadDeadline)
}

// SetWriteDeadline implements net.Conn.
func (c *SlidingConn) SetWriteDeadline(t time.Time) error {
	return c.writes.set(c, t, c.Conn.SetWriteDeadline)
}

// Read implements net.Conn. It does not time out while the peer is still receiving data that was
// written earlier.
func (c *SlidingConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		c.read.Add(int64(n))
		timedOut := errors.Is(err, os.ErrDeadlineExceeded)
		if n == 0 && !timedOut {
			return 0, err
		}
		if extended := c.reads.extend(c, n > 0, c.Conn.SetReadDeadline); n > 0 || !extended {
			return n, err
		}
	}
}

// Write implements net.Conn. It splits b into smaller writes, so that the count of written bytes
// advances during a large transfer.
func (c *SlidingConn) Write(b []byte) (total int, err error) {
	for total < len(b) {
		n, err := c.Conn.Write(b[total:min(len(b), total+2*WriteSize)])
		c.written.Add(int64(n))
		total += n
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return total, err
		}
		if extended := c.writes.extend(c, err == nil, c.Conn.SetWriteDeadline); err != nil && !extended {
			return total, err
		}
	}
	return total, nil
}

// Close implements net.Conn.
func (c *SlidingConn) Close() error {
	if c.removeFromList != nil {
		c.removeFromList()
	}
	return c.Conn.Close()
}

// Meter opens connections and counts the bytes that they transfer. The zero value is ready
// to use. It is safe for concurrent use.
type Meter struct {
	conns sync.Map // the keys are the open *SlidingConn
}

// Dial opens a SlidingConn.
func (m *Meter) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	socket, err := client.DialSystem(ctx, network, address)
	if err != nil {
		return nil, err
	}
	c := &SlidingConn{Conn: socket, Socket: socket}
	c.removeFromList = func() { m.conns.Delete(c) }
	m.conns.Store(c, nil)
	return c, nil
}

// Traffic returns the total number of bytes delivered and received on the open connections. It is a
// TrafficFunc.
func (m *Meter) Traffic() (delivered, received int64) {
	for key := range m.conns.Range {
		d, r := key.(*SlidingConn).Traffic()
		delivered, received = delivered+d, received+r
	}
	return delivered, received
}

// CloseAll closes the open connections.
func (m *Meter) CloseAll() {
	for key := range m.conns.Range {
		_ = key.(*SlidingConn).Close()
	}
}

// maxInboundDelay is the longest time for which incoming data can postpone a timeout. Incoming data
// counts as progress because the awaited response may be queued behind it.
const maxInboundDelay = 10 * time.Minute

// StallDetector decides whether a wait for a response has timed out. Time during which the request
// is still being transferred does not count.
type StallDetector struct {
	Traffic             TrafficFunc
	began, progressed   time.Time
	delivered, received int64
	uploaded            int64 // bytes counted as progress since began
}

// TrafficFunc returns the total number of bytes that were delivered and received.
type TrafficFunc func() (delivered, received int64)

// OutboundOnly returns a TrafficFunc that ignores received data.
func OutboundOnly(traffic TrafficFunc) TrafficFunc {
	return func() (int64, int64) {
		delivered, _ := traffic()
		return delivered, 0
	}
}

// StalledFor returns how long a wait for a response has made no progress. The arguments are the
// start of the wait and the size of the request in bytes. StalledFor must be called several times
// per timeout.
func (s *StallDetector) StalledFor(began time.Time, size int) time.Duration {
	if began != s.began {
		s.began, s.progressed, s.uploaded = began, began, 0
	}
	now := time.Now()
	delivered, received := s.Traffic()
	// Uploaded bytes count as progress only up to a limit based on the request size. Otherwise
	// other traffic or endless retransmissions could hide a stall. The factor 8 allows for payloads
	// that grow when they are escaped.
	if hasAdvanced(s.delivered, delivered) && s.uploaded < 8*int64(size)+WriteSize {
		s.progressed, s.uploaded = now, s.uploaded+max(minProgress, delivered-s.delivered)
	}
	if hasAdvanced(s.received, received) && now.Sub(s.began) < maxInboundDelay {
		s.progressed = now
	}
	s.delivered, s.received = delivered, received
	return now.Sub(s.progressed)
}
