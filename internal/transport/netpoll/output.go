package netpoll

import "slices"

// outputBuffer holds the pending output of one connection. A connection has one only while output
// is pending.
//
// Pending output has two forms: segments (o.segs) and the write buffer (o.left). The write buffer
// is always written before the segments.
//
//   - Segments refer to bytes in the arenas of turns. The turn that adds a segment flushes the
//     connection before the turn ends, so no segment outlives its arena. Segments from several
//     turns may be mixed. The first turn to flush then copies all of them to the write buffer,
//     because only its own arena is guaranteed to stay valid once mu is released.
//   - The write buffer holds copies of bytes that could not be written by the end of their turn. If
//     the send buffer was full (flagFull), the loop writes them on EPOLLOUT. If another goroutine
//     was writing (flagBusy), that goroutine writes them next. Connections with identical unwritten
//     bytes share one copy.
//
// Only one goroutine writes at a time, and it sets flagBusy instead of holding the mutex during the
// write. A loop that sends to the same connection therefore never waits for another loop's system
// call.
type outputBuffer struct {
	segs        []ArenaSlice
	first       [2]ArenaSlice // initial backing array of segs; enough for most connections
	left        []outputPiece
	head        int            // bytes of left[0] already written
	size        int            // unwritten bytes in left
	segBytes    int            // bytes that Send has added to segs
	waiting     []waitingPiece // follows the write buffer and the segments; see waitingoutput.go
	waitingSize int
	next        *outputBuffer // next entry in the turn's free list
}

// outputPiece is one buffer of a connection's write buffer.
type outputPiece struct {
	b []byte
	// shared is true if other connections refer to the same bytes. Otherwise b came from getBuffer
	// and belongs to this connection.
	shared bool
}

// appendCopy appends a copy of b to the write buffer.
func (o *outputBuffer) appendCopy(b []byte) {
	o.size += len(b)
	ahead := 0 // extra capacity: once a buffer has filled up, more data is likely
	if n := len(o.left); n > 0 && !o.left[n-1].shared {
		last := &o.left[n-1]
		room := min(cap(last.b)-len(last.b), len(b))
		last.b = append(last.b, b[:room]...)
		b, ahead = b[room:], o.size/2
	}
	for len(b) > 0 {
		n := min(len(b), largestBuffer)
		o.left = append(o.left, outputPiece{b: append(getBuffer(min(max(n, ahead), largestBuffer)), b[:n]...)})
		b = b[n:]
	}
}

// appendUnwritten appends the unwritten part of a write to the write buffer. pieces is the result
// of Conn.pieces, and n is the number of bytes that were written.
func (o *outputBuffer) appendUnwritten(t *Turn, pieces [][]byte, n int) {
	headers := len(pieces) - len(o.segs)
	for i, b := range pieces {
		if n >= len(b) {
			n -= len(b)
			continue
		}
		if i < headers {
			o.appendCopy(b[n:])
		} else {
			o.appendSegment(t, o.segs[i-headers], n)
		}
		n = 0
	}
}

// appendSegment appends s to the write buffer, skipping its first n bytes. Connections that buffer
// the same large segment share one copy.
func (o *outputBuffer) appendSegment(t *Turn, s ArenaSlice, n int) {
	if s.Len()-n >= minSharedSize {
		if b := t.sharedCopy(s); b != nil {
			o.left = append(o.left, outputPiece{b[n:], true})
			o.size += len(b) - n
			return
		}
	}
	o.appendCopy(s.Bytes()[n:])
}

// dropSegments removes all segments from the buffer.
func (o *outputBuffer) dropSegments() {
	clear(o.segs)
	o.segs, o.segBytes = o.segs[:0], 0
}

// hasForeignSegments reports whether a turn other than t has added segments.
func (o *outputBuffer) hasForeignSegments(t *Turn) bool {
	for i := range o.segs {
		if o.segs[i].chunk.turn != t {
			return true
		}
	}
	return false
}

// fragmented reports whether there are many segments and all are short. This is typical for a
// member of a shared subscription group, whose messages are interleaved with other members'
// messages in the arena. It is cheaper to copy such segments into one buffer than to use a vectored
// write, which needs a second system call for more than maxGather buffers.
func (o *outputBuffer) fragmented() bool {
	const many = 16
	return len(o.segs) > many && !slices.ContainsFunc(o.segs, func(s ArenaSlice) bool { return s.Len() >= minSharedSize })
}

// advance removes the first n bytes from the write buffer after they have been written.
func (o *outputBuffer) advance(n int) {
	o.size -= n
	o.head += n
	done := 0
	for done < len(o.left) && o.head >= len(o.left[done].b) {
		p := &o.left[done]
		o.head -= len(p.b)
		if !p.shared {
			putBuffer(p.b)
		}
		done++
	}
	if done > 0 {
		kept := copy(o.left, o.left[done:])
		clear(o.left[kept:])
		o.left = o.left[:kept]
	}
}

// gather appends the write buffer's buffers to bufs, up to maxGather in total.
func (o *outputBuffer) gather(bufs [][]byte) [][]byte {
	for i, p := range o.left {
		b := p.b
		if i == 0 {
			b = b[o.head:]
		}
		if len(bufs) == maxGather {
			break
		}
		bufs = append(bufs, b)
	}
	return bufs
}

// drop discards all pending output and returns its buffers to the pool.
func (o *outputBuffer) drop() {
	o.advance(o.size)
	o.dropSegments()
	o.dropWaiting()
}

// empty reports whether no output is pending.
func (o *outputBuffer) empty() bool { return o.size+o.waitingSize == 0 && len(o.segs) == 0 }

// buffered returns the value for Conn.Buffered.
func (o *outputBuffer) buffered() int32 { return int32(min(o.size+o.waitingSize, 1<<31-1)) }

// pieces returns the segments as byte slices ready for writing. For WebSocket, it prepends a header
// that makes them a single frame. The result is stored in t.bufs.
func (c *Conn) pieces(t *Turn, o *outputBuffer) [][]byte {
	bufs := t.bufs[:0]
	if c.ext != nil && c.ext.ws != nil {
		n := 0
		for i := range o.segs {
			n += o.segs[i].Len()
		}
		bufs = append(bufs, frameHeader(t.header[:0], opBinary, n))
	}
	for _, s := range o.segs {
		bufs = append(bufs, s.Bytes())
	}
	t.bufs = bufs
	return bufs
}

// bufferSegments copies all segments to the write buffer. The caller must hold mu.
func (c *Conn) bufferSegments(t *Turn, o *outputBuffer) {
	bufs := c.pieces(t, o)
	o.appendUnwritten(t, bufs, 0)
	clear(bufs)
	o.dropSegments()
}

// flush writes the pending segments. If the kernel does not accept them all, or another goroutine
// is writing, the remainder goes to the write buffer.
func (c *Conn) flush(t *Turn) {
	if c.ext != nil && c.ext.tls != nil {
		c.ext.tls.flush(t)
		return
	}
	if c.ext != nil && c.ext.stream != nil {
		c.ext.stream.flush(t)
		return
	}
	c.mu.Lock()
	o := c.out
	if o == nil || len(o.segs) == 0 {
		c.mu.Unlock()
		return
	}
	flags := c.flags.Load()
	if flags&flagsPostponed != 0 {
		c.bufferSegments(t, o)
		c.deferWrite(o, flags)
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagBusy)
	if o.hasForeignSegments(t) || o.fragmented() {
		c.bufferSegments(t, o)
		c.writeBufferedAndUnlock(t, nil)
		return
	}
	c.out = nil
	fd := c.fd
	c.mu.Unlock()
	t.calls.Writes++
	if len(o.segs) == 1 && c.ext == nil {
		b := o.segs[0].Bytes()
		n, err := sysWrite(fd, b, c.endsRecord(len(b)))
		if n < len(b) {
			o.appendSegment(t, o.segs[0], n)
			err = shortWriteError(err)
		}
		c.requeueUnwritten(t, o, err)
		return
	}
	bufs := c.pieces(t, o)
	n, err := c.writev(fd, bufs)
	o.appendUnwritten(t, bufs, n)
	clear(bufs)
	c.requeueUnwritten(t, o, err)
}

// writeBytes writes b after the write buffer and before any pending segments.
func (c *Conn) writeBytes(t *Turn, b []byte) {
	c.mu.Lock()
	flags := c.flags.Load()
	if flags&flagsPostponed != 0 {
		if c.out == nil {
			c.out = t.getOutput()
		}
		c.out.appendCopy(b)
		c.deferWrite(c.out, flags)
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagBusy)
	fd := c.fd
	c.mu.Unlock()
	o := t.getOutput()
	t.calls.Writes++
	n, err := sysWrite(fd, b, c.endsRecord(len(b)))
	if n < len(b) {
		o.appendCopy(b[n:])
		err = shortWriteError(err)
	}
	c.requeueUnwritten(t, o, err)
}

// deferWrite arranges for bytes just added to the write buffer to be written later, or drops them
// if the connection is broken or closed. The caller must hold mu.
func (c *Conn) deferWrite(o *outputBuffer, flags uint32) {
	switch {
	case flags&(flagBroken|flagClosed) != 0:
		if flags&flagBusy == 0 { // otherwise the writing goroutine is still using the buffers
			o.drop()
		}
	case flags&flagCorked != 0:
		c.bufferedBytes.Store(o.buffered())
	case flags&flagPortable != 0:
		c.ext.std.startWriter()
	case flags&flagFull != 0:
		c.bufferedBytes.Store(o.buffered())
	} // with only flagBusy set, the writing goroutine picks up the new bytes
}

// uncork clears flagCorked and resumes writing the write buffer.
func (c *Conn) uncork(t *Turn) {
	c.mu.Lock()
	flags := c.flags.And(^flagCorked)
	switch {
	case flags&flagClosed != 0 || c.out == nil || c.out.buffered() == 0:
	case c.ext != nil && c.ext.stream != nil:
		defer c.ext.stream.growWindow(t, 0)
	case flags&flagPortable != 0:
		c.ext.std.startWriter()
	case flags&(flagBusy|flagFull) == 0:
		c.flags.Or(flagFull)
		c.updateInterest()
	}
	c.mu.Unlock()
}

// writev writes up to maxGather buffers in one system call. A short write returns errAgain, because
// it means that the send buffer is full.
func (c *Conn) writev(fd int32, bufs [][]byte) (int, error) {
	bufs = bufs[:min(len(bufs), maxGather)]
	want := 0
	for _, b := range bufs {
		want += len(b)
	}
	n, err := sysWritev(fd, bufs, c.endsRecord(want))
	if n < want {
		err = shortWriteError(err)
	}
	return n, err
}

// shortWriteError returns the error to report for a short write: err, or errAgain if err is nil.
func shortWriteError(err error) error {
	if err == nil {
		return errAgain
	}
	return err
}

// requeueUnwritten puts the unwritten bytes in o ahead of any output that other goroutines added
// during the write, and then continues writing. The caller must have set flagBusy and must not hold
// mu.
func (c *Conn) requeueUnwritten(t *Turn, o *outputBuffer, err error) {
	o.dropSegments()
	c.mu.Lock()
	if o.size > 0 {
		if added := c.out; added != nil {
			o.left = append(o.left, added.left...)
			o.size += added.size
			o.segs = append(o.segs, added.segs...)
			clear(added.left)
			added.left, added.size = added.left[:0], 0
			added.dropSegments()
			c.out, o = o, added
		} else {
			c.out, o = o, nil
		}
	}
	c.writeBufferedAndUnlock(t, err)
	if o != nil {
		t.putOutput(o)
	}
}

// writeBufferedAndUnlock writes the write buffer until it is empty or the kernel accepts no more.
// The argument err is the result of the preceding write, if any. It must be called with mu held and
// flagBusy set. It clears the flag and unlocks mu.
func (c *Conn) writeBufferedAndUnlock(t *Turn, err error) {
	for err == nil && c.out != nil && c.out.size > 0 && c.flags.Load()&(flagAborting|flagCorked) == 0 {
		o, fd := c.out, c.fd
		// Other goroutines may append to the write buffer during the write. That is safe, because
		// appending neither moves nor changes the bytes that bufs refers to.
		bufs := o.gather(t.bufs[:0])
		c.mu.Unlock()
		var n int
		t.calls.Writes++
		n, err = c.writev(fd, bufs)
		clear(bufs)
		t.bufs = bufs
		c.mu.Lock()
		o.advance(n)
	}
	c.flags.And(^flagBusy)
	c.recordWriteResult(t, err)
	attend := c.flags.Load()&(flagClosing|flagAborting|flagBroken) != 0 && c.setFlags(flagQueued)
	c.mu.Unlock()
	if attend {
		c.loop.enqueueConn(c)
	}
}

// drain resumes writing the write buffer when the socket becomes writable.
func (c *Conn) drain(t *Turn) {
	// The limit keeps one connection from occupying the loop. flagFull stays set while output is
	// waiting, so another event follows for the rest.
	for range maxRefills {
		c.mu.Lock()
		if c.flags.Load()&(flagFull|flagBusy) != flagFull {
			c.mu.Unlock()
			return
		}
		c.flags.Or(flagBusy)
		c.writeBufferedAndUnlock(t, nil)
		if !c.refill(t) {
			break
		}
	}
	if c.handler != nil && c.flags.Load()&(flagFull|flagCorked|flagsNoSend) == 0 {
		c.handler.Drained(t)
	}
}

// recordWriteResult updates the flags, write buffer size and epoll event mask after a write. The
// caller must hold mu.
func (c *Conn) recordWriteResult(t *Turn, err error) {
	flags := c.flags.Load()
	switch {
	case err != nil && err != errAgain:
		if c.out != nil {
			c.out.drop()
		}
		c.flags.Or(flagBroken)
	case c.out != nil && c.out.buffered() > 0:
		c.bufferedBytes.Store(c.out.buffered())
		switch flags & (flagFull | flagCorked) {
		case 0:
			c.flags.Or(flagFull)
			c.updateInterest()
		case flagFull | flagCorked: // EPOLLOUT is not needed while corked
			c.flags.And(^flagFull)
			c.updateInterest()
		}
		return
	}
	c.bufferedBytes.Store(0)
	if flags&flagFull != 0 {
		c.flags.And(^flagFull)
		c.updateInterest()
	}
	if c.out != nil && c.out.empty() {
		t.putOutput(c.out)
		c.out = nil
	}
}
