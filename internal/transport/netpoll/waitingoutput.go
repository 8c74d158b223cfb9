package netpoll

// On a slow link, a response must not wait behind megabytes of messages. A connection therefore
// gives its socket only as much data as the socket can send soon. Once the socket is full, further
// output waits unframed and unencrypted, so that SendUrgent can still get ahead of it.
//
// An urgent send thus waits only behind the data in the kernel (maxUnsent bytes and one record),
// about outputQuantum bytes in the write buffer, and the rest of the sends that crossed these
// limits. A record is a run of writes that ends with MSG_EOR; see Conn.endsRecord.

const (
	// maxUnsent is TCP_NOTSENT_LOWAT: a socket takes no more while it has this many unsent bytes.
	maxUnsent = 16 << 10
	// outputQuantum is the number of bytes after which a connection is written within a turn. It is
	// also the amount of waiting output that is passed on at a time.
	outputQuantum = 16 << 10
	// recordSize is the number of bytes after which a write ends a record.
	recordSize = 8 << 10
	// maxWaitingPiece is the size up to which small sends are joined while they wait.
	maxWaitingPiece = outputQuantum / 4
	// maxRefills is how many times one event lets a connection write outputQuantum bytes.
	maxRefills = 16
)

// waitingPiece is output that an urgent send can overtake.
type waitingPiece struct {
	outputPiece
	isContinuation bool // nothing may come between it and the previous output
}

// sendKind says where a send goes if output is waiting.
type sendKind uint8

const (
	sendInOrder sendKind = iota
	sendContinuation
	sendUrgent
)

// SendUrgent is like Send, but s goes ahead of the output that waits for a slow peer. Urgent sends
// stay in order among themselves.
func (c *Conn) SendUrgent(t *Turn, s ArenaSlice) { c.send(t, s, sendUrgent) }

// SendContinuation is like Send for the next part of a packet, which SendUrgent never interrupts.
// The caller must not call SendUrgent before it has sent the last part.
func (c *Conn) SendContinuation(t *Turn, s ArenaSlice) { c.send(t, s, sendContinuation) }

// endsRecord counts a write of n bytes, and reports whether it should have the flag MSG_EOR. Linux
// checks maxUnsent only when it starts a new socket buffer, and otherwise fills the last one up to
// 64 KiB. The flag ends that buffer. Setting it on every write would keep small ones from sharing a
// TCP segment. The caller must have set flagBusy.
func (c *Conn) endsRecord(n int) bool {
	c.written += uint16(n)
	return int(c.written%recordSize) < n
}

// mustWait reports whether new output has to wait. The caller must hold mu, and c.out must be set.
func (c *Conn) mustWait() bool {
	if o := c.out; o.waitingSize > 0 || o.size < outputQuantum/2 {
		return o.waitingSize > 0
	}
	flags := c.flags.Load()
	return flags&flagCorked == 0 && (flags&(flagFull|flagPortable) != 0 || c.ext != nil && c.ext.stream != nil)
}

// appendWaiting adds s to the waiting output. The caller must hold mu.
func (c *Conn) appendWaiting(t *Turn, s ArenaSlice, isContinuation bool) {
	o := c.out
	o.waitingSize += s.Len()
	c.bufferedBytes.Store(o.buffered())
	if s.Len() >= minSharedSize {
		if b := t.sharedCopy(s); b != nil {
			o.waiting = append(o.waiting, waitingPiece{outputPiece{b, true}, isContinuation})
			return
		}
	}
	b := s.Bytes()
	if n := len(o.waiting); n > 0 && !o.waiting[n-1].shared {
		if last := &o.waiting[n-1]; len(last.b)+len(b) <= cap(last.b) {
			last.b = append(last.b, b...)
			return
		}
	}
	for ; len(b) > 0; isContinuation = true {
		n := min(len(b), largestBuffer)
		o.waiting = append(o.waiting, waitingPiece{outputPiece{b: append(getBuffer(max(n, maxWaitingPiece)), b[:n]...)}, isContinuation})
		b = b[n:]
	}
}

// takeWaiting turns at least size bytes of the waiting output into segments, or all of it. It then
// also takes their continuations.
func (o *outputBuffer) takeWaiting(t *Turn, size int) {
	for len(o.waiting) > 0 && (size > 0 || o.waiting[0].isContinuation) {
		p := o.waiting[0]
		o.waiting[0], o.waiting = waitingPiece{}, o.waiting[1:]
		o.waitingSize, size = o.waitingSize-len(p.b), size-len(p.b)
		if p.shared {
			o.segs = append(o.segs, ShareBytes(p.b))
		} else {
			o.segs = append(o.segs, t.End(append(t.Begin(len(p.b)), p.b...)))
			putBuffer(p.b)
		}
	}
	if len(o.waiting) == 0 {
		o.waiting = nil
	}
}

func (o *outputBuffer) dropWaiting() {
	for _, p := range o.waiting {
		if !p.shared {
			putBuffer(p.b)
		}
	}
	o.waiting, o.waitingSize = nil, 0
}

// refill passes on the next quantum of waiting output if the write buffer is empty, and reports
// whether it did. It must be called on the loop.
func (c *Conn) refill(t *Turn) bool { return c.refillWith(t, outputQuantum) }

// refillWith is like refill, but passes on about size bytes.
func (c *Conn) refillWith(t *Turn, size int) bool {
	c.mu.Lock()
	o := c.out
	if o == nil || o.waitingSize == 0 || o.size > 0 || c.flags.Load()&(flagAborting|flagClosed|flagBroken|flagCorked) != 0 {
		c.mu.Unlock()
		return false
	}
	o.takeWaiting(t, size)
	c.mu.Unlock()
	c.flush(t)
	return true
}
