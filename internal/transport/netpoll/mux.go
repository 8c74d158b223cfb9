package netpoll

import (
	"encoding/binary"
	"io"
	"maps"
	"net"
	"slices"
	"sync/atomic"
)

// Mux multiplexes many connections (streams) over one connection between two nodes. Each stream is
// an ordinary Conn with its own flow control window, so a stream that is not being read does not
// block the rest. All streams belong to the mux's loop. Mux methods must be called on that loop,
// but the streams may be used from any goroutine, like any Conn.
type Mux struct {
	conn    *Conn
	handler MuxHandler
	streams map[uint32]*muxStream
	last    uint32      // number of the most recently opened stream
	closed  atomic.Bool // the underlying connection has closed
	direct  bool        // the streams stand in for client sockets; see ServeStreams
}

// MuxHandler receives the events of one end of a Mux. Its methods are called on the mux's loop.
type MuxHandler interface {
	// Opened returns the handler for a stream that the peer has opened, or nil to refuse it. The
	// hello bytes are valid only during the call.
	Opened(c *Conn, hello []byte) Handler
	// HandleControl handles a message that the peer sent with Mux.SendControl. The bytes are valid
	// only during the call.
	HandleControl(t *Turn, what []byte)
	// Closed is called when the mux has closed, after all of its streams have closed.
	Closed(t *Turn)
}

// LazyMuxHandler is a MuxHandler that closes the streams of a failed Mux at its own pace. Such a
// stream also closes when it is written to or read, and when its alarm fires.
type LazyMuxHandler interface {
	// Failed is called when the underlying connection has closed while streams are open.
	Failed(t *Turn)
}

// Mux frame kinds. A frame header holds the kind (1 byte), the body length (3 bytes) and the stream
// number (4 bytes), in little-endian order.
const (
	muxOpen    = 1 // opens a stream; the body is the hello message
	muxData    = 2 // carries stream data
	muxWindow  = 3 // increases the flow control window; the body is a uint32 byte count
	muxEnd     = 4 // closes a stream in both directions
	muxControl = 5 // carries a control message for the peer's MuxHandler

	// MaxMuxFrame is the maximum size of a frame body: 16 MiB minus one byte.
	MaxMuxFrame = 1<<24 - 1

	muxHead = 8
	// muxWindowSize is the flow control window of each stream: the maximum number of bytes that may
	// be sent before the peer confirms them.
	muxWindowSize = 64 << 10
)

// muxStream drives a connection that is carried by a Mux and has no descriptor of its own.
type muxStream struct {
	conn   Conn
	ext    rareConnFields // of conn
	mux    *Mux
	number uint32
	ended  bool // owned by the loop; the peer has closed the stream
	// unacked is the number of received bytes not yet confirmed by a window update. It is owned by
	// the loop.
	unacked int32
	window  int32 // guarded by c.mu; remaining send window, in bytes
}

// Multiplex turns conn into one end of a Mux owned by the loop. The callback begin runs on the loop
// and must return the handler for the new Mux. Multiplex may be called from any goroutine.
func (l *Loop) Multiplex(conn net.Conn, begin func(k *Mux) MuxHandler) error {
	return l.Adopt(&AdoptedConn{Conn: conn, Open: func(c *Conn) Handler {
		k := &Mux{conn: c, streams: map[uint32]*muxStream{}}
		k.handler = begin(k)
		return k
	}})
}

// Open opens a stream, and calls the function begin to create the stream's handler. The hello
// message, at most MaxMuxFrame bytes, is passed to the peer's MuxHandler.Opened.
func (m *Mux) Open(t *Turn, hello []byte, begin func(c *Conn) Handler) {
	m.last++
	c := m.newStream(m.last)
	m.send(t, muxOpen, m.last, hello)
	c.handler = begin(c)
}

// SendControl sends a message of at most MaxMuxFrame bytes to the peer's MuxHandler.
func (m *Mux) SendControl(t *Turn, what []byte) { m.send(t, muxControl, 0, what) }

// Close closes the mux and all of its streams.
func (m *Mux) Close() { m.conn.Abort() }

// Handler returns the handler of the mux itself.
func (m *Mux) Handler() MuxHandler { return m.handler }

// Each calls visit with the handler of every open stream.
func (m *Mux) Each(visit func(Handler)) {
	for _, v := range m.streams {
		if v.conn.handler != nil {
			visit(v.conn.handler)
		}
	}
}

// Stream returns the handler of the open stream with the given number, or nil.
func (m *Mux) Stream(number uint32) Handler {
	if v := m.streams[number]; v != nil {
		return v.conn.handler
	}
	return nil
}

// StreamNumber returns the number that identifies a stream at both ends of its Mux. The connection
// must be Multiplexed.
func (c *Conn) StreamNumber() uint32 { return c.ext.stream.number }

// Multiplexed reports whether the connection is a stream of a Mux between two nodes.
func (c *Conn) Multiplexed() bool {
	return c.ext != nil && c.ext.stream != nil && !c.ext.stream.mux.direct
}

// Mux returns the Mux that carries the connection, or nil.
func (c *Conn) Mux() *Mux {
	if !c.Multiplexed() {
		return nil
	}
	return c.ext.stream.mux
}

// MuxFailed reports whether the connection is a stream whose Mux closed before the peer had closed
// the stream. It must be called on the connection's loop.
func (c *Conn) MuxFailed() bool {
	return c.Multiplexed() && c.Mux().closed.Load() && !c.ext.stream.ended
}

// SetRemote sets the address that RemoteAddr returns. It must be called before the connection has a
// handler.
func (c *Conn) SetRemote(a net.Addr) { c.extend().remote = &a }

// newStream creates and registers the Conn for the stream with the given number.
func (m *Mux) newStream(number uint32) *Conn {
	l := m.conn.loop
	ln := l.poller.adoptedListener()
	ln.conns.Add(1)
	l.conns.Add(1)
	stream := &muxStream{mux: m, number: number, window: muxWindowSize}
	stream.ext.stream = stream
	c := &stream.conn
	c.loop = l
	c.fd = -1
	c.ext = &stream.ext
	c.flags.Store(uint32(ln.index) << listenerShift)
	m.streams[number] = stream
	return c
}

// beginFrame reserves arena space for a frame with an n-byte body and writes the frame header.
func (m *Mux) beginFrame(t *Turn, kind byte, number uint32, n int) []byte {
	b := binary.LittleEndian.AppendUint32(t.Begin(muxHead+n), uint32(kind)|uint32(n)<<8)
	return binary.LittleEndian.AppendUint32(b, number)
}

func (m *Mux) send(t *Turn, kind byte, number uint32, body []byte) {
	m.conn.queue(t, t.End(append(m.beginFrame(t, kind, number, len(body)), body...)))
}

// Data implements Handler for the underlying connection.
func (m *Mux) Data(t *Turn, b []byte) (used int, err error) {
	for len(b)-used >= muxHead {
		head, number := binary.LittleEndian.Uint32(b[used:]), binary.LittleEndian.Uint32(b[used+4:])
		end := used + muxHead + int(head>>8)
		if end > len(b) {
			break
		}
		m.handleFrame(t, byte(head), number, b[used+muxHead:end:end])
		used = end
	}
	return used, nil
}

// handleFrame handles one received frame.
func (m *Mux) handleFrame(t *Turn, kind byte, number uint32, body []byte) {
	l, v := m.conn.loop, m.streams[number]
	switch {
	case kind == muxControl:
		m.handler.HandleControl(t, body)
	case kind == muxOpen && v == nil:
		c := m.newStream(number)
		c.handler = m.handler.Opened(c, body)
		if c.handler == nil {
			l.release(c)
		}
	case v == nil: // the stream was closed locally, and the peer has been sent muxEnd
	case kind == muxData:
		v.handleData(t, body)
	case kind == muxWindow && len(body) == 4:
		v.growWindow(t, int(binary.LittleEndian.Uint32(body)))
	case kind == muxEnd:
		v.ended = true
		v.closeIfEnded()
		if v.conn.handler != nil {
			// The peer has closed the stream, but the stream is still open here because it is
			// paused. It might never resume, so set an alarm that gives its handler a chance to
			// close it.
			l.wheel.set(&v.conn, l.poller.options.Linger)
		}
	}
}

// Drained implements Handler.
func (m *Mux) Drained(*Turn) {}

// Alarm implements Handler.
func (m *Mux) Alarm(*Turn) {}

// Closed implements Handler.
func (m *Mux) Closed(t *Turn, err error) {
	l := m.conn.loop
	m.closed.Store(true)
	lazy, ok := m.handler.(LazyMuxHandler)
	if ok && len(m.streams) > 0 && !l.poller.stopping.Load() {
		l.failedMuxes[m] = true
		lazy.Failed(t)
		return
	}
	m.abortStreams(err)
	m.handler.Closed(t)
}

func (m *Mux) abortStreams(err error) {
	for _, v := range m.streams {
		m.conn.loop.abort(&v.conn, err)
	}
}

// Len returns the number of open streams.
func (m *Mux) Len() int { return len(m.streams) }

// StreamNumbers returns the numbers of the open streams, in no particular order.
func (m *Mux) StreamNumbers() []uint32 {
	return slices.AppendSeq(make([]uint32, 0, len(m.streams)), maps.Keys(m.streams))
}

// AbortStream closes a stream, if it is open, and calls its handler before it returns.
func (m *Mux) AbortStream(number uint32) {
	if v := m.streams[number]; v != nil {
		m.conn.loop.abort(&v.conn, ErrBroken)
	}
}

// IsOrphaned reports whether the connection is a stream whose Mux has closed.
func (c *Conn) IsOrphaned() bool {
	return c.ext != nil && c.ext.stream != nil && c.ext.stream.mux.closed.Load()
}

// handleData appends b to the stream's unconsumed input and passes it to the handler, unless the
// stream is paused.
func (m *muxStream) handleData(t *Turn, b []byte) {
	c, l := &m.conn, m.mux.conn.loop
	flags := c.flags.Load()
	if c.handler == nil || flags&flagsNoSend != 0 {
		return
	}
	m.unacked += int32(len(b))
	if in := c.in.Load(); in != nil || flags&flagHeld != 0 {
		if in == nil {
			c.keepInput(b)
		} else {
			if in.used > 0 {
				in.buf, in.used = in.buf[:copy(in.buf, in.unconsumed())], 0
			}
			in.setBuffer(append(growBuffer(in.buf, len(b)), b...))
		}
		b = c.in.Load().unconsumed()
	}
	if flags&flagHeld == 0 {
		l.deliverInput(c, b)
	}
	m.sendWindowUpdate(t)
}

// sendWindowUpdate confirms the received bytes to the peer once they take up half of the flow
// control window. It sends nothing if the stream is paused or closed. Afterwards, it closes the
// stream if the peer has closed its end and no input remains.
func (m *muxStream) sendWindowUpdate(t *Turn) {
	if m.unacked >= muxWindowSize/2 && m.conn.flags.Load()&(flagHeld|flagClosed) == 0 {
		m.mux.send(t, muxWindow, m.number, binary.LittleEndian.AppendUint32(nil, uint32(m.unacked)))
		m.unacked = 0
	}
	m.closeIfEnded()
}

// closeIfEnded closes the stream if the peer has closed it and all input has been passed to the
// handler.
func (m *muxStream) closeIfEnded() {
	if m.ended && m.conn.flags.Load()&(flagHeld|flagClosed) == 0 {
		m.mux.conn.loop.abort(&m.conn, io.EOF)
	}
}

// flush sends as much pending output as the window allows.
func (m *muxStream) flush(t *Turn) {
	c := &m.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.out
	if o == nil || len(o.segs) == 0 {
		return
	}
	if c.flags.Load()&(flagBroken|flagClosed) != 0 {
		o.drop()
		return
	}
	if m.mux.closed.Load() {
		o.drop()
		if c.setFlags(flagAborting | flagQueued) {
			c.loop.enqueueConn(c)
		}
		return
	}
	n := 0
	for _, s := range o.segs {
		n += s.Len()
	}
	if o.size > 0 || n > int(m.window) || c.flags.Load()&flagCorked != 0 {
		c.bufferSegments(t, o)
		m.sendBuffered(t)
		return
	}
	b := m.mux.beginFrame(t, muxData, m.number, n)
	for _, s := range o.segs {
		b = append(b, s.Bytes()...)
	}
	m.mux.conn.queue(t, t.End(b))
	m.window -= int32(n)
	o.dropSegments()
	// The write buffer is empty here. The call accounts for any waiting output, and frees the
	// output buffer if there is none.
	m.sendBuffered(t)
}

// sendBuffered sends as much of the write buffer as the window allows. The caller must hold c.mu.
func (m *muxStream) sendBuffered(t *Turn) {
	c := &m.conn
	o := c.out
	for o.size > 0 && m.window > 0 && c.flags.Load()&flagCorked == 0 {
		b := o.left[0].b[o.head:]
		b = b[:min(len(b), int(m.window))]
		m.mux.send(t, muxData, m.number, b)
		m.window -= int32(len(b))
		o.advance(len(b))
	}
	c.bufferedBytes.Store(o.buffered())
	if o.empty() {
		c.out = nil
		t.putOutput(o)
	}
}

// growWindow adds n bytes to the send window and resumes sending.
func (m *muxStream) growWindow(t *Turn, n int) {
	c := &m.conn
	c.mu.Lock()
	m.window += int32(n)
	waited := c.bufferedBytes.Load() > 0
	if waited {
		m.sendBuffered(t)
		c.mu.Unlock()
		for c.refill(t) { // until the window is used up
		}
		c.mu.Lock()
	}
	drained := waited && c.bufferedBytes.Load() == 0
	attend := drained && c.flags.Load()&flagClosing != 0 && c.setFlags(flagQueued)
	c.mu.Unlock()
	switch {
	case attend:
		c.loop.enqueueConn(c)
	case drained && c.handler != nil && c.flags.Load()&flagsNoSend == 0:
		c.handler.Drained(t)
	}
}

// close unregisters the stream and notifies the peer. It must be called on the loop with c.mu held.
func (m *muxStream) close() {
	delete(m.mux.streams, m.number)
	if l := m.conn.loop; len(m.mux.streams) == 0 && l.failedMuxes[m.mux] {
		delete(l.failedMuxes, m.mux)
		l.Do(m.mux.handler.Closed)
	}
	if !m.ended && !m.mux.closed.Load() {
		m.mux.send(&m.conn.loop.turn, muxEnd, m.number, nil)
	}
}
