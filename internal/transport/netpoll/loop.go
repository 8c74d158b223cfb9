package netpoll

import (
	"errors"
	"io"
	"net/netip"
	"runtime"
	"sync/atomic"
	"time"
)

// pollBackend is the mechanism that a loop uses to wait for events. Each back end has its own
// implementation.
type pollBackend interface {
	// wait blocks until there are events or until the timeout, in milliseconds, expires. The
	// timeout is measured from the argument now, which must be a recent time. A negative timeout
	// means no limit, and 0 means do not block. wait reports whether it slept.
	wait(now time.Time, timeout int64) bool
	// pause sleeps for d, which may be 0. It also stops events from waking any thread, until the
	// next call of wait that blocks.
	pause(d time.Duration)
	// dispatch handles the events found by the last wait.
	dispatch(l *Loop)
	// wake interrupts wait. It may be called from any goroutine.
	wake()
	// addGuest makes wait also return when the back end of another loop, the guest, has events.
	// dispatch then calls Loop.guestReady with index. removeGuest undoes this. See loopSharing.
	addGuest(guest pollBackend, index int) error
	removeGuest(guest pollBackend)
	close()
}

// Loop is an event loop. It owns a subset of the connections and calls their handlers.
type Loop struct {
	poller *Poller
	index  int
	conns  atomic.Int64 // number of connections that the loop owns
	calls  syscallCounter
	queue  taskQueue
	bulk   bulkQueue
	poll   pollBackend

	longestTurn atomic.Int64 // in nanoseconds; see Poller.TakeLongestTurn
	lastTurn    atomic.Int64 // in nanoseconds; see InputDelay

	// The following fields are owned by the goroutine that drives the loop.
	turn            Turn
	wheel           timingWheel
	buf             []byte             // read buffer
	raw             []byte             // read buffer for encrypted input; nil until needed
	records         []byte             // lent to crypto/tls while it reads; nil until needed
	handlerReplaced bool               // set when a setup step replaces a connection's handler
	taskBatch       []Task             // tasks taken from the queue
	flaggedConns    []*Conn            // connections with changed flags, taken from the queue
	std             map[*Conn]struct{} // connections of the portable back end
	failedMuxes     map[*Mux]bool      // those with open streams; see LazyMuxHandler
	silent          []silentConn       // connections that have not sent a request yet, oldest first
	// silentStart is the number of entries at the start of l.silent whose connections have since
	// become active or closed.
	silentStart int
	gens        uint16
	ended       bool

	jobs      []Job // unfinished jobs, in the order of their next steps
	inputWork int   // estimated cost of the input handled in this turn; see ConnCost
	hangups   int   // hangups postponed in this turn

	// These fields are used by evictSilent.
	evictNext []evictionCandidate // silent connections to evict next
	// silentFrom counts the silent connections per source address. chooseEvictions recomputes it.
	silentFrom map[netip.Addr]int

	sharing   loopSharing
	coalescer wakeupCoalescer
}

// Index returns the loop's zero-based index.
func (l *Loop) Index() int { return l.index }

// Connections returns how many connections the loop owns.
func (l *Loop) Connections() int { return int(l.conns.Load()) }

// InputDelay returns how long input has waited for the loop's last turn to end, or 0 while the loop
// sleeps. A posted task does not show that delay, because it can run in the turn that posts it.
func (l *Loop) InputDelay() time.Duration {
	if l.queue.sleeping.Load() {
		return 0
	}
	return time.Duration(l.lastTurn.Load())
}

// run is the loop's goroutine. It runs until Poller.Stop is called.
func (l *Loop) run() {
	defer l.poller.loops.done.Done()
	end := time.Now()
	for !l.ended {
		rested := l.sleep(end)
		begin := time.Now()
		l.runTurn(begin)
		l.runGuestTurns()
		end = time.Now()
		l.sharing.recordTurn(begin, end, rested)
		l.coalescer.recordTurn(begin, l.poller.options.CoalesceInterval)
		l.recordTurnDuration(end.Sub(begin))
		l.lastTurn.Store(int64(end.Sub(begin)))
		if len(l.jobs) > 0 {
			runtime.Gosched() // jobs could otherwise occupy all processors
		}
		switch {
		case l.shouldJoinHost(end):
			l.joinHost()
			end = time.Now()
		case l.index == 0 && l.shouldReleaseGuests(end):
			l.releaseGuests()
		}
	}
	for !l.bulk.RunStep(&l.turn) { // goroutines may be waiting for these tasks
	}
	l.turn.end(&l.calls)
	l.stopHosting()
	l.queue.shutdown(l.poll)
}

// sleep blocks until there is work for this loop, or for any other loop that its goroutine drives
// (see loopSharing). It reports whether it actually slept. The argument is the time at which the
// last turn ended.
func (l *Loop) sleep(now time.Time) (rested bool) {
	guests := l.guests()
	timeout := l.timeout(now)
	for _, g := range guests {
		due := g.timeout(now)
		g.sharing.ready = g.sharing.ready || due == 0
		if timeout < 0 || due >= 0 && due < timeout {
			timeout = due
		}
	}
	if timeout != 0 && l.coalescer.isActive() {
		rested, timeout = l.pauseUntilNextRun(now), 0
	}
	if timeout != 0 {
		filled := l.queue.markSleeping()
		for _, g := range guests {
			filled = g.queue.markSleeping() || filled
		}
		if filled {
			timeout = 0
		}
	}
	rested = l.poll.wait(now, timeout) || rested
	l.queue.sleeping.Store(false)
	for _, g := range l.guests() { // new guests may have joined during the wait
		g.queue.sleeping.Store(false)
	}
	return rested
}

// timeout returns how many milliseconds the loop may sleep, or -1 for no limit.
func (l *Loop) timeout(now time.Time) int64 {
	if l.queue.filled.Load() {
		return 0
	}
	if len(l.jobs) > 0 {
		return l.poller.options.JobPause.Milliseconds()
	}
	_, awake := l.poller.options.Clock.At(now)
	return l.wheel.untilNext(awake - l.poller.start)
}

// runTurn runs one turn of the loop. It handles input before alarms, so that a delayed loop does
// not time out a client whose packet arrived in time.
func (l *Loop) runTurn(now time.Time) {
	l.poller.options.Clock.Refresh()
	l.turn.now, l.turn.awake = l.poller.options.Clock.At(now)
	l.wheel.setTime(l.turn.awake - l.poller.start)
	l.turn.budget = l.poller.options.TurnBudget
	l.inputWork = 0
	l.hangups = 0
	conns := l.Connections()
	l.poll.dispatch(l)
	l.fireAlarms()
	if l.queue.filled.Load() {
		l.runQueued()
	}
	if len(l.jobs) > 0 && l.hangups < hangupFlood {
		l.turn.Flush() // responses do not wait for the jobs
		// Extend the budget by ConnCost for each connection that the loop gained in this turn.
		// Closing connections counts against the budget, and the loop must be able to close them as
		// fast as it accepts them.
		l.turn.budget += max(0, l.Connections()-conns) * ConnCost
		l.runJobs()
	}
	// Running tasks and closing connections can both queue more work. Run a few rounds of that work
	// in this turn, so that the resulting packets are written together.
	for round := 0; round < 2 && l.queue.filled.Load(); round++ {
		l.runQueued()
	}
	l.turn.end(&l.calls)
	if l.inputWork > 0 {
		l.poller.options.Clock.NoteActivity()
		time.Sleep(l.poller.options.InputCost * time.Duration(l.inputWork) / ConnCost)
	}
}

// hangupFlood is the number of postponed hangups (see epoll.postponeHangup) at which a turn skips
// its jobs. After that many hangups in one turn, more are likely to be waiting in the kernel, ahead
// of the events of live connections. Skipping the jobs lets the loop poll again sooner.
const hangupFlood = 192

// runQueued runs the queued tasks and then handles the connections whose flags have changed.
func (l *Loop) runQueued() {
	l.taskBatch, l.flaggedConns = l.queue.swap(l.taskBatch, l.flaggedConns)
	for i, m := range l.taskBatch {
		m.RunTask(&l.turn)
		l.taskBatch[i] = nil
		l.turn.FlushIfFull()
	}
	l.taskBatch = l.taskBatch[:0]
	if l.ended && l.Connections() > 0 { // a task that was queued behind stopLoop has added one
		stopLoop(&l.turn)
	}
	// Flush first: output sent before Close must get a write attempt before the close is handled.
	l.turn.flushAndReset()
	for i, c := range l.flaggedConns {
		l.handleFlags(c)
		l.flaggedConns[i] = nil
		l.turn.FlushIfFull()
	}
	l.flaggedConns = l.flaggedConns[:0]
}

// handleAlarm calls Handler.Alarm for a connection whose alarm has fired. A connection without a
// handler has timed out during its handshake or while closing, and is released.
func (l *Loop) handleAlarm(c *Conn) {
	switch {
	case c.handler == nil && c.isWriterLate(&l.turn):
		l.wheel.set(c, l.poller.options.Linger)
	case c.handler == nil:
		l.release(c)
	case c.IsOrphaned():
		l.abort(c, ErrBroken)
	case c.flags.Load()&(flagClosing|flagAborting) != 0 || c.pingsEnabled() && !l.ping(c):
	default:
		c.handler.Alarm(&l.turn)
		l.turn.FlushIfFull()
	}
}

// handleFlags aborts, closes or resumes a connection according to its flags.
func (l *Loop) handleFlags(c *Conn) {
	c.mu.Lock()
	c.flags.And(^flagQueued)
	flags := c.flags.Load()
	idle := flags&flagBusy == 0 && (c.out == nil || c.out.empty() || flags&flagBroken != 0)
	c.mu.Unlock()
	if flags&flagClosed != 0 {
		return
	}
	switch {
	case flags&flagAborting != 0, flags&(flagClosing|flagCorked) == flagClosing|flagCorked:
		l.abort(c, ErrClosed)
	case flags&flagBroken != 0:
		l.closeAfterWriteError(c, flags)
	case flags&flagClosing != 0:
		l.closeGracefully(c, flags, idle)
	default:
		l.resume(c)
	}
}

// resume passes the input buffered during a pause to the handler, and continues reading unless the
// handler pauses again.
func (l *Loop) resume(c *Conn) {
	c.mu.Lock()
	if c.flags.Load()&flagPaused == 0 {
		c.flags.And(^flagHeld)
	}
	held := c.flags.Load()&flagHeld != 0
	c.mu.Unlock()
	if held {
		return
	}
	if c.IsOrphaned() { // the peer may already have sent the buffered input elsewhere
		l.abort(c, ErrBroken)
		return
	}
	if in := c.in.Load(); in != nil && c.handler != nil {
		l.deliverInput(c, in.unconsumed())
	}
	if c.ext != nil && c.ext.ws != nil && c.ext.ws.closeReceived && c.handler != nil && !c.deferClose() {
		l.fail(c, io.EOF)
		return
	}
	if c.ext != nil && c.ext.tls != nil && c.ext.tls.active {
		l.decrypt(c, nil)
	}
	if c.ext != nil && c.ext.std != nil {
		c.ext.std.resume(&l.turn)
		return
	}
	if c.ext != nil && c.ext.stream != nil {
		c.ext.stream.sendWindowUpdate(&l.turn)
		return
	}
	c.mu.Lock()
	if c.flags.Load()&(flagReadDisarmed|flagHeld|flagClosed) == flagReadDisarmed {
		c.flags.And(^flagReadDisarmed)
		c.updateInterest()
	}
	c.mu.Unlock()
}

// disarmRead disables input events for a paused connection until it resumes. Otherwise epoll would
// keep reporting the unread input.
func (c *Conn) disarmRead() {
	c.mu.Lock()
	if c.flags.Load()&(flagReadDisarmed|flagHeld|flagClosed) == flagHeld {
		c.flags.Or(flagReadDisarmed)
		c.updateInterest()
	}
	c.mu.Unlock()
}

// closeGracefully performs the next step of a graceful close. The idle argument is true if no
// output remains to be written.
func (l *Loop) closeGracefully(c *Conn, flags uint32, idle bool) {
	if h := c.handler; h != nil {
		c.handler = nil
		c.dropInput()
		l.wheel.set(c, l.poller.options.Linger)
		h.Closed(&l.turn, ErrClosed)
	}
	if !idle || flags&flagShut != 0 {
		return
	}
	if l.sendClose(c) {
		c.requestClose(0) // check again once the closing message is written or buffered
		return
	}
	if flags&flagPeerDone != 0 || c.ext != nil && c.ext.stream != nil {
		l.release(c)
		return
	}
	c.mu.Lock()
	c.flags.Or(flagShut)
	c.flags.And(^(flagPaused | flagHeld | flagReadDisarmed))
	c.updateInterest()
	c.closeWrite()
	c.mu.Unlock()
}

// closeAfterWriteError closes a connection after a failed write. It first reads the remaining
// input, because a peer often sends acknowledgements and then closes with data still unread.
func (l *Loop) closeAfterWriteError(c *Conn, flags uint32) {
	if flags&(flagPortable|flagHeld) == flagPortable {
		return // the reader goroutine continues until the end of the stream
	}
	l.abortBroken(c)
}

// abortBroken reads the remaining input of a connection that can no longer be written to, and then
// closes the connection.
func (l *Loop) abortBroken(c *Conn) {
	if h, ok := c.handler.(LastInputHandler); ok {
		h.ReadLastInput(&l.turn)
	} else {
		c.ReadNow()
	}
	l.abort(c, ErrBroken)
}

// deferHangup is like Conn.deferClose for the end of the peer's input, and tells a HangupHandler.
func (l *Loop) deferHangup(c *Conn) bool {
	if !c.deferClose() {
		return false
	}
	if h, ok := c.handler.(HangupHandler); ok {
		h.HungUp(&l.turn)
	}
	return true
}

// abort closes a connection immediately. For io.EOF, the close is deferred while the handler still
// has input to consume.
func (l *Loop) abort(c *Conn, err error) {
	if err == io.EOF && l.deferHangup(c) {
		return
	}
	if h := c.handler; h != nil {
		c.handler = nil
		l.release(c)
		h.Closed(&l.turn, err)
		return
	}
	l.release(c)
}

// release closes the descriptor and frees the connection's resources. If another goroutine is in
// the middle of a write, release only marks the connection as aborting. That goroutine queues the
// connection for the loop again when its write returns.
func (l *Loop) release(c *Conn) {
	l.wheel.unlink(c)
	c.dropInput()
	c.dropLayers()
	c.mu.Lock()
	flags := c.flags.Load()
	if flags&flagClosed != 0 {
		c.mu.Unlock()
		return
	}
	if flags&flagBusy != 0 && flags&flagPortable == 0 {
		c.flags.Or(flagAborting)
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagClosed)
	c.bufferedBytes.Store(0)
	if c.out != nil && flags&flagBusy == 0 {
		c.out.drop()
	}
	c.out = nil
	c.disconnect()
	c.mu.Unlock()
	l.conns.Add(-1)
	l.poller.listener(c).releaseSlot()
}

// fail closes a connection gracefully after an error from its handler or a protocol layer.
func (l *Loop) fail(c *Conn, err error) {
	h := c.handler
	c.handler = nil
	c.dropInput()
	l.wheel.set(c, l.poller.options.Linger)
	if errors.Is(err, io.EOF) {
		c.requestClose(flagClosing | flagPeerDone)
	} else {
		c.requestClose(flagClosing)
	}
	h.Closed(&l.turn, err)
}

// readBuffer returns a buffer for the next read from c. The buffer starts with the connection's
// unconsumed input, and the second result is the length of that input. The parameter want is the
// minimum number of free bytes that must follow that input, and must not exceed readSize.
//
// A small amount of unconsumed input is copied to the loop's buffer, and the connection's buffer is
// freed. A large amount stays in the connection's buffer, which grows geometrically.
func (l *Loop) readBuffer(c *Conn, want int) (b []byte, have int) {
	in := c.in.Load()
	if in == nil {
		return l.buf, 0
	}
	rest := in.unconsumed()
	have = len(rest)
	if have <= maxMoved {
		copy(l.buf, rest)
		c.dropInput()
		return l.buf, have
	}
	if in.used > 0 {
		in.buf, in.used = in.buf[:copy(in.buf, rest)], 0
	}
	in.setBuffer(growBuffer(in.buf, max(want, min(have, readSize))))
	return in.buf[:cap(in.buf)], have
}

// deliverInput passes b to the handler and saves any part that the handler does not consume. The
// slice holds all unconsumed input, either in the loop's buffer or in c.in. If a setup step, such
// as the WebSocket upgrade, replaces the handler, the new handler receives the remainder.
func (l *Loop) deliverInput(c *Conn, b []byte) {
	for {
		l.handlerReplaced = false
		used, err := c.handler.Data(&l.turn, b[:len(b):len(b)])
		l.inputWork += ConnCost + used/inputBytesPerUnit
		if err != nil {
			l.fail(c, err)
			break
		}
		switch {
		case used == len(b):
			c.dropInput()
		case c.in.Load() != nil && len(b)-used > maxMoved:
			c.in.Load().used += used
		default:
			c.keepInput(b[used:])
		}
		if !l.handlerReplaced {
			break
		}
		if c.handler == nil {
			l.release(c)
			break
		}
		in := c.in.Load()
		if in == nil {
			break
		}
		b = in.unconsumed()
	}
	l.turn.FlushIfFull()
}

// keepInput copies unconsumed input to a new buffer of matching size and frees the previous buffer,
// which may be much larger. The slice rest may point into the previous buffer.
func (c *Conn) keepInput(rest []byte) {
	in := c.in.Load()
	if in == nil {
		in = new(unreadInput)
		c.in.Store(in)
	}
	old := in.buf
	in.setBuffer(append(getBuffer(len(rest)), rest...))
	putBuffer(old)
}

// dropInput discards the unconsumed input and returns its buffer to the pool.
func (c *Conn) dropInput() {
	if in := c.in.Load(); in != nil {
		putBuffer(in.buf)
		c.in.Store(nil)
	}
}

// readInput reads once from the socket and passes the data to the handler.
func (l *Loop) readInput(c *Conn) {
	if c.flags.Load()&flagsNoRead != 0 {
		if c.handler == nil {
			l.discard(c)
		} // otherwise the loop is about to handle the close
		return
	}
	if c.ext != nil && c.ext.tls != nil && c.ext.tls.active {
		l.readEncrypted(c)
		return
	}
	b, have := l.readBuffer(c, 1)
	l.turn.calls.Reads++
	n, err := sysRead(c.fd, b[have:])
	if n > 0 {
		l.processInput(c, b, have, n)
		return
	}
	l.restoreInput(c, b, have)
	l.handleEmptyRead(c, err)
}

// readEncrypted reads once from the socket of a TLS connection and decrypts the data.
func (l *Loop) readEncrypted(c *Conn) {
	if l.raw == nil {
		l.raw = make([]byte, recordHeader+maxRecord+readSize)
	}
	x := c.ext.tls
	have := x.movePartialRecord(l.raw)
	l.turn.calls.Reads++
	n, err := sysRead(c.fd, l.raw[have:have+readSize])
	if n > 0 {
		l.decrypt(c, l.raw[:have+n])
		return
	}
	x.mu.Lock()
	x.saveInput(l.raw[:have])
	x.mu.Unlock()
	l.handleEmptyRead(c, err)
}

// handleEmptyRead handles a read that returned no data.
func (l *Loop) handleEmptyRead(c *Conn, err error) {
	switch err {
	case errAgain:
	case nil:
		l.abort(c, io.EOF)
	default:
		// The close is deferred if the handler still has input to consume. In that case err is
		// dropped: the next read reports the end of the stream, which closes the connection.
		if !l.deferHangup(c) {
			l.abort(c, err)
		}
	}
}

// discard reads and drops input on a closing connection. Unread input would make the kernel send a
// reset, which could destroy data that the peer has yet to read.
func (l *Loop) discard(c *Conn) {
	l.turn.calls.Reads++
	if n, err := sysRead(c.fd, l.buf); n == 0 && err != errAgain {
		l.release(c)
	}
}

// ErrBroken is reported when a write failed and reading did not return a more specific error, or
// when a paused connection was reset. Some input may not have been read.
var ErrBroken = errors.New("netpoll: connection lost while writing")

// LastInputHandler is a Handler that reads the remaining input itself after a write has failed. It
// can first end a pause, during which Conn.ReadNow would read nothing.
type LastInputHandler interface {
	// ReadLastInput must call Conn.ReadNow. The connection is closed afterwards.
	ReadLastInput(t *Turn)
}

// HangupHandler is a Handler that learns early of a close that Conn.LookAhead postpones.
type HangupHandler interface {
	// HungUp reports that the peer has closed its side. It must not replace the handler.
	HungUp(t *Turn)
}
