package netpoll

import (
	"bytes"
	"unsafe"
)

// Turn is one iteration of an event loop, or one call of Poller.Turn. It holds the arena that
// packets are encoded into, the connections with pending output, and the current time. A Turn
// belongs to one goroutine, and a function that receives one must not retain it after returning.
type Turn struct {
	// State is optional application state that persists across the turns of one loop. Turns outside
	// loops are pooled together with their State.
	State EndOfTurnHook

	loop  *Loop // nil outside loops
	now   int64 // node time in milliseconds; see Now
	awake int64 // awake time in milliseconds; see Awake
	cur   *arenaChunk
	full  []*arenaChunk // filled chunks that precede cur
	calls SyscallCounts // system calls made in this turn
	spare []*arenaChunk // empty chunks for reuse
	used  int           // total bytes used in all chunks
	dirty []*Conn       // connections to flush; may contain duplicates

	budget      int  // see Budget
	isSaturated bool // see IsSaturated

	// unwritten holds the most recent segments that a connection could not write. It lets
	// sharedCopy detect that a second connection needs a copy of the same segment.
	unwritten      [4]unwrittenArenaRange
	unwrittenCount int

	free    *outputBuffer // free list of output buffers
	nfree   int
	bufs    [][]byte // scratch space for vectored writes
	header  [maxFrameHeader]byte
	scratch []byte // scratch space for writes that need contiguous bytes
}

// EndOfTurnHook is called at the end of each turn, after all events and tasks, so that the
// application can submit work that it batched during the turn. Output sent by the hook is flushed
// with the same turn.
type EndOfTurnHook interface{ EndTurn() }

// end calls the end-of-turn hook, flushes the output and adds the turn's system call counts to c.
func (t *Turn) end(c *syscallCounter) {
	if t.State != nil {
		t.State.EndTurn()
	}
	t.flushAndReset()
	c.addTurn(t)
}

// arenaChunk is one contiguous block of a turn's arena.
type arenaChunk struct {
	turn *Turn  // nil if the chunk is from ShareBytes
	mem  []byte // never reallocated; firstChunkSize, chunkSize, or larger for one big packet
	used int    // bytes of mem in use; accessed only by the turn that owns the chunk
}

// ArenaSlice is a range of encoded bytes in a turn's arena, also called a segment. It may be sent
// to any number of connections until the handler call, task or function that created it returns.
type ArenaSlice struct {
	chunk    *arenaChunk
	from, to uint32
}

// ShareBytes returns an ArenaSlice that is valid in all turns. Connections that cannot write it at
// once refer to b instead of copying it. b must be shorter than 2 GiB and must never be modified.
func ShareBytes(b []byte) ArenaSlice { return ArenaSlice{&arenaChunk{mem: b}, 0, uint32(len(b))} }

// Bytes returns the bytes of the slice. The caller must not modify them.
func (s ArenaSlice) Bytes() []byte {
	if s.chunk == nil {
		return nil
	}
	return s.chunk.mem[s.from:s.to:s.to]
}

// Len returns the length of the slice in bytes.
func (s ArenaSlice) Len() int { return int(s.to - s.from) }

// Now returns the node time at the start of the turn, in milliseconds. Use it for message
// timestamps and expiry.
func (t *Turn) Now() int64 { return t.now }

// Awake returns the awake time at the start of the turn, in milliseconds. Awake time excludes
// periods in which the process was suspended, so use it for peer timeouts.
func (t *Turn) Awake() int64 { return t.awake }

// IsSaturated reports whether more sockets may be ready than this turn reads. Input then waits in
// the kernel, in the order of its arrival.
func (t *Turn) IsSaturated() bool { return t.isSaturated }

// Loop returns the loop that runs this turn, or nil for a turn of Poller.Turn.
func (t *Turn) Loop() *Loop { return t.loop }

// Begin returns an empty slice in the arena with capacity for n bytes, which must be less than 2
// GiB. Append the data to send and pass the result to End. Only one such slice can be open at a
// time: a second Begin before End reuses the same space.
func (t *Turn) Begin(n int) []byte {
	c := t.cur
	if c == nil || len(c.mem)-c.used < n {
		c = t.extend(n)
	}
	return c.mem[c.used : c.used : c.used+n]
}

// End commits the bytes appended to the slice from Begin and returns them as an ArenaSlice.
// Appending more than the requested size is allowed but costs a copy.
func (t *Turn) End(b []byte) ArenaSlice {
	if len(b) == 0 {
		return ArenaSlice{}
	}
	c := t.cur
	// If appending has reallocated b outside the arena, copy it back in.
	if unsafe.SliceData(b) != unsafe.SliceData(c.mem[c.used:]) {
		if len(c.mem)-c.used < len(b) {
			c = t.extend(len(b))
		}
		copy(c.mem[c.used:], b)
	}
	from := c.used
	c.used += len(b)
	t.used += len(b)
	return ArenaSlice{c, uint32(from), uint32(c.used)}
}

// Flush writes the pending output now instead of at the end of the turn. Existing ArenaSlice values
// stay valid.
func (t *Turn) Flush() {
	for i := 0; i < len(t.dirty); i++ { // a flush may add to the list
		t.dirty[i].flush(t)
		t.dirty[i] = nil
	}
	t.dirty = t.dirty[:0]
	if cap(t.dirty) > dirtyLimit {
		t.dirty = nil
	}
}

// extend starts a new chunk with space for at least n bytes.
func (t *Turn) extend(n int) *arenaChunk {
	if t.cur != nil {
		t.full = append(t.full, t.cur)
	}
	if last := len(t.spare) - 1; last >= 0 && n <= chunkSize {
		t.cur, t.spare = t.spare[last], t.spare[:last]
		return t.cur
	}
	size := chunkSize
	if t.cur == nil && n <= firstChunkSize {
		size = firstChunkSize
	}
	t.cur = &arenaChunk{turn: t, mem: make([]byte, max(n, size))}
	return t.cur
}

// FlushIfFull flushes the output and resets the arena if it holds at least arenaLimit bytes. A
// handler that produces a lot of output in one call should call it periodically to bound memory
// use. It invalidates all existing ArenaSlice values.
func (t *Turn) FlushIfFull() {
	if t.used >= arenaLimit {
		t.flushAndReset()
	}
}

// flushAndReset writes the pending output and empties the arena. Bytes that the kernel did not
// accept are copied, so no connection refers to the arena afterwards.
func (t *Turn) flushAndReset() {
	t.Flush()
	if t.unwrittenCount > 0 {
		t.unwritten, t.unwrittenCount = [len(t.unwritten)]unwrittenArenaRange{}, 0
	}
	for i, c := range t.full {
		t.retire(c)
		t.full[i] = nil
	}
	t.full = t.full[:0]
	if t.cur != nil && len(t.cur.mem) > chunkSize {
		t.cur = nil
	} else if t.cur != nil {
		t.cur.used = 0
	}
	t.used = 0
	if cap(t.scratch) > chunkSize {
		t.scratch = nil
	}
}

// unwrittenArenaRange is a segment that at least one connection could not write.
type unwrittenArenaRange struct {
	ArenaSlice
	copied []byte // shared copy; nil until a second connection fails to write the segment
}

// minSharedSize is the minimum segment size, in bytes, for which connections share one copy.
const minSharedSize = 512

// sharedCopy returns a garbage-collected copy of s, to be shared by all connections that could not
// write s. It returns nil in two cases, and the caller must then make its own copy:
//
//   - This is the first connection that could not write s. Usually no second one follows.
//   - s is in another turn's arena, which could be reused at any time.
func (t *Turn) sharedCopy(s ArenaSlice) []byte {
	if s.chunk.turn == nil {
		return s.Bytes()
	}
	if s.chunk.turn != t {
		return nil
	}
	for i := range t.unwritten {
		if k := &t.unwritten[i]; k.ArenaSlice == s {
			if k.copied == nil {
				k.copied = bytes.Clone(s.Bytes())
			}
			return k.copied
		}
	}
	t.unwritten[t.unwrittenCount%len(t.unwritten)] = unwrittenArenaRange{ArenaSlice: s}
	t.unwrittenCount++
	return nil
}

// retire saves a chunk for reuse if it has the standard size and there are fewer than maxSpare
// spares.
func (t *Turn) retire(c *arenaChunk) {
	if len(c.mem) != chunkSize || len(t.spare) >= maxSpare {
		return
	}
	c.used = 0
	t.spare = append(t.spare, c)
}

// getOutput returns an empty outputBuffer, from the turn's free list if possible.
func (t *Turn) getOutput() *outputBuffer {
	o := t.free
	if o == nil {
		o = new(outputBuffer)
		o.segs = o.first[:0]
		return o
	}
	t.free, o.next = o.next, nil
	t.nfree--
	return o
}

// putOutput adds an empty outputBuffer to the turn's free list.
func (t *Turn) putOutput(o *outputBuffer) {
	if t.nfree >= dirtyLimit {
		return
	}
	o.next, t.free = t.free, o
	t.nfree++
}
