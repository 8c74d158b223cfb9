package cluster

import (
	"encoding/binary"
	"net"
	"slices"
	"sync"
)

const (
	// chunkSize is what short frames are gathered in, in bytes.
	chunkSize = 32 << 10
	// worthLending is the least length of bytes that are not copied.
	worthLending = 2 << 10
	// ShortPost is the length up to which Mesh.Post keeps nothing of a message, in bytes.
	ShortPost = worthLending - 1
)

// chunks are for all outboxes.
var chunks = sync.Pool{New: func() any { return new([chunkSize]byte) }}

// writeQueue is what waits to be written to one connection: frames, as pieces that are written
// behind each other. What is short is copied into chunks; long bytes are lent, so that one message
// goes to several nodes without a copy for each.
type writeQueue struct {
	wake chan struct{} // has a token when there is something to write
	// gives what is to be written before that, nil for nothing; itself nil: there never is
	ahead func() []byte

	mu      sync.Mutex
	waiting writeChunks // guarded by mu
}

// writeChunks is pieces, and the chunks that some of them lie in.
type writeChunks struct {
	pieces net.Buffers
	chunks []*[chunkSize]byte // the last one is being filled
	from   int                // of the last chunk: what comes behind is in no piece yet
	to     int
	size   int // of all, in bytes
}

func newWriteQueue() *writeQueue { return &writeQueue{wake: make(chan struct{}, 1)} }

// begin adds the head of a frame whose body has so many bytes. The caller holds mu, as of all
// below.
func (o *writeQueue) begin(kind byte, size int) {
	head := headOf(kind, size)
	o.waiting.copy(head[:])
}

func headOf(kind byte, size int) (head [frameHeader]byte) {
	binary.LittleEndian.PutUint32(head[:], uint32(size+1))
	head[4] = kind
	return head
}

func (o *writeQueue) add(kind byte, parts ...[]byte) {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	o.begin(kind, size)
	for _, p := range parts {
		o.waiting.copy(p)
	}
}

// copy adds bytes that may change afterwards.
func (w *writeChunks) copy(b []byte) {
	w.size += len(b)
	for len(b) > 0 {
		if len(w.chunks) == 0 || w.to == chunkSize {
			w.seal()
			w.chunks = append(w.chunks, chunks.Get().(*[chunkSize]byte))
			w.from, w.to = 0, 0
		}
		n := copy(w.chunks[len(w.chunks)-1][w.to:], b)
		w.to += n
		b = b[n:]
	}
}

// lend adds bytes that nobody changes any more.
func (w *writeChunks) lend(b []byte) {
	if len(b) < worthLending {
		w.copy(b)
		return
	}
	w.seal()
	w.pieces = append(w.pieces, b)
	w.size += len(b)
}

// seal makes a piece of what was copied.
func (w *writeChunks) seal() {
	if w.to > w.from {
		w.pieces = append(w.pieces, w.chunks[len(w.chunks)-1][w.from:w.to:w.to])
		w.from = w.to
	}
}

// clear makes room for others.
func (w *writeChunks) clear() {
	const most = 1024 // pieces that are kept room for
	for _, c := range w.chunks {
		chunks.Put(c)
	}
	clear(w.chunks)
	clear(w.pieces)
	if cap(w.pieces) > most {
		w.pieces = nil
	}
	*w = writeChunks{pieces: w.pieces[:0], chunks: w.chunks[:0]}
}

// flush has what is there written.
func (o *writeQueue) flush() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// write writes what waits, all of it at once, until the link ends.
func (l *link) write(what connectionPurpose, o *writeQueue) error {
	var out writeChunks
	for {
		select {
		case <-l.ended:
			return nil
		case <-o.wake:
		}
		o.mu.Lock()
		out, o.waiting = o.waiting, out
		o.mu.Unlock()
		out.seal()
		if o.ahead != nil {
			if first := o.ahead(); first != nil {
				out.pieces = slices.Insert(out.pieces, 0, first)
			}
		}
		if err := writeAll(l.conns[what], out.pieces); err != nil {
			return err
		}
		out.clear()
	}
}

// writeAll writes pieces by one call of the system, where the connection has it.
func writeAll(c net.Conn, pieces net.Buffers) error {
	if counted, ok := c.(countedConn); ok {
		n, err := pieces.WriteTo(bare(counted.Conn))
		counted.t.sent.Add(uint64(n))
		return err
	}
	_, err := pieces.WriteTo(c)
	return err
}
