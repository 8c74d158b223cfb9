package netpoll

import (
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Conn is one connection. All methods but SetAlarm are safe from any goroutine, before and after it
// is closed.
//
// An idle plain connection is this struct (96 bytes) and 8 bytes in the descriptor table: state
// that only some connections have, or that a connection has only while bytes are on the way, hangs
// on pointers.
type Conn struct {
	loop *Loop
	ext  *rareConnFields // TLS, WebSocket, portable back end; nil for a plain connection

	// Owned by the loop.
	handler Handler                     // nil before the connection is ready and after Closed
	in      atomic.Pointer[unreadInput] // what the handler did not use yet; nil if there is none
	next    *Conn                       // in the slot of the timing wheel
	prev    *Conn
	due     uint32 // tick of the alarm; 0: none
	slot    uint32 // tick whose slot the connection is in; 0: in none

	// Written under mu, readable without.
	flags atomic.Uint32
	waits atomic.Int32 // bytes that the kernel would not take

	mu  sync.Mutex
	out *outputBuffer // guarded by mu; nil if nothing is pending
	fd  int32         // guarded by mu; -1: closed, or not driven by epoll
	gen uint32        // constant
}

// Bits of Conn.flags. The upper half holds the number of the listener.
const (
	// Close was called: nothing is sent any more, and input is discarded
	flagClosing  uint32 = 1 << iota
	flagAborting        // to be closed at once
	flagClosed          // gone
	flagBusy            // someone writes outside mu
	flagFull            // the kernel would take no more: EPOLLOUT is armed
	flagShut            // our side is shut down, the peer's is awaited
	flagPaused          // the handler takes no input
	// none is read: what was left at a pause is to be presented first
	flagHeld
	flagDeaf      // the kernel does not report input
	flagAttend    // on the attend list of the loop
	flagPeerDone  // close without waiting for the peer
	flagPortable  // driven by goroutines
	flagBroken    // a write failed
	flagHears     // the handler looks ahead: see Hear
	flagSilent    // see Heard
	flagCorked    // see Cork
	listenerShift = 16

	flagsOver = flagClosing | flagAborting | flagClosed // nothing is read any more
	flagsMute = flagsOver | flagBroken                  // nothing is sent any more
	// nothing is written just now
	flagsPostponed = flagBusy | flagFull | flagCorked | flagPortable | flagBroken | flagClosed
)

// unreadInput is what was read and not used. It is its own allocation since few connections have
// any at a given time. It belongs to the loop; others read its size.
type unreadInput struct {
	buf  []byte // from package buffer
	used int    // bytes of buf that the handler has used since
	size atomic.Int64
}

// hold makes buf, of which nothing is used, the buffer.
func (in *unreadInput) hold(buf []byte) {
	in.buf, in.used = buf, 0
	in.size.Store(int64(cap(buf)))
}

func (in *unreadInput) rest() []byte { return in.buf[in.used:] }

// Loop returns the loop that owns the connection.
func (c *Conn) Loop() *Loop { return c.loop }

// Send queues the bytes of s. They are written in the order of the calls of Send, when the turn
// ends or earlier; after Close they are dropped. Send never blocks: what the kernel does not take
// waits in memory, see Backlog.
func (c *Conn) Send(t *Turn, s ArenaSlice) {
	if s.from == s.to {
		return
	}
	c.queue(t, s)
	if len(t.dirty) >= dirtyLimit {
		t.Flush()
	}
}

// queue is Send, also while the turn is flushed.
func (c *Conn) queue(t *Turn, s ArenaSlice) {
	c.mu.Lock()
	if c.flags.Load()&flagsMute != 0 {
		c.mu.Unlock()
		return
	}
	o := c.out
	if o == nil {
		o = t.takeOutput()
		c.out = o
	}
	mine := false
	if n := len(o.segs); n > 0 {
		last := &o.segs[n-1]
		if mine = last.chunk.turn == t; mine && last.chunk == s.chunk && last.to == s.from {
			last.to = s.to
			c.mu.Unlock()
			return
		}
	}
	o.segs = append(o.segs, s)
	c.mu.Unlock()
	if !mine { // else it is on the list already
		t.dirty = append(t.dirty, c)
	}
}

// Cork keeps what is not written yet in memory, as a backlog, until Uncork. A connection that is
// closed before that ends without a word.
func (c *Conn) Cork() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flags.Or(flagCorked)
}

// Uncork has the loop write what Cork has kept.
func (c *Conn) Uncork() { c.loop.Do(c.uncork) }

// Backlog returns how many bytes wait because the kernel would not take them. Handler.Drained is
// called when it falls to zero.
func (c *Conn) Backlog() int { return int(c.waits.Load()) }

// Unused returns how many bytes of memory hold what the peer has sent and the handler did not use
// yet, such as a part of a large packet.
func (c *Conn) Unused() int {
	if in := c.in.Load(); in != nil {
		return int(in.size.Load())
	}
	return 0
}

// Close ends the connection after what was sent is written: its side is shut down, and the
// descriptor is closed when the peer has closed its own side or after Options.Linger. (Closing at
// once would make the kernel answer bytes that are on their way with a reset, which destroys what
// the peer has not read yet.) Handler.Closed follows as soon as the loop gets to it; Data, Drained
// and Alarm are not called any more.
func (c *Conn) Close(*Turn) { c.end(flagClosing) }

// Abort ends the connection at once; what was sent and not written is dropped.
func (c *Conn) Abort() { c.end(flagAborting) }

func (c *Conn) end(how uint32) {
	c.mu.Lock()
	attend := false
	if c.flags.Load()&(how|flagAborting|flagClosed) == 0 {
		attend = c.set(how | flagAttend)
	}
	c.mu.Unlock()
	if attend {
		c.loop.attend(c)
	}
}

// set sets bits and reports whether flagAttend was clear before. The caller holds mu.
func (c *Conn) set(bits uint32) bool { return c.flags.Or(bits)&flagAttend == 0 }

// SetAlarm has Handler.Alarm called once after d (resolution 100 ms, never early, at most 13
// years); it replaces the one before, and 0 stops it. It costs a few nanoseconds, so it may be
// called for each packet. To be called by the loop of the connection only.
func (c *Conn) SetAlarm(d time.Duration) {
	due := c.loop.wheel.after(d)
	if c.pinged() {
		due = c.ext.ws.setAlarm(due)
	}
	c.loop.wheel.move(c, due)
}

// Pause stops reading. What the peer sends waits in its and our kernel, which is told to say no
// more of it only when it does: most pauses are over before.
func (c *Conn) Pause() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.flags.Load()&flagClosed == 0 {
		c.flags.Or(flagPaused | flagHeld)
		c.flags.And(^flagHears)
	}
}

// Hear is a pause in which reading goes on: Data is given what comes behind what it has not used,
// to look ahead, and uses nothing until Resume. What is kept meanwhile is for the handler to bound,
// by Pause. That the peer has closed its side is heard after the pause, as behind all that it sent.
func (c *Conn) Hear() {
	c.mu.Lock()
	attend := false
	if flags := c.flags.Load(); flags&flagClosed == 0 {
		c.flags.Or(flagHears)
		if flags&flagPaused != 0 {
			c.flags.And(^flagPaused)
			attend = c.set(flagAttend)
		}
	}
	c.mu.Unlock()
	if attend {
		c.loop.attend(c)
	}
}

// adjourn puts off the end of a connection whose handler has not used all that came: until Resume.
func (c *Conn) adjourn() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch flags := c.flags.Load(); {
	case flags&flagClosed != 0:
		return false
	case flags&flagHears == 0:
		return flags&(flagHeld|flagPaused) == flagHeld // the loop is about to resume
	}
	c.flags.Or(flagPaused | flagHeld)
	return true
}

// Resume undoes Pause and Hear. Bytes that Data left unused are presented again, and nothing is
// read before: however often a handler pauses, it leaves no more than one read brings.
func (c *Conn) Resume() {
	c.mu.Lock()
	attend := false
	if flags := c.flags.Load(); flags&flagClosed == 0 && flags&(flagPaused|flagHears) != 0 {
		c.flags.Or(flagHeld)
		c.flags.And(^(flagPaused | flagHears))
		attend = c.set(flagAttend)
	}
	c.mu.Unlock()
	if attend {
		c.loop.attend(c)
	}
}

// ReadNow presents what has come and was not read yet, up to a few reads, so that a connection that
// is about to be given up has had its say. By the loop of the connection only, from mail or an
// alarm. The portable back end has read already what its goroutine got; it reads no more here, and
// nothing is read while the connection is paused.
func (c *Conn) ReadNow() {
	if c.ext != nil && c.ext.stream != nil {
		c = c.ext.stream.mux.conn
	}
	if c.handler == nil || c.ext != nil && c.ext.std != nil {
		return
	}
	if c.flags.Load()&flagHeld != 0 {
		c.loop.resume(c)
	}
	for i := 0; i < readNow && c.handler != nil && c.flags.Load()&flagHeld == 0; i++ {
		c.loop.input(c)
	}
}

// readNow is the number of reads of ReadNow, of readSize bytes each.
const readNow = 4

// RemoteAddr returns the address of the peer: the one that a PROXY header named, if any. It asks
// the kernel, and returns nil once the connection is gone.
func (c *Conn) RemoteAddr() net.Addr { return c.RemoteAddrIn(nil) }

// AddrRoom is the memory of an address of IPv4.
type AddrRoom struct {
	addr net.TCPAddr
	ip   [4]byte
}

// RemoteAddrIn is RemoteAddr without garbage for most peers: the address may lie in room, unless
// that is nil, and is then valid until room is used again.
func (c *Conn) RemoteAddrIn(room *AddrRoom) net.Addr {
	if c.ext != nil && c.ext.remote != nil {
		return *c.ext.remote
	}
	return c.address(true, room)
}

// LocalAddr returns the address that the peer connected to, or nil once the connection is gone.
func (c *Conn) LocalAddr() net.Addr { return c.address(false, nil) }

// address returns one of the two addresses of the socket.
func (c *Conn) address(remote bool, room *AddrRoom) net.Addr {
	if c.ext != nil && c.ext.std != nil {
		return c.ext.std.address(remote)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd < 0 {
		return nil
	}
	return sysAddress(c.fd, remote, c.loop.poller.listener(c).cfg.Network, room)
}

// TLS returns the state of the TLS connection, or nil if it is none.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.ext == nil || c.ext.tls == nil {
		return nil
	}
	state := c.ext.tls.conn.ConnectionState()
	return &state
}
