package topic

import (
	"slices"
	"sync/atomic"
)

// Set holds the subscribers of one filter or the members of one shared subscription group. Only the
// router modifies a Set, while holding the filter's lock.
//
// All methods are lock-free and safe to call while the set changes. An iteration visits a
// subscriber exactly once if it is present throughout. It may or may not visit a subscriber that is
// added or removed concurrently, and may visit one twice if it is removed and added again.
//
// # Implementation
//
// The first subscriber is stored inline, so a set of one needs no extra memory. The rest are stored
// in chunks of slots. A subscriber never moves to another slot, because a concurrent reader could
// then miss it. Freed slots are reused for new subscribers. When too many slots are empty, the
// chunks are replaced by a compacted copy, and concurrent readers finish on the old chunks.
type Set[S any] struct {
	first atomic.Pointer[S]
	rest  atomic.Pointer[subscriberChunks[S]]
}

// NewSet returns an immutable set of the given subscribers that is not part of any router.
// Duplicates are ignored, and the slice is not retained.
func NewSet[S any](subscribers []*S) *Set[S] {
	set := new(Set[S])
	for _, s := range subscribers {
		set.add(s)
	}
	return set
}

// Len returns the number of subscribers, in constant time.
func (s *Set[S]) Len() int {
	n := 0
	if s.first.Load() != nil {
		n++
	}
	if c := s.rest.Load(); c != nil {
		n += int(c.count.Load())
	}
	return n
}

// Each calls visit for every subscriber, roughly in subscription order, until visit returns false.
// It can be used as an iterator in a range statement.
func (s *Set[S]) Each(visit func(*S) bool) {
	if p := s.first.Load(); p != nil && !visit(p) {
		return
	}
	c := s.rest.Load()
	if c == nil {
		return
	}
	for _, slots := range *c.chunks.Load() {
		for i := range slots {
			if p := slots[i].Load(); p != nil && !visit(p) {
				return
			}
		}
	}
}

// SetCursor is an iteration over a Set that can be suspended. It has the guarantees of [Set.Each].
// The zero value has no subscribers. A SetCursor is not safe for concurrent use.
type SetCursor[S any] struct {
	first  *S
	slots  []subscriberSlot[S]
	chunks [][]subscriberSlot[S]
}

// Cursor returns a cursor at the start of the set.
func (s *Set[S]) Cursor() SetCursor[S] {
	c := SetCursor[S]{first: s.first.Load()}
	if rest := s.rest.Load(); rest != nil {
		c.chunks = *rest.chunks.Load()
	}
	return c
}

// Next returns the next subscriber, or nil at the end of the set.
func (c *SetCursor[S]) Next() (next *S) {
	next, c.first = c.first, nil
	for next == nil && len(c.slots)+len(c.chunks) > 0 {
		if len(c.slots) == 0 {
			c.slots, c.chunks = c.chunks[0], c.chunks[1:]
		}
		next, c.slots = c.slots[0].Load(), c.slots[1:]
	}
	return next
}

// Pick returns the first subscriber for which accept returns true, or nil if there is none. Each
// subscriber has a position in the set. The search jumps to position n, modulo the number of
// positions, and wraps around at the end. Incrementing n on each call therefore selects subscribers
// round-robin. accept may be called twice for the same subscriber.
func (s *Set[S]) Pick(n uint64, accept func(*S) bool) *S {
	first, c := s.first.Load(), s.rest.Load()
	if c == nil {
		if first != nil && accept(first) {
			return first
		}
		return nil
	}
	// The inline subscriber, if any, has position 0, followed by the slots of the chunks.
	places := uint64(c.used.Load())
	if first != nil {
		places++
	}
	pos := int(n % places)
	if first != nil {
		if pos == 0 && accept(first) {
			return first
		}
		pos = max(pos-1, 0)
	}
	if p := c.pick(pos, accept); p != nil {
		return p
	}
	if first != nil && accept(first) {
		return first
	}
	return c.pick(0, accept)
}

// empty reports whether the set has no subscribers.
func (s *Set[S]) empty() bool {
	return s.first.Load() == nil && s.rest.Load() == nil
}

// add inserts p and reports whether it was newly added.
func (s *Set[S]) add(p *S) bool {
	first, c := s.first.Load(), s.rest.Load()
	if first == p || (c != nil && c.find(p) != nil) {
		return false
	}
	if first == nil {
		s.first.Store(p)
		return true
	}
	if c == nil {
		c = newSubscriberChunks[S]()
		c.add(p)
		s.rest.Store(c)
		return true
	}
	c.add(p)
	return true
}

// remove deletes p and reports whether it was present.
func (s *Set[S]) remove(p *S) bool {
	if s.first.Load() == p {
		s.first.Store(nil)
		return true
	}
	c := s.rest.Load()
	if c == nil || !c.remove(p) {
		return false
	}
	if c.count.Load() == 0 {
		s.rest.Store(nil)
	} else if c.needsCompaction() {
		s.rest.Store(c.compacted())
	}
	return true
}

// subscriberSlot holds one subscriber, or nil if the slot is free.
type subscriberSlot[S any] = atomic.Pointer[S]

// subscriberChunks holds all subscribers of a Set except the first. Slots are allocated in chunks,
// so adding a subscriber never copies existing slots.
type subscriberChunks[S any] struct {
	// chunks points to the list of chunks, in which chunk i has chunkSize(i) slots. The list is
	// replaced when a chunk is added.
	chunks atomic.Pointer[[][]subscriberSlot[S]]
	count  atomic.Uint32 // number of subscribers
	// used is the number of slots allocated so far, including slots that have been freed again.
	used atomic.Uint32

	// The remaining fields are accessed only by writers, with the filter's lock held.
	free []*subscriberSlot[S]
	// index maps each subscriber to its slot. It is built once the number of subscribers reaches
	// indexFrom. Inserts stay cheap even in a huge set, because a Go map grows one 1024-entry table
	// at a time.
	index map[*S]*subscriberSlot[S]
}

const (
	chunkMin  = 4    // slots in each of the first two chunks; later chunks double in size
	chunkMax  = 1024 // maximum slots per chunk
	indexFrom = 32   // number of subscribers at which a lookup index is built
	// Sets of up to compactTo slots are compacted on every removal, so that small groups have no
	// empty slots. Empty slots would make round-robin selection uneven.
	compactTo  = 32
	sparseness = 8 // larger sets are compacted when fewer than 1 in this many slots is occupied
)

func newSubscriberChunks[S any]() *subscriberChunks[S] {
	c := new(subscriberChunks[S])
	chunks := [][]subscriberSlot[S]{make([]subscriberSlot[S], chunkMin)}
	c.chunks.Store(&chunks)
	return c
}

// chunkSize returns the number of slots in chunk i: 4, 4, 8, 16 ... 512, 1024, 1024 ...
func chunkSize(i int) int {
	if i == 0 {
		return chunkMin
	}
	return min(chunkMin<<min(i-1, 16), chunkMax)
}

// locate converts a slot position to a chunk index and an offset within that chunk.
func locate(pos int) (chunk, offset int) {
	if pos >= 2*chunkMax {
		// The first doublingChunks chunks hold 2*chunkMax slots in total. Every later chunk holds
		// chunkMax slots.
		return doublingChunks + (pos-2*chunkMax)/chunkMax, pos % chunkMax
	}
	for i := 0; ; i++ {
		if n := chunkSize(i); pos < n {
			return i, pos
		} else {
			pos -= n
		}
	}
}

// doublingChunks is the number of chunks that hold the first 2*chunkMax slots.
const doublingChunks = 10

// pick returns the first subscriber at or after slot pos for which accept returns true, or nil.
func (c *subscriberChunks[S]) pick(pos int, accept func(*S) bool) *S {
	at, offset := locate(pos)
	chunks := *c.chunks.Load()
	for ; at < len(chunks); at++ {
		for i := offset; i < len(chunks[at]); i++ {
			if p := chunks[at][i].Load(); p != nil && accept(p) {
				return p
			}
		}
		offset = 0
	}
	return nil
}

func (c *subscriberChunks[S]) find(p *S) *subscriberSlot[S] {
	if c.index != nil {
		return c.index[p]
	}
	for _, slots := range *c.chunks.Load() {
		for i := range slots {
			if slots[i].Load() == p {
				return &slots[i]
			}
		}
	}
	return nil
}

// add stores p in a free slot or in the next unused one. p must not be present already.
func (c *subscriberChunks[S]) add(p *S) {
	at := c.allocSlot()
	at.Store(p)
	n := c.count.Add(1)
	switch {
	case c.index != nil:
		c.index[p] = at
	case n >= indexFrom:
		c.index = make(map[*S]*subscriberSlot[S], 2*indexFrom)
		for _, slots := range *c.chunks.Load() {
			for i := range slots {
				if q := slots[i].Load(); q != nil {
					c.index[q] = &slots[i]
				}
			}
		}
	}
}

func (c *subscriberChunks[S]) allocSlot() *subscriberSlot[S] {
	if n := len(c.free); n > 0 {
		at := c.free[n-1]
		c.free = c.free[:n-1]
		return at
	}
	used := c.used.Load()
	chunks := *c.chunks.Load()
	i, offset := locate(int(used))
	if i == len(chunks) {
		grown := append(slices.Clip(chunks), make([]subscriberSlot[S], chunkSize(i)))
		c.chunks.Store(&grown)
		chunks = grown
	}
	c.used.Store(used + 1)
	return &chunks[i][offset]
}

func (c *subscriberChunks[S]) remove(p *S) bool {
	at := c.find(p)
	if at == nil {
		return false
	}
	at.Store(nil)
	c.count.Add(^uint32(0))
	c.free = append(c.free, at)
	if c.index != nil {
		delete(c.index, p)
	}
	return true
}

// needsCompaction reports whether the chunks should be compacted after a removal.
func (c *subscriberChunks[S]) needsCompaction() bool {
	used := c.used.Load()
	return used <= compactTo || c.count.Load() < used/sparseness
}

// compacted returns a copy of the chunks without free slots. For a large set, the cost of copying
// is amortized over the removals that freed the slots. For a small set, at most compactTo slots are
// copied.
func (c *subscriberChunks[S]) compacted() *subscriberChunks[S] {
	fresh := newSubscriberChunks[S]()
	for _, slots := range *c.chunks.Load() {
		for i := range slots {
			if p := slots[i].Load(); p != nil {
				fresh.add(p)
			}
		}
	}
	return fresh
}
