package sim

import (
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a connection.
type conn struct {
	process       *Process
	local, remote netip.AddrPort
	in, out       *connDirection
}

// connect joins two processes.
func (n *Net) connect(a, b *Process, from, to netip.AddrPort) (*conn, *conn) {
	there, back := newConnDirection(n, networkPath{a.host, b.host}), newConnDirection(n, networkPath{b.host, a.host})
	there.back, back.back = back, there
	mine, theirs := &conn{a, from, to, back, there}, &conn{b, to, from, there, back}
	a.keep(mine)
	b.keep(theirs)
	return mine, theirs
}

func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }

// Close ends both directions. What was written before still arrives.
func (c *conn) Close() error {
	c.process.forget(c)
	c.in.leave()
	c.out.stop(io.EOF, true)
	return nil
}

// CloseWrite says that nothing more comes from here.
func (c *conn) CloseWrite() error {
	c.out.stop(io.EOF, false)
	return nil
}

// breaks ends the connection as the end of its process does: here at once, there when they hear of
// it.
func (c *conn) breaks() {
	c.process.forget(c)
	c.in.leave()
	c.out.stop(syscall.ECONNRESET, true)
}

// Progress implements cluster.TCPProgressReporter: what has arrived counts when the answer of the
// other system gets through.
func (c *conn) Progress() (arrived uint64, more bool) {
	_, heard := c.process.net.pass(c.in.way, 0)
	w := c.out
	w.mu.Lock()
	defer w.mu.Unlock()
	if heard {
		w.known = w.delivered
	}
	return w.known, (len(w.travelling) > 0 || w.known < w.delivered) && w.size < room
}

// GiveUpAfter implements cluster.TCPProgressReporter.
func (c *conn) GiveUpAfter(d time.Duration) {
	c.out.mu.Lock()
	c.out.patience = d
	c.out.mu.Unlock()
	c.expect()
}

// expect ends the connection when the other side is not heard of for too long, or answers that it
// has given up: its system asks now and then, as TCP does.
func (c *conn) expect() {
	c.out.mu.Lock()
	d, closed := c.out.patience, c.out.closed
	c.out.mu.Unlock()
	if d == 0 || closed {
		return
	}
	for _, w := range []*connDirection{c.in, c.out} {
		if since := c.process.net.silent(w.way); !since.IsZero() && time.Since(since) >= d || w.late(d) || c.in.reset() {
			c.process.forget(c)
			c.in.leave()
			c.out.drop()
			return
		}
	}
	time.AfterFunc(time.Second, c.expect)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.until(&c.in.readBy, t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.until(&c.out.writeBy, t)
	return nil
}

// room is how many bytes a wire holds before who writes has to wait: those of both ends' systems.
const room = 512 << 10

// packetInFlight is what travels together.
type packetInFlight struct {
	data []byte
	at   time.Time // it arrives; zero: it does not get through
	end  error     // what comes after it; nil: more
	gone bool      // with end: nobody reads there any more either
}

// connDirection is one direction of a connection: what was written travels piece by piece, in
// order.
type connDirection struct {
	net    *Net
	way    networkPath
	number int
	back   *connDirection // the other direction

	mu              sync.Mutex
	changed         sync.Cond
	travelling      []packetInFlight
	size            int       // bytes in travelling and arrived
	stuck           time.Time // since then the first piece does not get through; zero: all do
	arrived         []byte
	ended           error // after arrived
	left            bool  // who reads has gone
	closed          bool  // who writes has
	dropped         bool  // without a word
	refused         bool  // who writes has heard that nobody reads
	readBy, writeBy time.Time
	delivered       uint64        // bytes that arrived
	known           uint64        // of them, to who writes
	patience        time.Duration // 0: for ever
}

func newConnDirection(n *Net, w networkPath) *connDirection {
	x := &connDirection{net: n, way: w}
	x.changed.L = &x.mu
	n.mu.Lock()
	n.made++
	x.number = n.made
	n.wires[x] = struct{}{}
	n.mu.Unlock()
	return x
}

func (w *connDirection) write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for sent := 0; ; {
		switch {
		case w.closed:
			return sent, net.ErrClosed
		case w.refused:
			return sent, syscall.EPIPE
		case sent == len(b):
			return sent, nil
		case w.size < room:
			n := min(room-w.size, len(b)-sent)
			w.send(packetInFlight{data: append([]byte(nil), b[sent:sent+n]...)})
			sent += n
		case w.wait(w.writeBy):
			return sent, os.ErrDeadlineExceeded
		}
	}
}

func (w *connDirection) read(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		switch {
		case w.left:
			return 0, net.ErrClosed
		case len(w.arrived) > 0:
			n := copy(b, w.arrived)
			w.arrived = w.arrived[n:]
			w.size -= n
			w.changed.Broadcast()
			return n, nil
		case w.ended != nil:
			return 0, w.ended
		case w.wait(w.readBy):
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// wait returns when something has changed, or true when a time has come. The caller holds mu.
func (w *connDirection) wait(by time.Time) (late bool) {
	if by.IsZero() {
		w.changed.Wait()
		return false
	}
	d := time.Until(by)
	if d <= 0 {
		return true
	}
	wake := time.AfterFunc(d, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.changed.Broadcast()
	})
	w.changed.Wait()
	wake.Stop()
	return false
}

func (w *connDirection) until(by *time.Time, t time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	*by = t
	w.changed.Broadcast()
}

// send has a piece travel. The caller holds mu.
func (w *connDirection) send(p packetInFlight) {
	w.size += len(p.data)
	w.travelling = append(w.travelling, p)
	if w.stuck.IsZero() {
		w.carry(len(w.travelling) - 1)
	}
}

// carry sends pieces from the i-th on, up to one that does not get through. The caller holds mu.
func (w *connDirection) carry(i int) {
	for ; i < len(w.travelling); i++ {
		p := &w.travelling[i]
		d, ok := w.net.pass(w.way, len(p.data))
		if !ok {
			w.stuck = time.Now()
			return
		}
		p.at = time.Now().Add(d)
		if i > 0 && p.at.Before(w.travelling[i-1].at) {
			p.at = w.travelling[i-1].at
		}
		if i == 0 {
			time.AfterFunc(time.Until(p.at), w.arrive)
		}
	}
}

// retry sends again what did not get through, when the way has changed: the sender tries at times
// that lie further and further apart.
func (w *connDirection) retry() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stuck.IsZero() {
		return
	}
	next, passed := resend, time.Since(w.stuck)
	for next <= passed {
		next *= 2
	}
	stuck := w.stuck
	time.AfterFunc(next-passed, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.stuck.Equal(stuck) {
			return
		}
		w.stuck = time.Time{}
		w.carry(slices.IndexFunc(w.travelling, func(p packetInFlight) bool { return p.at.IsZero() }))
		if !w.stuck.IsZero() {
			w.stuck = stuck // it goes on to be the same wait
		}
	})
}

// arrive takes what has arrived by now.
func (w *connDirection) arrive() {
	var gone bool
	w.mu.Lock()
	now := time.Now()
	for len(w.travelling) > 0 && !w.travelling[0].at.IsZero() && !w.travelling[0].at.After(now) {
		p := w.travelling[0]
		w.travelling = w.travelling[1:]
		w.delivered += uint64(len(p.data))
		if w.left {
			w.size -= len(p.data)
		} else {
			w.arrived = append(w.arrived, p.data...)
		}
		if p.end != nil {
			w.ended, gone = p.end, p.gone
			w.net.forget(w)
		}
	}
	if len(w.travelling) > 0 && !w.travelling[0].at.IsZero() {
		time.AfterFunc(time.Until(w.travelling[0].at), w.arrive)
	}
	w.changed.Broadcast()
	w.mu.Unlock()
	if gone {
		w.back.refuse()
	}
}

// late tells whether something has not got through for so long.
func (w *connDirection) late(d time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.stuck.IsZero() && time.Since(w.stuck) >= d
}

// reset tells whether who wrote has dropped the wire, and a question whether it is there gets that
// answer.
func (w *connDirection) reset() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.dropped && w.net.silent(w.way).IsZero() && w.net.silent(w.back.way).IsZero()
}

// drop ends a wire for who writes, without a word to the other side.
func (w *connDirection) drop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed, w.dropped, w.travelling = true, true, nil
	w.changed.Broadcast()
	w.net.forget(w)
}

// refuse says to who writes that nobody reads any more.
func (w *connDirection) refuse() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refused = true
	w.changed.Broadcast()
}

// leave says that nobody reads any more.
func (w *connDirection) leave() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.left = true
	w.size -= len(w.arrived)
	w.arrived = nil
	w.changed.Broadcast()
}

// stop says that nothing more is written. gone: nor read, in the other direction.
func (w *connDirection) stop(why error, gone bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed && !gone {
		return
	}
	w.closed = true
	w.send(packetInFlight{end: why, gone: gone})
	w.changed.Broadcast()
}
