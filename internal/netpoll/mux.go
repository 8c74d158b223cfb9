package netpoll

import (
	"encoding/binary"
	"io"
	"net"
)

// Mux carries many connections over one, between two nodes. Each is a Conn like others: one that
// does not read holds up no other, as no more is sent to it than the other side has room for. All
// of them belong to the loop of the mux. A mux is used by its loop alone; only its connections are
// for everybody.
type Mux struct {
	conn    *Conn
	handler MuxHandler
	streams map[uint32]*muxStream
	last    uint32 // number of the connection that was opened last
	over    bool   // the connection beneath has ended
}

// MuxHandler is what a side of a mux does with it. Its methods are called by the loop.
type MuxHandler interface {
	// Opened gives the handler of a connection that the other side has opened; nil: it is not
	// taken. hello is valid during the call.
	Opened(c *Conn, hello []byte) Handler
	// Told takes what the other side told. It is valid during the call.
	Told(t *Turn, what []byte)
	// Closed says that the mux has ended, after its connections.
	Closed(t *Turn)
}

// Frames of a mux begin with their kind (1 byte), the length of their body (3) and the number of
// the connection (4), little-endian.
const (
	muxOpen   = 1 // hello
	muxData   = 2 // bytes
	muxWindow = 3 // uint32: there is room for so many bytes more
	muxEnd    = 4 // the connection has ended: nothing more comes, and nothing is taken
	muxTell   = 5 // for the handler of the other side

	// MaxMuxFrame is the most bytes of a body: 16 MiB less one.
	MaxMuxFrame = 1<<24 - 1

	muxHead = 8
	// muxRoom is how many bytes may be on their way on each connection that the other side has not
	// taken yet.
	muxRoom = 64 << 10
)

// muxStream drives a connection that is carried by a Mux and has no descriptor of its own.
type muxStream struct {
	c      *Conn
	mux    *Mux
	number uint32
	ended  bool // owned by the loop: the other side has ended it
	// owned by the loop: bytes that have come, and of which the other side has not heard that they
	// were taken
	owed int
	room int // guarded by c.mu: how many bytes the other side has room for
}

// Multiplex makes a connection one side of a mux, which belongs to the loop. begin is called there,
// and gives the handler. From any goroutine.
func (l *Loop) Multiplex(conn net.Conn, begin func(k *Mux) MuxHandler) error {
	return l.Adopt(&AdoptedConn{Conn: conn, Open: func(c *Conn) Handler {
		k := &Mux{conn: c, streams: map[uint32]*muxStream{}}
		k.handler = begin(k)
		return k
	}})
}

// Open opens a connection, with a hello for the handler of the other side. begin gives its handler.
// The hello has MaxMuxFrame bytes at most.
func (k *Mux) Open(t *Turn, hello []byte, begin func(c *Conn) Handler) {
	k.last++
	c := k.newStream(k.last)
	k.send(t, muxOpen, k.last, hello)
	c.handler = begin(c)
}

// Tell tells the handler of the other side something, of MaxMuxFrame bytes at most.
func (k *Mux) Tell(t *Turn, what []byte) { k.send(t, muxTell, 0, what) }

// Close ends the mux, and with it all its connections.
func (k *Mux) Close() { k.conn.Abort() }

// Each visits the handlers of all connections that the mux carries.
func (k *Mux) Each(visit func(Handler)) {
	for _, v := range k.streams {
		if v.c.handler != nil {
			visit(v.c.handler)
		}
	}
}

// Multiplexed tells whether the connection is one of a mux.
func (c *Conn) Multiplexed() bool { return c.ext != nil && c.ext.stream != nil }

// SetRemote says what RemoteAddr gives. Only before the connection has its handler.
func (c *Conn) SetRemote(a net.Addr) { c.extend().remote = &a }

// newStream makes a connection.
func (k *Mux) newStream(number uint32) *Conn {
	l := k.conn.loop
	ln := l.poller.adopter()
	ln.conns.Add(1)
	l.conns.Add(1)
	all := &struct {
		Conn
		rareConnFields
		muxStream
	}{}
	c := &all.Conn
	c.loop, c.fd, c.ext = l, -1, &all.rareConnFields
	c.flags.Store(uint32(ln.index) << listenerShift)
	all.muxStream = muxStream{c: c, mux: k, number: number, room: muxRoom}
	c.ext.stream = &all.muxStream
	k.streams[number] = c.ext.stream
	return c
}

// frame begins a frame whose body has n bytes.
func (k *Mux) frame(t *Turn, kind byte, number uint32, n int) []byte {
	b := binary.LittleEndian.AppendUint32(t.Begin(muxHead+n), uint32(kind)|uint32(n)<<8)
	return binary.LittleEndian.AppendUint32(b, number)
}

func (k *Mux) send(t *Turn, kind byte, number uint32, body []byte) {
	k.conn.queue(t, t.End(append(k.frame(t, kind, number, len(body)), body...)))
}

// Data implements Handler for the connection beneath.
func (k *Mux) Data(t *Turn, b []byte) (used int, err error) {
	for len(b)-used >= muxHead {
		head, number := binary.LittleEndian.Uint32(b[used:]), binary.LittleEndian.Uint32(b[used+4:])
		end := used + muxHead + int(head>>8)
		if end > len(b) {
			break
		}
		k.take(t, byte(head), number, b[used+muxHead:end:end])
		used = end
	}
	return used, nil
}

// take handles a frame.
func (k *Mux) take(t *Turn, kind byte, number uint32, body []byte) {
	l, v := k.conn.loop, k.streams[number]
	switch {
	case kind == muxTell:
		k.handler.Told(t, body)
	case kind == muxOpen && v == nil:
		c := k.newStream(number)
		if c.handler = k.handler.Opened(c, body); c.handler == nil {
			l.release(c)
		}
	case v == nil: // it has ended here, and the other side hears of it
	case kind == muxData:
		v.received(t, body)
	case kind == muxWindow && len(body) == 4:
		v.proceed(t, int(binary.LittleEndian.Uint32(body)))
	case kind == muxEnd:
		v.ended = true
		if v.finish(); v.c.handler != nil {
			// it is paused, and whatever it waits for may never come
			l.wheel.set(v.c, l.poller.options.Linger)
		}
	}
}

// Drained implements Handler.
func (k *Mux) Drained(*Turn) {}

// Alarm implements Handler.
func (k *Mux) Alarm(*Turn) {}

// Closed implements Handler.
func (k *Mux) Closed(t *Turn, err error) {
	k.over = true
	for _, v := range k.streams {
		k.conn.loop.abort(v.c, err)
	}
	k.handler.Closed(t)
}

// received presents what has come, after what was not used before.
func (v *muxStream) received(t *Turn, b []byte) {
	c, l := v.c, v.mux.conn.loop
	flags := c.flags.Load()
	if c.handler == nil || flags&flagsMute != 0 {
		return
	}
	v.owed += len(b)
	if in := c.in.Load(); in != nil || flags&flagHeld != 0 {
		if in == nil {
			c.keepInput(b)
		} else {
			if in.used > 0 {
				in.buf, in.used = in.buf[:copy(in.buf, in.rest())], 0
			}
			in.hold(append(growBuffer(in.buf, len(b)), b...))
		}
		b = c.in.Load().rest()
	}
	if flags&flagHeld == 0 {
		l.present(c, b)
	}
	v.taken(t)
}

// taken tells the other side that there is room again, when that is worth a frame, unless the
// handler takes nothing.
func (v *muxStream) taken(t *Turn) {
	if v.owed >= muxRoom/2 && v.c.flags.Load()&(flagHeld|flagClosed) == 0 {
		v.mux.send(t, muxWindow, v.number, binary.LittleEndian.AppendUint32(nil, uint32(v.owed)))
		v.owed = 0
	}
	v.finish()
}

// finish ends a connection that the other side has ended, when the handler has had everything.
func (v *muxStream) finish() {
	if v.ended && v.c.flags.Load()&(flagHeld|flagClosed) == 0 {
		v.mux.conn.loop.abort(v.c, io.EOF)
	}
}

// flush sends what is pending, as far as there is room.
func (v *muxStream) flush(t *Turn) {
	c := v.c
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
	n := 0
	for _, s := range o.segs {
		n += s.Len()
	}
	if o.size > 0 || n > v.room || c.flags.Load()&flagCorked != 0 {
		c.keepSegments(t, o)
		v.pour(t)
		return
	}
	b := v.mux.frame(t, muxData, v.number, n)
	for _, s := range o.segs {
		b = append(b, s.Bytes()...)
	}
	v.mux.conn.queue(t, t.End(b))
	v.room -= n
	o.dropSegments()
	c.out = nil
	t.giveOutput(o)
}

// pour sends what is left, as far as there is room. The caller holds c.mu.
func (v *muxStream) pour(t *Turn) {
	c := v.c
	o := c.out
	for o.size > 0 && v.room > 0 && c.flags.Load()&flagCorked == 0 {
		b := o.left[0].b[o.head:]
		b = b[:min(len(b), v.room)]
		v.mux.send(t, muxData, v.number, b)
		v.room -= len(b)
		o.wrote(len(b))
	}
	c.waits.Store(clampSize(o.size))
	if o.empty() {
		c.out = nil
		t.giveOutput(o)
	}
}

// proceed goes on sending, as the other side has room for n bytes more.
func (v *muxStream) proceed(t *Turn, n int) {
	c := v.c
	c.mu.Lock()
	v.room += n
	waited := c.waits.Load() > 0
	if waited {
		v.pour(t)
	}
	drained := waited && c.waits.Load() == 0
	attend := drained && c.flags.Load()&flagClosing != 0 && c.set(flagAttend)
	c.mu.Unlock()
	switch {
	case attend:
		c.loop.attend(c)
	case drained && c.handler != nil && c.flags.Load()&flagsMute == 0:
		c.handler.Drained(t)
	}
}

// close tells the other side that the connection has ended. By the loop, which holds c.mu.
func (v *muxStream) close() {
	delete(v.mux.streams, v.number)
	if !v.ended && !v.mux.over {
		v.mux.send(&v.c.loop.turn, muxEnd, v.number, nil)
	}
}
