package netpoll

import (
	"bytes"
	"unsafe"
)

// Turn is one pass of a loop over its events, or one call of Poller.Turn. It holds the arena that
// packets are encoded into, the connections that have something to write, and the time. A Turn
// belongs to one goroutine, and a caller must not keep it beyond the call that it was given to.
type Turn struct {
	// State is the owner's: what it wants to find again in every turn of the same loop, nil for
	// nothing. Turns outside loops are pooled with theirs.
	State EndOfTurnHook

	loop  *Loop // nil outside loops
	now   int64 // node time
	awake int64 // time awake
	cur   *arenaChunk
	full  []*arenaChunk // chunks before cur
	calls SyscallCounts // made in this turn
	spare []*arenaChunk // empty ones
	used  int           // bytes in full and cur
	dirty []*Conn       // connections to flush; may name one twice

	kept  [4]unwrittenArenaRange // runs of the arena that were left over last
	keeps int

	free    *outputBuffer // outputs for reuse
	nfree   int
	bufs    [][]byte // scratch of a gathered write
	header  [maxFrameHeader]byte
	scratch []byte // scratch of a write that needs its bytes in one piece
}

// EndOfTurnHook is called when its turn ends, after all events and mail, to hand over what was
// gathered meanwhile. What it sends still belongs to the turn.
type EndOfTurnHook interface{ EndTurn() }

// end is the end of a turn.
func (t *Turn) end(c *syscallCounter) {
	if t.State != nil {
		t.State.EndTurn()
	}
	t.finish()
	c.take(t)
}

// arenaChunk is a piece of a turn's arena.
type arenaChunk struct {
	turn *Turn
	mem  []byte // constant; firstChunkSize, chunkSize, or more for one large packet
	used int    // owned by turn: others read no further than the segments that they were given
}

// ArenaSlice is a run of encoded bytes in a turn's arena. It may be sent to any number of
// connections, until the call of the handler (or mail, or function) in which it was made returns.
type ArenaSlice struct {
	chunk    *arenaChunk
	from, to uint32
}

// Bytes returns the bytes of s, to be read only.
func (s ArenaSlice) Bytes() []byte {
	if s.chunk == nil {
		return nil
	}
	return s.chunk.mem[s.from:s.to:s.to]
}

// Len returns the number of bytes in s.
func (s ArenaSlice) Len() int { return int(s.to - s.from) }

// Now returns the node time at which the turn began, in milliseconds: what messages go by.
func (t *Turn) Now() int64 { return t.now }

// Awake returns the time awake at which the turn began, in milliseconds: what the patience with
// peers goes by.
func (t *Turn) Awake() int64 { return t.awake }

// Loop returns the loop whose turn this is, or nil for one of Poller.Turn.
func (t *Turn) Loop() *Loop { return t.loop }

// Begin returns an empty slice of the arena with room for n bytes (less than 2 GiB). Append what is
// to be sent, and pass the result to End. There is one at a time: a second Begin before End takes
// the room of the first.
func (t *Turn) Begin(n int) []byte {
	c := t.cur
	if c == nil || len(c.mem)-c.used < n {
		c = t.extend(n)
	}
	return c.mem[c.used : c.used : c.used+n]
}

// End takes what was appended to the slice that Begin returned. More than was asked for is allowed,
// but costs a copy.
func (t *Turn) End(b []byte) ArenaSlice {
	if len(b) == 0 {
		return ArenaSlice{}
	}
	c := t.cur
	if unsafe.SliceData(b) != unsafe.SliceData(c.mem[c.used:]) { // it outgrew its room and moved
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

// Flush writes what is pending now rather than at the end of the turn. Segments stay valid.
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

// extend starts a chunk with room for n bytes.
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

// Cycle writes what is pending and takes the arena back when much has been encoded. A handler that
// does a lot in one call calls it in between, so that the arena stays bounded; segments made before
// are invalid afterwards.
func (t *Turn) Cycle() {
	if t.used >= arenaLimit {
		t.finish()
	}
}

// finish writes what is pending and empties the arena. No connection refers to the arena
// afterwards: what the kernel did not take was copied.
func (t *Turn) finish() {
	t.Flush()
	if t.keeps > 0 {
		t.kept, t.keeps = [len(t.kept)]unwrittenArenaRange{}, 0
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

// unwrittenArenaRange is a run of the arena that a connection could not write.
type unwrittenArenaRange struct {
	ArenaSlice
	copied []byte // nil until a second connection cannot write it
}

// shareFrom is the size of a run from which it is worth a place of its own.
const shareFrom = 512

// share returns a copy of s that all connections have which cannot write it, or nil to the first
// one, since most are alone. It is left to the garbage collector. Only the turn whose arena s is in
// may share it: others do not know when it changes.
func (t *Turn) share(s ArenaSlice) []byte {
	if s.chunk.turn != t {
		return nil
	}
	for i := range t.kept {
		if k := &t.kept[i]; k.ArenaSlice == s {
			if k.copied == nil {
				k.copied = bytes.Clone(s.Bytes())
			}
			return k.copied
		}
	}
	t.kept[t.keeps%len(t.kept)] = unwrittenArenaRange{ArenaSlice: s}
	t.keeps++
	return nil
}

// retire keeps a chunk for reuse if it is of the usual size and few are kept.
func (t *Turn) retire(c *arenaChunk) {
	if len(c.mem) != chunkSize || len(t.spare) >= maxSpare {
		return
	}
	c.used = 0
	t.spare = append(t.spare, c)
}

// takeOutput returns an empty output.
func (t *Turn) takeOutput() *outputBuffer {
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

// giveOutput keeps an empty output for reuse.
func (t *Turn) giveOutput(o *outputBuffer) {
	if t.nfree >= dirtyLimit {
		return
	}
	o.next, t.free = t.free, o
	t.nfree++
}
