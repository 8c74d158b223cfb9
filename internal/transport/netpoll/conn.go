package netpoll

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Conn is a connection served by an event loop. Unless a method's documentation restricts it to the
// loop, it may be called from any goroutine, even after the connection has closed.
//
// An idle plain TCP connection uses only this struct (96 bytes) and 8 bytes in the descriptor
// table. Optional state and buffers for data in transit are allocated separately, when needed.
type Conn struct {
	loop *Loop
	ext  *rareConnFields // TLS, WebSocket, portable back end; nil for a plain connection

	// The following fields are owned by the loop. handler is nil before the connection is ready and
	// after Handler.Closed.
	handler Handler
	in      atomic.Pointer[unreadInput] // input that the handler has not consumed; nil if none
	next    *Conn                       // links the connections in one timing wheel slot
	prev    *Conn
	due     uint32 // tick at which the alarm fires; 0 if none is set
	slot    uint32 // tick of the wheel slot that holds the connection; 0 if none

	// These fields are written with mu held, and may be read without it.
	flags         atomic.Uint32
	bufferedBytes atomic.Int32 // bytes that the kernel has not accepted yet

	mu      sync.Mutex
	out     *outputBuffer // guarded by mu; nil if nothing is pending
	fd      int32         // guarded by mu; -1 if closed or not driven by epoll
	gen     uint16        // generation, which detects descriptor reuse within a loop; immutable
	written uint16        // bytes written, modulo 65536; owned by the goroutine that set flagBusy
}

// Bits of Conn.flags. The remaining upper bits hold the index of the listener.
const (
	// Close was called: further sends are dropped and input is discarded.
	flagClosing  uint32 = 1 << iota
	flagAborting        // the loop must close the connection immediately
	flagClosed          // the connection has been released
	flagBusy            // a goroutine is writing to the socket without holding mu
	flagFull            // the kernel's send buffer is full and EPOLLOUT is armed
	flagShut            // the write side is shut down; the peer has yet to close
	flagPaused          // the handler has paused input
	// Reading is suspended until the input left over from a pause has been passed to the handler.
	flagHeld
	flagReadDisarmed // epoll does not report input events
	flagQueued       // queued for Loop.handleFlags
	flagPeerDone     // close without waiting for the peer
	flagPortable     // driven by the goroutines of the portable back end
	flagBroken       // a write failed
	flagLookAhead    // reading continues during a pause; see LookAhead
	flagWatching     // with flagLookAhead, a close is not postponed; see WatchForClose
	flagSilent       // the peer has not sent a request yet; see MarkActive
	flagCorked       // output is held back in memory; see Cork
	flagHoldClose    // the peer's close does not end a pause; see HoldClose
	listenerShift    = iota

	flagsNoRead = flagClosing | flagAborting | flagClosed // no more input is read
	flagsNoSend = flagsNoRead | flagBroken                // no more output is accepted
	// While any of these flags is set, output cannot be written to the socket directly.
	flagsPostponed = flagBusy | flagFull | flagCorked | flagPortable | flagBroken | flagClosed
)

// unreadInput holds input that was read from the socket but not consumed by the handler. It is
// allocated separately because few connections have any at a given time. The loop owns it; other
// goroutines may read only size.
type unreadInput struct {
	buf  []byte // from getBuffer
	used int    // bytes at the start of buf that the handler has consumed
	size atomic.Int64
}

// setBuffer replaces the buffer with buf and marks all of it as unconsumed.
func (in *unreadInput) setBuffer(buf []byte) {
	in.buf, in.used = buf, 0
	in.size.Store(int64(cap(buf)))
}

func (in *unreadInput) unconsumed() []byte { return in.buf[in.used:] }

// Loop returns the loop that owns the connection.
func (c *Conn) Loop() *Loop { return c.loop }

// Send queues the bytes of s. They are written in call order, at the latest when the turn ends.
// After Close they are dropped. Send never blocks: bytes that the kernel does not accept are
// buffered in memory; see Buffered.
func (c *Conn) Send(t *Turn, s ArenaSlice) { c.send(t, s, sendInOrder) }

func (c *Conn) send(t *Turn, s ArenaSlice, kind sendKind) {
	if s.from == s.to {
		return
	}
	c.mu.Lock()
	isDue := c.add(t, s, kind)
	c.mu.Unlock()
	if len(t.dirty) >= dirtyLimit {
		t.Flush()
	} else if isDue {
		c.flush(t)
	}
}

// SendPair is like two calls of Send between which no other goroutine can send. Neither slice may
// be empty.
func (c *Conn) SendPair(t *Turn, first, second ArenaSlice) {
	c.mu.Lock()
	c.add(t, first, sendInOrder)
	isDue := c.add(t, second, sendContinuation)
	c.mu.Unlock()
	if isDue {
		c.flush(t)
	}
}

// SendLast is like Send followed by Close, but no other goroutine can send in between. s must not
// be empty.
func (c *Conn) SendLast(t *Turn, s ArenaSlice) {
	c.mu.Lock()
	attend := false
	if c.flags.Load()&flagsNoSend == 0 {
		c.add(t, s, sendInOrder)
		attend = c.setFlags(flagClosing | flagQueued)
	}
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
	c.Close(t)
}

// queue is like SendUrgent but never flushes, so it is safe to call during a flush.
func (c *Conn) queue(t *Turn, s ArenaSlice) {
	c.mu.Lock()
	c.add(t, s, sendUrgent)
	c.mu.Unlock()
}

// add adds s to the output, and reports whether a quantum is ready to be written. The caller must
// hold mu.
func (c *Conn) add(t *Turn, s ArenaSlice, kind sendKind) (isDue bool) {
	if c.flags.Load()&flagsNoSend != 0 {
		return false
	}
	o := c.out
	switch {
	case o == nil:
		o = t.getOutput()
		c.out = o
	case kind != sendUrgent && c.mustWait():
		c.appendWaiting(t, s, kind == sendContinuation)
		return false
	case o.waitingSize > 0 && o.waiting[0].isContinuation:
		o.takeWaiting(t, 0)
		t.dirty = append(t.dirty, c)
	}
	o.segBytes += s.Len()
	isDue = o.segBytes >= outputQuantum
	mine := false
	if n := len(o.segs); n > 0 {
		last := &o.segs[n-1]
		mine = last.chunk.turn == t
		if mine && last.chunk == s.chunk && last.to == s.from {
			last.to = s.to
			return isDue
		}
	}
	o.segs = append(o.segs, s)
	if !mine { // otherwise this turn already has the connection on its list to flush
		t.dirty = append(t.dirty, c)
	}
	return isDue
}

// Cork holds all unwritten output in memory, until Uncork is called. If the connection
// is closed while corked, that output is discarded.
func (c *Conn) Cork() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flags.Or(flagCorked)
}

// IsCorked reports whether Cork is in effect.
func (c *Conn) IsCorked() bool { return c.flags.Load()&flagCorked != 0 }

// Uncork tells the loop to write the output that Cork held back.
func (c *Conn) Uncork() { c.loop.Do(c.uncork) }

// Buffered returns the number of output bytes that are buffered because the kernel has not accepted
// them yet. Handler.Drained is called when that number falls to zero.
func (c *Conn) Buffered() int { return int(c.bufferedBytes.Load()) }

// InputBufferSize returns the size in bytes of the buffer that holds unconsumed input, such as part
// of a large packet.
func (c *Conn) InputBufferSize() int {
	if in := c.in.Load(); in != nil {
		return int(in.size.Load())
	}
	return 0
}

// Close closes the connection gracefully. Once all queued output is written, the write side is shut
// down. The descriptor is closed when the peer closes its side, or after Options.Linger. (Closing
// it immediately would make the kernel answer incoming bytes with a reset, which discards data that
// the peer has not read yet.)
//
// The loop calls Handler.Closed soon afterwards, and no longer calls Data, Drained or Alarm.
func (c *Conn) Close(*Turn) { c.requestClose(flagClosing) }

// Abort closes the connection immediately and discards unwritten output.
func (c *Conn) Abort() { c.requestClose(flagAborting) }

func (c *Conn) requestClose(how uint32) {
	c.mu.Lock()
	attend := false
	if c.flags.Load()&(how|flagAborting|flagClosed) == 0 {
		attend = c.setFlags(how | flagQueued)
	}
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
}

// setFlags sets the given flag bits. It returns true if flagQueued was not set before, in which
// case the caller must queue the connection for its loop. The caller must hold mu.
func (c *Conn) setFlags(bits uint32) bool { return c.flags.Or(bits)&flagQueued == 0 }

// SetAlarm schedules one call of Handler.Alarm after d. It replaces any previous alarm, and 0
// cancels it. Alarms have a resolution of 100 ms, never fire early and can be at most 13 years
// ahead. The call takes a few nanoseconds, so it can be made for every packet. It must be called on
// the connection's loop.
func (c *Conn) SetAlarm(d time.Duration) {
	due := c.loop.wheel.after(d)
	if c.pingsEnabled() {
		due = c.ext.ws.setAlarm(due)
	}
	c.loop.wheel.move(c, due)
}

// Pause stops reading, so that incoming data queues in the kernel. Pause does not disable the
// connection's input events itself. The loop does that only if another input event arrives, because
// most pauses end before then.
func (c *Conn) Pause() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.flags.Load()&flagClosed == 0 {
		c.flags.Or(flagPaused | flagHeld)
		c.flags.And(^flagLookAhead)
	}
}

// IsPaused reports whether Pause or LookAhead is in effect.
func (c *Conn) IsPaused() bool { return c.flags.Load()&(flagHeld|flagLookAhead) != 0 }

// HoldClose keeps a paused connection open if the peer closes its side. The handler is notified of
// the close after the next call to Resume. A reset still closes the connection at once.
func (c *Conn) HoldClose() { c.flags.Or(flagHoldClose) }

// LookAhead starts a kind of pause in which reading continues, so that the handler can inspect
// input before consuming it. Handler.Data receives the unconsumed input plus any new data. The
// handler must call Pause to limit the amount of buffered input. If the peer closes its side, the
// handler is notified only after Resume has been called and all the data has been passed to the
// handler.
func (c *Conn) LookAhead() { c.beginLookAhead(flagLookAhead) }

// WatchForClose is like LookAhead, but the handler is notified of a close at once if it has
// consumed all input.
func (c *Conn) WatchForClose() { c.beginLookAhead(flagLookAhead | flagWatching) }

func (c *Conn) beginLookAhead(bits uint32) {
	c.mu.Lock()
	attend := false
	if flags := c.flags.Load(); flags&flagClosed == 0 {
		c.flags.And(^flagWatching)
		c.flags.Or(bits)
		if flags&flagPaused != 0 {
			c.flags.And(^flagPaused)
			attend = c.setFlags(flagQueued)
		}
	}
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
}

// deferClose postpones closing until Resume if the handler still has input to consume. It reports
// whether the close was postponed.
func (c *Conn) deferClose() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch flags := c.flags.Load(); {
	case flags&flagClosed != 0:
		return false
	case flags&flagLookAhead == 0:
		return flags&(flagHeld|flagPaused) == flagHeld // the loop is about to resume
	case flags&(flagHeld|flagWatching) == flagWatching && c.in.Load() == nil:
		return false // the handler has consumed all input
	}
	c.flags.Or(flagPaused | flagHeld)
	return true
}

// Resume ends a pause started by Pause or LookAhead. Unconsumed input is passed to Handler.Data
// again before anything new is read, so repeated pauses never accumulate more than one read of
// input.
func (c *Conn) Resume() {
	c.mu.Lock()
	attend := false
	if flags := c.flags.Load(); flags&flagClosed == 0 && flags&(flagPaused|flagLookAhead) != 0 {
		c.flags.Or(flagHeld)
		c.flags.And(^(flagPaused | flagLookAhead | flagHoldClose))
		attend = c.setFlags(flagQueued)
	}
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
}

// FinishResume passes the unconsumed input to the handler at once, if Resume has been called. It
// reads nothing from the socket. It must be called on the connection's loop, from a task or a job.
func (c *Conn) FinishResume() {
	if c.handler != nil && c.flags.Load()&(flagHeld|flagsNoRead) == flagHeld {
		c.loop.resume(c)
	}
}

// Unread inserts a copy of b before the unconsumed input of a paused connection. It must be called
// on the connection's loop, but not from the connection's Handler.Data.
func (c *Conn) Unread(b []byte) {
	if len(b) == 0 || c.handler == nil {
		return
	}
	if in := c.in.Load(); in != nil {
		b = slices.Concat(b, in.unconsumed())
	}
	c.keepInput(b)
}

// ReadNow performs up to readNowLimit reads immediately and passes the data to the handler. Call it
// before timing out a connection, so that input that has already arrived is taken into account. It
// must be called on the connection's loop, from a task or an alarm. It reads nothing while the
// connection is paused, or on the portable back end, whose reader goroutine has already read the
// available data.
func (c *Conn) ReadNow() {
	if c.ext != nil && c.ext.stream != nil {
		if c.handler != nil && c.flags.Load()&flagHeld != 0 {
			c.loop.resume(c)
		}
		c.ext.stream.mux.conn.ReadNow()
		if c.IsOrphaned() {
			c.loop.abort(c, ErrBroken)
		}
		return
	}
	if c.handler == nil || c.ext != nil && c.ext.std != nil {
		return
	}
	if c.flags.Load()&flagHeld != 0 {
		c.loop.resume(c)
	}
	for i := 0; i < readNowLimit && c.handler != nil && c.flags.Load()&flagHeld == 0; i++ {
		c.loop.readInput(c)
	}
}

// readNowLimit is the maximum number of reads, of readSize bytes each, that ReadNow performs.
const readNowLimit = 4

// RemoteAddr returns the peer's address. An address supplied by a proxy takes precedence. Otherwise
// RemoteAddr queries the kernel, and returns nil once the connection is closed.
func (c *Conn) RemoteAddr() net.Addr { return c.RemoteAddrIn(nil) }

// AddrBuffer is reusable storage for an IPv4 address; see Conn.RemoteAddrIn.
type AddrBuffer struct {
	addr net.TCPAddr
	ip   [4]byte
}

// RemoteAddrIn is like RemoteAddr but avoids allocating for IPv4 peers. If the given buffer is not
// nil, the result may point into it and is valid only until the buffer is reused.
func (c *Conn) RemoteAddrIn(room *AddrBuffer) net.Addr {
	if c.ext != nil && c.ext.remote != nil {
		return *c.ext.remote
	}
	return c.address(true, room)
}

// LocalAddr returns the address that the peer connected to, or nil once the connection is closed.
func (c *Conn) LocalAddr() net.Addr { return c.address(false, nil) }

// address returns the socket's remote or local address.
func (c *Conn) address(remote bool, room *AddrBuffer) net.Addr {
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

// TLS returns the TLS connection state, or nil if the connection does not use TLS.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.ext == nil || c.ext.tls == nil {
		return nil
	}
	state := c.ext.tls.conn.ConnectionState()
	return &state
}
