package netpoll

import (
	"errors"
	"io"
	"net/netip"
	"sync/atomic"
	"time"
)

// pollBackend is what a loop sleeps in until there are events. There is one per back end.
type pollBackend interface {
	// wait returns when something happened, or timeout milliseconds after now, a time not long ago
	// (negative: no limit; 0: at once), and tells whether it slept.
	wait(now time.Time, timeout int64) bool
	// dispatch handles what wait found.
	dispatch(l *Loop)
	// wake ends a wait, from any goroutine.
	wake()
	// invite lets wait return, and dispatch say guestReady, when another waiter has something;
	// dismiss undoes it.
	invite(guest pollBackend, index int) error
	dismiss(guest pollBackend)
	close()
}

// Loop owns a part of the connections and calls their handlers.
type Loop struct {
	poller *Poller
	index  int
	conns  atomic.Int64 // connections that it owns
	calls  syscallCounter
	box    mailbox
	poll   pollBackend

	// Owned by the loop's goroutine.
	turn    Turn
	wheel   timingWheel
	buf     []byte             // what was read
	raw     []byte             // what was read and is encrypted; nil until needed
	records []byte             // lent to crypto/tls while it reads; nil until needed
	moved   bool               // the handler of a connection was exchanged
	mails   []Mail             // taken from the mailbox
	attns   []*Conn            // taken from the mailbox
	std     map[*Conn]struct{} // connections of the portable back end
	silent  []silentConn       // the oldest first
	heard   int                // so many at its beginning are known not to be silent any more
	gens    uint32
	ended   bool

	// see makeRoom
	yield      []evictionCandidate // silent connections that make room next
	silentFrom map[netip.Addr]int  // how many there were from each address when they were chosen

	sharing loopSharing
}

// Index returns the number of the loop, from 0.
func (l *Loop) Index() int { return l.index }

// Connections returns how many connections the loop owns.
func (l *Loop) Connections() int { return int(l.conns.Load()) }

// run is the loop's goroutine. Poller.Stop ends it.
func (l *Loop) run() {
	defer l.poller.loops.done.Done()
	end := time.Now()
	for !l.ended {
		rested := l.sleep(end)
		begin := time.Now()
		l.pass(begin)
		l.passGuests()
		end = time.Now()
		l.sharing.note(begin, end, rested)
		switch {
		case l.wantsHost(end):
			l.joinHost()
			end = time.Now()
		case l.index == 0 && l.wantsRelease(end):
			l.releaseGuests()
		}
	}
	l.releaseForGood()
	l.box.end(l.poll)
}

// sleep waits until the loop or one of its guests has something to do, and tells whether that took
// any time. now is when the last pass ended.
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
	if timeout != 0 {
		filled := l.box.sleep()
		for _, g := range guests {
			filled = g.box.sleep() || filled
		}
		if filled {
			timeout = 0
		}
	}
	rested = l.poll.wait(now, timeout)
	l.box.sleeping.Store(false)
	for _, g := range l.guests() { // some may have come meanwhile
		g.box.sleeping.Store(false)
	}
	return rested
}

// timeout returns for how many milliseconds the loop may sleep.
func (l *Loop) timeout(now time.Time) int64 {
	if l.box.filled.Load() {
		return 0
	}
	_, awake := l.poller.options.Clock.At(now)
	return l.wheel.wait(awake - l.poller.start)
}

// pass is one turn. Input comes before alarms, so that a client whose packet was in time does not
// lose to a loop that was late.
func (l *Loop) pass(now time.Time) {
	l.turn.now, l.turn.awake = l.poller.options.Clock.At(now)
	l.wheel.at(l.turn.awake - l.poller.start)
	l.poll.dispatch(l)
	for _, c := range l.wheel.advance() {
		l.alarm(c)
	}
	// What mail and the ends of connections leave in the mailbox is handled in this turn, up to a
	// bound: packets that they send go out together.
	for round := 0; round < 3 && l.box.filled.Load(); round++ {
		l.collect()
	}
	l.turn.end(&l.calls)
}

// collect handles what is in the mailbox.
func (l *Loop) collect() {
	l.mails, l.attns = l.box.take(l.mails, l.attns)
	for i, m := range l.mails {
		m.Mail(&l.turn)
		l.mails[i] = nil
		l.turn.Cycle()
	}
	l.mails = l.mails[:0]
	// what was sent before Close must have been tried before the connection is attended to
	l.turn.finish()
	for i, c := range l.attns {
		l.handleFlags(c)
		l.attns[i] = nil
		l.turn.Cycle()
	}
	l.attns = l.attns[:0]
}

// alarm tells the handler that the time is up. A connection that has none is late with its
// handshake, or with closing its side.
func (l *Loop) alarm(c *Conn) {
	switch {
	case c.handler == nil:
		l.release(c)
	case c.flags.Load()&(flagClosing|flagAborting) != 0 || c.pinged() && !l.ping(c):
	default:
		c.handler.Alarm(&l.turn)
		l.turn.Cycle()
	}
}

// handleFlags acts upon the flags of a connection.
func (l *Loop) handleFlags(c *Conn) {
	c.mu.Lock()
	c.flags.And(^flagAttend)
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
		l.broken(c, flags)
	case flags&flagClosing != 0:
		l.closeGracefully(c, flags, idle)
	default:
		l.resume(c)
	}
}

// resume presents what a pause has left, and reads on unless there is another pause.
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
	if in := c.in.Load(); in != nil && c.handler != nil {
		l.present(c, in.rest())
	}
	if c.ext != nil && c.ext.ws != nil && c.ext.ws.over && c.handler != nil && !c.adjourn() {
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
		c.ext.stream.taken(&l.turn)
		return
	}
	c.mu.Lock()
	if c.flags.Load()&(flagDeaf|flagHeld|flagClosed) == flagDeaf {
		c.flags.And(^flagDeaf)
		c.watch()
	}
	c.mu.Unlock()
}

// ignore has the kernel report no more input, which it does for as long as there is some, until the
// handler takes it again.
func (c *Conn) ignore() {
	c.mu.Lock()
	if c.flags.Load()&(flagDeaf|flagHeld|flagClosed) == flagHeld {
		c.flags.Or(flagDeaf)
		c.watch()
	}
	c.mu.Unlock()
}

// closeGracefully goes on closing a connection in order. idle: nothing waits to be written.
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
		c.end(0) // look again: it may have been written, or wait
		return
	}
	if flags&flagPeerDone != 0 || c.ext != nil && c.ext.stream != nil {
		l.release(c)
		return
	}
	c.mu.Lock()
	c.flags.Or(flagShut)
	c.flags.And(^(flagPaused | flagHeld | flagDeaf))
	c.watch()
	c.shut()
	c.mu.Unlock()
}

// broken ends a connection to which a write failed. What the peer sent before it left is read
// first: often it acknowledged what it had, and closed with more in its buffer than it wanted.
func (l *Loop) broken(c *Conn, flags uint32) {
	if flags&(flagPortable|flagHeld) == flagPortable {
		return // its reader goes on to the end
	}
	c.ReadNow()
	l.abort(c, errBroken)
}

// abort ends a connection at once, unless there is something to read before its end.
func (l *Loop) abort(c *Conn, err error) {
	if err == io.EOF && c.adjourn() {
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

// release closes the descriptor and lets go of everything. If another goroutine is just writing, it
// has the loop attend to the connection again when it is done.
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
	c.waits.Store(0)
	if c.out != nil && flags&flagBusy == 0 {
		c.out.drop()
	}
	c.out = nil
	c.disconnect()
	c.mu.Unlock()
	l.conns.Add(-1)
	l.poller.listener(c).released()
}

// fail ends a connection because its handler said so.
func (l *Loop) fail(c *Conn, err error) {
	h := c.handler
	c.handler = nil
	c.dropInput()
	l.wheel.set(c, l.poller.options.Linger)
	if errors.Is(err, io.EOF) {
		c.end(flagClosing | flagPeerDone)
	} else {
		c.end(flagClosing)
	}
	h.Closed(&l.turn, err)
}

// room returns where the next want bytes or more of c are to be read to, and how many of its unused
// bytes are before them; want is at most readSize. A short rest is copied to the buffer of the loop
// and its buffer given back; a long one is read on in its own buffer, which grows geometrically.
func (l *Loop) room(c *Conn, want int) (b []byte, have int) {
	in := c.in.Load()
	if in == nil {
		return l.buf, 0
	}
	rest := in.rest()
	have = len(rest)
	if have <= maxMoved {
		copy(l.buf, rest)
		c.dropInput()
		return l.buf, have
	}
	if in.used > 0 {
		in.buf, in.used = in.buf[:copy(in.buf, rest)], 0
	}
	in.hold(growBuffer(in.buf, max(want, min(have, readSize))))
	return in.buf[:cap(in.buf)], have
}

// present gives the handler b, which is all that it did not use: in the loop's buffer, or the rest
// of c.in. A handler of a step may give way to the next one, which gets what that leaves.
func (l *Loop) present(c *Conn, b []byte) {
	for {
		l.moved = false
		used, err := c.handler.Data(&l.turn, b[:len(b):len(b)])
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
		if !l.moved {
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
		b = in.rest()
	}
	l.turn.Cycle()
}

// keepInput keeps what the handler did not use in a buffer of its size; rest may lie in the one
// before, which can be much larger.
func (c *Conn) keepInput(rest []byte) {
	in := c.in.Load()
	if in == nil {
		in = new(unreadInput)
		c.in.Store(in)
	}
	old := in.buf
	in.hold(append(getBuffer(len(rest)), rest...))
	putBuffer(old)
}

// dropInput gives back the buffer of unused input.
func (c *Conn) dropInput() {
	if in := c.in.Load(); in != nil {
		putBuffer(in.buf)
		c.in.Store(nil)
	}
}

// input reads once what has come and presents it.
func (l *Loop) input(c *Conn) {
	if c.flags.Load()&flagsOver != 0 {
		if c.handler == nil {
			l.discard(c)
		} // else the loop is about to attend to it
		return
	}
	if c.ext != nil && c.ext.tls != nil && c.ext.tls.active {
		l.inputRaw(c)
		return
	}
	b, have := l.room(c, 1)
	l.turn.calls.Reads++
	n, err := sysRead(c.fd, b[have:])
	if n > 0 {
		l.arrived(c, b, have, n)
		return
	}
	l.unread(c, b, have)
	l.finished(c, err)
}

// inputRaw reads what has come encrypted.
func (l *Loop) inputRaw(c *Conn) {
	if l.raw == nil {
		l.raw = make([]byte, recordHeader+maxRecord+readSize)
	}
	x := c.ext.tls
	have := x.takeRest(l.raw)
	l.turn.calls.Reads++
	n, err := sysRead(c.fd, l.raw[have:have+readSize])
	if n > 0 {
		l.decrypt(c, l.raw[:have+n])
		return
	}
	x.mu.Lock()
	x.keep(l.raw[:have])
	x.mu.Unlock()
	l.finished(c, err)
}

// finished handles a read that gave nothing.
func (l *Loop) finished(c *Conn, err error) {
	switch err {
	case errAgain:
	case nil:
		l.abort(c, io.EOF)
	default:
		if !c.adjourn() { // the next read says that it is over
			l.abort(c, err)
		}
	}
}

// discard reads what comes after the end, so that the kernel does not answer with a reset what the
// peer should still read.
func (l *Loop) discard(c *Conn) {
	l.turn.calls.Reads++
	if n, err := sysRead(c.fd, l.buf); n == 0 && err != errAgain {
		l.release(c)
	}
}

// errBroken is reported when a write failed and the read side did not say why.
var errBroken = errors.New("netpoll: the connection broke while writing")
