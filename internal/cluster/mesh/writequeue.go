package mesh

import (
	"encoding/binary"
	"net"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

const (
	// chunkSize is the size in bytes of the pooled buffers into which small frames are copied.
	chunkSize = 32 << 10
	// minZeroCopySize is the smallest size, in bytes, at which data is queued by reference instead
	// of being copied.
	minZeroCopySize = 2 << 10
	// ShortPost is the size in bytes up to which Mesh.Post copies a message instead of retaining
	// it.
	ShortPost = minZeroCopySize - 1
)

// chunks is the buffer pool shared by all write queues.
var chunks = sync.Pool{New: func() any { return new([chunkSize]byte) }}

// writeQueue holds the frames waiting to be written to one connection. Small data is copied into
// chunks. Large data is queued by reference, so that a message can be sent to several nodes without
// a copy for each.
type writeQueue struct {
	wake chan struct{} // signaled when there is data to write
	// prefix is optional. It returns bytes to write before each batch, or nil if there are none.
	prefix func() []byte

	mu      sync.Mutex
	waiting writeChunks // guarded by mu
}

// writeChunks is a list of byte slices for one vectored write, together with the pooled chunks that
// back some of them.
type writeChunks struct {
	pieces net.Buffers
	chunks []*[chunkSize]byte // the last chunk is being filled
	// The next two fields are offsets into the last chunk. The bytes in the range [from, to) have
	// been copied there, but have not been added to w.pieces yet; see seal.
	from   int
	to     int
	size   int    // total size, in bytes
	frames uint64 // number of frames
}

func newWriteQueue() *writeQueue { return &writeQueue{wake: make(chan struct{}, 1)} }

// begin adds the header of a frame whose body has the given size. Like add, it must be called with
// mu held.
func (q *writeQueue) begin(kind byte, size int) {
	head := encodeFrameHeader(kind, size)
	q.waiting.copy(head[:])
	q.waiting.frames++
}

func encodeFrameHeader(kind byte, size int) (head [frameHeader]byte) {
	binary.LittleEndian.PutUint32(head[:], uint32(size+1))
	head[4] = kind
	return head
}

func (q *writeQueue) add(kind byte, parts ...[]byte) {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	q.begin(kind, size)
	for _, p := range parts {
		q.waiting.copy(p)
	}
}

// copy appends a copy of b, so the caller may reuse b.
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

// appendShared appends b by reference, or copies it if it is smaller than minZeroCopySize. The
// caller must not modify b afterwards.
func (w *writeChunks) appendShared(b []byte) {
	if len(b) < minZeroCopySize {
		w.copy(b)
		return
	}
	w.seal()
	w.pieces = append(w.pieces, b)
	w.size += len(b)
}

// seal adds a new piece to w.pieces. The piece holds the bytes that were copied since seal was last
// called.
func (w *writeChunks) seal() {
	if w.to > w.from {
		w.pieces = append(w.pieces, w.chunks[len(w.chunks)-1][w.from:w.to:w.to])
		w.from = w.to
	}
}

// prependBytes inserts b at the front of w.pieces. With TLS, each piece costs one record and one
// system call. If the first piece is small, b and that piece are therefore copied into buf to form
// a single piece. prependBytes returns buf, which can be reused after the write.
func (w *writeChunks) prependBytes(buf, b []byte) []byte {
	if len(w.pieces) == 0 || len(w.pieces[0]) > readSize {
		w.pieces = slices.Insert(w.pieces, 0, b)
		return buf
	}
	w.pieces[0] = append(append(buf, b...), w.pieces[0]...)
	return w.pieces[0]
}

// clear empties the list and returns its chunks to the pool.
func (w *writeChunks) clear() {
	const limit = 1024 // largest capacity of pieces that is kept for reuse
	for _, c := range w.chunks {
		chunks.Put(c)
	}
	clear(w.chunks)
	clear(w.pieces)
	if cap(w.pieces) > limit {
		w.pieces = nil
	}
	*w = writeChunks{pieces: w.pieces[:0], chunks: w.chunks[:0]}
}

// flush wakes the writer goroutine. It does not block.
func (q *writeQueue) flush() {
	wake.Signal(q.wake)
}

// write writes the queued frames to one connection in batches, until the link ends or a write
// fails.
func (l *link) write(what connectionPurpose, o *writeQueue) error {
	var out writeChunks
	var joined []byte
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
		l.peer.traffic.frames.Add(out.frames)
		if o.prefix != nil {
			if first := o.prefix(); first != nil {
				joined = out.prependBytes(joined[:0], first)
			}
		}
		if err := writeAll(l.conns[what], out.pieces); err != nil {
			return err
		}
		out.clear()
	}
}

// writeAll writes all pieces, using a vectored write if the connection supports it.
func writeAll(c net.Conn, pieces net.Buffers) error {
	if counted, ok := c.(countedConn); ok {
		n, err := pieces.WriteTo(unwrapSocket(counted.Conn))
		counted.t.sent.Add(uint64(n))
		return err
	}
	_, err := pieces.WriteTo(c)
	return err
}
