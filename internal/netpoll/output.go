package netpoll

import "slices"

// outputBuffer is what waits to be written to one connection. A connection has one only while
// something does.
//
// There are two stages, and bytes in left always go before those in segs:
//
//   - segs name bytes in the arenas of turns. The turn that added one has the connection on its
//     dirty list and flushes it at its end, so no segment outlives its arena. Segments of several
//     turns may be mixed. Whoever flushes first takes all of them, but copies them to left first:
//     outside mu, only bytes of one's own arena are certain to stay.
//   - left holds copies, shared by connections that are left the same, of what could not be written
//     when its turn ended: because the kernel was full (flagFull; the loop goes on at EPOLLOUT), or
//     because another goroutine was just writing (flagBusy; that one goes on when it is done).
//
// One goroutine at a time writes, and holds flagBusy instead of the mutex meanwhile: a loop that
// wants to send to a connection which another loop is writing to never waits for a system call.
type outputBuffer struct {
	segs  []ArenaSlice
	first [2]ArenaSlice // where segs starts: most connections need no more
	left  []outputPiece
	head  int           // bytes of left[0] that are written
	size  int           // bytes in left that are not
	next  *outputBuffer // in the free list of a turn
}

// outputPiece is a part of what is left of an output.
type outputPiece struct {
	b []byte
	// other connections have the same bytes; else they are this one's, from package buffer
	shared bool
}

// keep copies b behind what is left.
func (o *outputBuffer) keep(b []byte) {
	o.size += len(b)
	ahead := 0 // more follows what filled a buffer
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

// keepRest keeps what is left of pieces, as Conn.pieces gave them, after their first n bytes.
func (o *outputBuffer) keepRest(t *Turn, pieces [][]byte, n int) {
	headers := len(pieces) - len(o.segs)
	for i, b := range pieces {
		if n >= len(b) {
			n -= len(b)
			continue
		}
		if i < headers {
			o.keep(b[n:])
		} else {
			o.keepSegment(t, o.segs[i-headers], n)
		}
		n = 0
	}
}

// keepSegment keeps a segment but for its first n bytes. Connections that are left the same share
// it.
func (o *outputBuffer) keepSegment(t *Turn, s ArenaSlice, n int) {
	if s.Len()-n >= shareFrom {
		if b := t.share(s); b != nil {
			o.left = append(o.left, outputPiece{b[n:], true})
			o.size += len(b) - n
			return
		}
	}
	o.keep(s.Bytes()[n:])
}

// dropSegments forgets the segments.
func (o *outputBuffer) dropSegments() {
	clear(o.segs)
	o.segs = o.segs[:0]
}

// foreign reports whether another turn than t has added segments.
func (o *outputBuffer) foreign(t *Turn) bool {
	for i := range o.segs {
		if o.segs[i].chunk.turn != t {
			return true
		}
	}
	return false
}

// fragmented reports whether the segments are many and all short, as those of a member of a shared
// group, whose messages lie between those of the others. Copying them is cheaper than having the
// kernel gather them, which takes a second call beyond maxGather.
func (o *outputBuffer) fragmented() bool {
	const many = 16
	return len(o.segs) > many && !slices.ContainsFunc(o.segs, func(s ArenaSlice) bool { return s.Len() >= shareFrom })
}

// wrote drops the first n bytes of left.
func (o *outputBuffer) wrote(n int) {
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

// gather appends up to maxGather pieces of left to bufs.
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

// drop gives everything back.
func (o *outputBuffer) drop() {
	o.wrote(o.size)
	o.dropSegments()
}

// empty reports whether nothing waits.
func (o *outputBuffer) empty() bool { return o.size == 0 && len(o.segs) == 0 }

// pieces returns the segments as they go to the network: over WebSocket they are one frame. The
// result is in t.bufs.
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

// keepSegments moves all segments to left. The caller holds mu.
func (c *Conn) keepSegments(t *Turn, o *outputBuffer) {
	bufs := c.pieces(t, o)
	o.keepRest(t, bufs, 0)
	clear(bufs)
	o.dropSegments()
}

// flush writes what is pending, as far as the kernel takes it and nobody else is writing.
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
		c.keepSegments(t, o)
		c.postpone(o, flags)
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagBusy)
	if o.foreign(t) || o.fragmented() {
		c.keepSegments(t, o)
		c.wrote(t, nil)
		return
	}
	c.out = nil
	fd := c.fd
	c.mu.Unlock()
	t.calls.Writes++
	if len(o.segs) == 1 && c.ext == nil {
		b := o.segs[0].Bytes()
		n, err := sysWrite(fd, b)
		if n < len(b) {
			o.keepSegment(t, o.segs[0], n)
			err = full(err)
		}
		c.rejoin(t, o, err)
		return
	}
	bufs := c.pieces(t, o)
	n, err := writev(fd, bufs)
	o.keepRest(t, bufs, n)
	clear(bufs)
	c.rejoin(t, o, err)
}

// push writes b behind what is left, and before what is pending.
func (c *Conn) push(t *Turn, b []byte) {
	c.mu.Lock()
	flags := c.flags.Load()
	if flags&flagsPostponed != 0 {
		if c.out == nil {
			c.out = t.takeOutput()
		}
		c.out.keep(b)
		c.postpone(c.out, flags)
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagBusy)
	fd := c.fd
	c.mu.Unlock()
	o := t.takeOutput()
	t.calls.Writes++
	n, err := sysWrite(fd, b)
	if n < len(b) {
		o.keep(b[n:])
		err = full(err)
	}
	c.rejoin(t, o, err)
}

// postpone sees to it that somebody writes what was just added to left. The caller holds mu.
func (c *Conn) postpone(o *outputBuffer, flags uint32) {
	switch {
	case flags&(flagBroken|flagClosed) != 0:
		if flags&flagBusy == 0 { // else its buffers are in use
			o.drop()
		}
	case flags&flagCorked != 0:
		c.waits.Store(clampSize(o.size))
	case flags&flagPortable != 0:
		c.ext.std.wake()
	case flags&flagFull != 0:
		c.waits.Store(clampSize(o.size))
	} // flagBusy: the one who writes goes on
}

// uncork goes on as if the peer took bytes again.
func (c *Conn) uncork(t *Turn) {
	c.mu.Lock()
	flags := c.flags.And(^flagCorked)
	switch {
	case flags&flagClosed != 0 || c.out == nil || c.out.size == 0:
	case c.Multiplexed():
		defer c.ext.stream.proceed(t, 0)
	case flags&flagPortable != 0:
		c.ext.std.wake()
	case flags&(flagBusy|flagFull) == 0:
		c.flags.Or(flagFull)
		c.watch()
	}
	c.mu.Unlock()
}

// writev writes as many of bufs as go in one call. A short write is errAgain: the kernel takes less
// than all only when it is full.
func writev(fd int32, bufs [][]byte) (int, error) {
	bufs = bufs[:min(len(bufs), maxGather)]
	want := 0
	for _, b := range bufs {
		want += len(b)
	}
	n, err := sysWritev(fd, bufs)
	if n < want {
		err = full(err)
	}
	return n, err
}

// full is the error of a short write.
func full(err error) error {
	if err == nil {
		return errAgain
	}
	return err
}

// rejoin puts what a write left over, in o, before what others added meanwhile, and goes on. The
// caller holds flagBusy and not mu.
func (c *Conn) rejoin(t *Turn, o *outputBuffer, err error) {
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
	c.wrote(t, err)
	if o != nil {
		t.giveOutput(o)
	}
}

// wrote goes on after a write: with what is left, until the kernel takes no more. It takes the
// connection with mu locked and flagBusy set, and leaves it with both undone.
func (c *Conn) wrote(t *Turn, err error) {
	for err == nil && c.out != nil && c.out.size > 0 && c.flags.Load()&(flagAborting|flagCorked) == 0 {
		o, fd := c.out, c.fd
		// Others may append to left meanwhile, which moves neither the buffers nor what is in them.
		bufs := o.gather(t.bufs[:0])
		c.mu.Unlock()
		var n int
		t.calls.Writes++
		n, err = writev(fd, bufs)
		clear(bufs)
		t.bufs = bufs
		c.mu.Lock()
		o.wrote(n)
	}
	c.flags.And(^flagBusy)
	c.settle(t, err)
	attend := c.flags.Load()&(flagClosing|flagAborting|flagBroken) != 0 && c.set(flagAttend)
	c.mu.Unlock()
	if attend {
		c.loop.attend(c)
	}
}

// drain goes on writing when the kernel takes bytes again.
func (c *Conn) drain(t *Turn) {
	c.mu.Lock()
	if c.flags.Load()&(flagFull|flagBusy) != flagFull {
		c.mu.Unlock()
		return
	}
	c.flags.Or(flagBusy)
	c.wrote(t, nil)
	if c.handler != nil && c.flags.Load()&(flagFull|flagCorked|flagsMute) == 0 {
		c.handler.Drained(t)
	}
}

// settle notes what the last write came to. The caller holds mu.
func (c *Conn) settle(t *Turn, err error) {
	flags := c.flags.Load()
	switch {
	case err != nil && err != errAgain:
		if c.out != nil {
			c.out.drop()
		}
		c.flags.Or(flagBroken)
	case c.out != nil && c.out.size > 0:
		c.waits.Store(clampSize(c.out.size))
		switch flags & (flagFull | flagCorked) {
		case 0:
			c.flags.Or(flagFull)
			c.watch()
		case flagFull | flagCorked: // room in the kernel is no news
			c.flags.And(^flagFull)
			c.watch()
		}
		return
	}
	c.waits.Store(0)
	if flags&flagFull != 0 {
		c.flags.And(^flagFull)
		c.watch()
	}
	if c.out != nil && c.out.empty() {
		t.giveOutput(c.out)
		c.out = nil
	}
}

// clampSize makes a size fit Conn.waits.
func clampSize(n int) int32 { return int32(min(n, 1<<31-1)) }
