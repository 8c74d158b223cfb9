package sim

import (
	"io"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a simulated TCP connection.
type conn struct {
	process       *Process
	local, remote netip.AddrPort
	in, out       *connDirection
}

// connect creates a connection between two processes and returns both ends.
func (n *Net) connect(a, b *Process, from, to netip.AddrPort) (*conn, *conn) {
	there, back := newConnDirection(n, networkPath{a.host, b.host}), newConnDirection(n, networkPath{b.host, a.host})
	there.back, back.back = back, there
	mine, theirs := &conn{a, from, to, back, there}, &conn{b, to, from, there, back}
	a.addConn(mine)
	b.addConn(theirs)
	return mine, theirs
}

func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }

// Close closes both directions. Data that was already written is still delivered.
func (c *conn) Close() error {
	c.process.removeConn(c)
	c.in.closeRead()
	c.out.closeWrite(io.EOF, true)
	return nil
}

// CloseWrite closes the sending direction. The peer reads io.EOF after the remaining data.
func (c *conn) CloseWrite() error {
	c.out.closeWrite(io.EOF, false)
	return nil
}

// abort closes the connection as if its process had died. The local end fails immediately, and the
// peer reads ECONNRESET when the reset reaches it.
func (c *conn) abort() {
	c.process.removeConn(c)
	c.in.closeRead()
	c.out.closeWrite(syscall.ECONNRESET, true)
}

// Progress implements mesh.TCPProgressReporter. Bytes that reached the peer count as arrived only
// once the return path is open too, because a real sender learns of their arrival from the peer's
// TCP acknowledgement.
func (c *conn) Progress() (arrived uint64, more bool) {
	_, heard := c.process.net.transitTime(c.in.path, 0)
	w := c.out
	w.mu.Lock()
	defer w.mu.Unlock()
	if heard {
		w.acked = w.delivered
	}
	return w.acked, (len(w.inFlight) > 0 || w.acked < w.delivered) && w.size < w.limit
}

// GiveUpAfter implements mesh.TCPProgressReporter.
func (c *conn) GiveUpAfter(d time.Duration) {
	c.out.mu.Lock()
	c.out.timeout = d
	c.out.mu.Unlock()
	c.checkKeepAlive()
}

// checkKeepAlive simulates TCP keepalive. It closes the connection if the peer has dropped it, or
// has been unreachable for the timeout set by GiveUpAfter. Otherwise it runs again in one second.
func (c *conn) checkKeepAlive() {
	c.out.mu.Lock()
	d, closed := c.out.timeout, c.out.closed
	c.out.mu.Unlock()
	if d == 0 || closed {
		return
	}
	for _, w := range []*connDirection{c.in, c.out} {
		if since := c.process.net.cutSince(w.path); !since.IsZero() && time.Since(since) >= d || w.isBlockedFor(d) || c.in.isReset() {
			c.process.removeConn(c)
			c.in.closeRead()
			c.out.drop()
			return
		}
	}
	time.AfterFunc(time.Second, c.checkKeepAlive)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readBy, t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.setDeadline(&c.out.writeBy, t)
	return nil
}

// bufferSize is the number of bytes that one direction holds before Write blocks. It represents the
// socket buffers of both ends.
const bufferSize = 512 << 10

// packetInFlight is a chunk of data, or an end-of-stream marker, in transit.
type packetInFlight struct {
	data []byte
	at   time.Time // arrival time; zero while the path blocks the packet
	end  error     // error that the reader sees after this packet; nil if the stream continues
	gone bool      // only set with end; the sender has also stopped reading
}

// connDirection is one direction of a connection. It delivers written data in order, packet by
// packet.
type connDirection struct {
	net    *Net
	path   networkPath
	number int
	back   *connDirection // the opposite direction

	mu              sync.Mutex
	changed         sync.Cond
	inFlight        []packetInFlight
	size            int       // total bytes in inFlight and arrived
	limit           int       // the size at which write blocks
	stuck           time.Time // when the path began to block a packet; zero if none is blocked
	arrived         []byte
	ended           error // returned by read once arrived is empty
	readerClosed    bool  // the reader has closed its end
	closed          bool  // the writer has closed its end
	dropped         bool  // the writer closed without notifying the reader
	refused         bool  // the writer has been notified that the reader closed
	readBy, writeBy time.Time
	delivered       uint64        // bytes that reached the reader's end
	acked           uint64        // delivered bytes that were acknowledged to the writer
	timeout         time.Duration // keepalive timeout; 0 means none
}

func newConnDirection(n *Net, w networkPath) *connDirection {
	x := &connDirection{net: n, path: w, limit: bufferSize}
	x.changed.L = &x.mu
	n.mu.Lock()
	n.wireCount++
	x.number = n.wireCount
	n.wires[x] = struct{}{}
	n.mu.Unlock()
	return x
}

// removeLimit lets write buffer any amount of data.
func (c *connDirection) removeLimit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = math.MaxInt
}

func (c *connDirection) write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for sent := 0; ; {
		switch {
		case c.closed:
			return sent, net.ErrClosed
		case c.refused:
			return sent, syscall.EPIPE
		case sent == len(b):
			return sent, nil
		case c.size < c.limit:
			n := min(c.limit-c.size, len(b)-sent)
			c.send(packetInFlight{data: append([]byte(nil), b[sent:sent+n]...)})
			sent += n
		case c.wait(c.writeBy):
			return sent, os.ErrDeadlineExceeded
		}
	}
}

func (c *connDirection) read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.readerClosed:
			return 0, net.ErrClosed
		case len(c.arrived) > 0:
			n := copy(b, c.arrived)
			c.arrived = c.arrived[n:]
			c.size -= n
			c.changed.Broadcast()
			return n, nil
		case c.ended != nil:
			return 0, c.ended
		case c.wait(c.readBy):
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// wait blocks until the state changes or the deadline is reached. It returns true without blocking
// if the deadline has already passed. The caller holds mu.
func (c *connDirection) wait(by time.Time) (late bool) {
	if by.IsZero() {
		c.changed.Wait()
		return false
	}
	d := time.Until(by)
	if d <= 0 {
		return true
	}
	wake := time.AfterFunc(d, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.changed.Broadcast()
	})
	c.changed.Wait()
	wake.Stop()
	return false
}

func (c *connDirection) setDeadline(by *time.Time, t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*by = t
	c.changed.Broadcast()
}

// send queues a packet for delivery. The caller holds mu.
func (c *connDirection) send(p packetInFlight) {
	c.size += len(p.data)
	c.inFlight = append(c.inFlight, p)
	if c.stuck.IsZero() {
		c.transmit(len(c.inFlight) - 1)
	}
}

// transmit schedules the arrival of the packets from index i onward, and stops at the first one
// that the path blocks. The caller holds mu.
func (c *connDirection) transmit(i int) {
	for ; i < len(c.inFlight); i++ {
		p := &c.inFlight[i]
		d, ok := c.net.transitTime(c.path, len(p.data))
		if !ok {
			c.stuck = time.Now()
			return
		}
		p.at = time.Now().Add(d)
		if i > 0 && p.at.Before(c.inFlight[i-1].at) {
			p.at = c.inFlight[i-1].at
		}
		if i == 0 {
			time.AfterFunc(time.Until(p.at), c.deliverDue)
		}
	}
}

// retry schedules the retransmission of blocked packets after the path has changed. The delay
// follows an exponential backoff that starts when the first packet was blocked.
func (c *connDirection) retry() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stuck.IsZero() {
		return
	}
	next, passed := retransmitDelay, time.Since(c.stuck)
	for next <= passed {
		next *= 2
	}
	stuck := c.stuck
	time.AfterFunc(next-passed, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.stuck.Equal(stuck) {
			return
		}
		c.stuck = time.Time{}
		c.transmit(slices.IndexFunc(c.inFlight, func(p packetInFlight) bool { return p.at.IsZero() }))
		if !c.stuck.IsZero() {
			c.stuck = stuck // still blocked, so the backoff continues
		}
	})
}

// deliverDue delivers the packets whose arrival time has passed.
func (c *connDirection) deliverDue() {
	var gone bool
	c.mu.Lock()
	now := time.Now()
	for len(c.inFlight) > 0 && !c.inFlight[0].at.IsZero() && !c.inFlight[0].at.After(now) {
		p := c.inFlight[0]
		c.inFlight = c.inFlight[1:]
		c.delivered += uint64(len(p.data))
		if c.readerClosed {
			c.size -= len(p.data)
		} else {
			c.arrived = append(c.arrived, p.data...)
		}
		if p.end != nil {
			c.ended, gone = p.end, p.gone
			c.net.removeWire(c)
		}
	}
	if len(c.inFlight) > 0 && !c.inFlight[0].at.IsZero() {
		time.AfterFunc(time.Until(c.inFlight[0].at), c.deliverDue)
	}
	c.changed.Broadcast()
	c.mu.Unlock()
	if gone {
		c.back.refuse()
	}
}

// isBlockedFor reports whether a packet has been blocked for at least d.
func (c *connDirection) isBlockedFor(d time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.stuck.IsZero() && time.Since(c.stuck) >= d
}

// isReset reports whether a keepalive probe would be answered with a reset: the writer has dropped
// the connection, and the path is open in both directions.
func (c *connDirection) isReset() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dropped && c.net.cutSince(c.path).IsZero() && c.net.cutSince(c.back.path).IsZero()
}

// drop closes the writer's end and discards the packets in flight, without notifying the reader.
func (c *connDirection) drop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.dropped = true
	c.inFlight, c.stuck = nil, time.Time{}
	c.changed.Broadcast()
	c.net.removeWire(c)
}

// refuse makes further writes fail with EPIPE, because the reader has closed.
func (c *connDirection) refuse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refused = true
	c.changed.Broadcast()
}

// closeRead closes the reader's end and discards unread data.
func (c *connDirection) closeRead() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readerClosed = true
	c.size -= len(c.arrived)
	c.arrived = nil
	c.changed.Broadcast()
}

// closeWrite closes the writer's end. After the remaining data, the reader receives the given
// error. The flag named gone is true if the writing side has also stopped reading from the
// connection.
func (c *connDirection) closeWrite(why error, gone bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed && !gone {
		return
	}
	c.closed = true
	c.send(packetInFlight{end: why, gone: gone})
	c.changed.Broadcast()
}
