package bench

// backlogMax limits the unwritten bytes buffered for one client. A publisher that reaches the limit
// stops sending. If that makes it send a scheduled message late, the delay counts toward the
// message's latency.
const backlogMax = 256 << 10

// write encodes packets for the client's transport and writes them, buffering any bytes that the
// socket does not accept.
func (e *eventLoop) write(c *client, b []byte) {
	e.counters.BytesOut += uint64(len(b))
	if c.buffers != nil && c.buffers.codec != nil {
		e.framed = c.buffers.codec.wrap(e.framed[:0], b)
		b = e.framed
	}
	e.writeRaw(c, b)
}

// writeRaw is like write but skips the transport encoding.
func (e *eventLoop) writeRaw(c *client, b []byte) {
	if c.buffers != nil && len(c.buffers.out) > 0 {
		c.buffers.out = append(c.buffers.out, b...)
		return
	}
	n, no := sysWrite(c.fd, b)
	if no == wouldBlock || no == interrupted {
		n, no = 0, 0
	}
	if no != 0 {
		e.fail(c, "write: "+no.Error())
		return
	}
	if n == len(b) {
		return
	}
	if c.buffers == nil {
		c.buffers = &clientBuffers{}
	}
	c.buffers.out = append(c.buffers.out, b[n:]...)
	if c.flags&flagBlocked == 0 {
		c.flags |= flagBlocked
		e.poll.modify(c.fd, e.number(c), readable|writable)
	}
}

// drain writes the client's buffered output to the socket.
func (e *eventLoop) drain(c *client) {
	w := c.buffers
	n, no := sysWrite(c.fd, w.out)
	if no == wouldBlock || no == interrupted {
		return
	}
	if no != 0 {
		e.fail(c, "write: "+no.Error())
		return
	}
	w.out = w.out[:copy(w.out, w.out[n:])]
	if len(w.out) > 0 {
		return
	}
	w.out = nil
	c.flags &^= flagBlocked
	e.poll.modify(c.fd, e.number(c), readable)
	if len(w.in) == 0 && w.codec == nil {
		c.buffers = nil
	}
	if e.groups[c.group].Publisher {
		e.dirty = append(e.dirty, e.number(c))
	}
}

// backlog returns the number of buffered bytes that have not been written to the socket.
func (c *client) backlog() int {
	if c.buffers == nil {
		return 0
	}
	return len(c.buffers.out)
}
