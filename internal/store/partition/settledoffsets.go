package partition

import "math/bits"

const (
	blockBits  = 1024
	blockWords = blockBits / 64
)

// settledBitmapBlock is a bitmap of blockBits consecutive offsets. A set bit marks a settled
// offset.
type settledBitmapBlock struct {
	words [blockWords]uint64
	n     int // number of set bits
}

// fullBlock is the shared, read-only block in which every offset is settled.
var fullBlock = func() *settledBitmapBlock {
	b := &settledBitmapBlock{n: blockBits}
	for i := range b.words {
		b.words[i] = ^uint64(0)
	}
	return b
}()

// settledOffsets is a set of settled offsets. It contains every offset below floor, plus the
// offsets marked in bitmap blocks. No blocks are needed while messages are settled in order. Empty
// blocks are nil and full blocks point to fullBlock, so one old unsettled message costs only one
// pointer per block of later messages.
type settledOffsets struct {
	floor  uint64
	n      uint64 // number of settled offsets at or above floor
	blocks []*settledBitmapBlock
	head   int
	front  uint64 // block number (offset / blockBits) of blocks[head]
}

// bitmapBlockPool keeps a few blocks for reuse.
type bitmapBlockPool struct{ free []*settledBitmapBlock }

func (p *bitmapBlockPool) get() *settledBitmapBlock {
	if n := len(p.free); n > 0 {
		b := p.free[n-1]
		p.free = p.free[:n-1]
		return b
	}
	return new(settledBitmapBlock)
}

func (p *bitmapBlockPool) put(b *settledBitmapBlock) {
	if b == nil || b == fullBlock || len(p.free) == 64 {
		return
	}
	*b = settledBitmapBlock{}
	p.free = append(p.free, b)
}

// slot returns the address of the element of s.blocks for the given block number, and grows
// s.blocks if needed. The number must not be below s.front.
func (s *settledOffsets) slot(number uint64) **settledBitmapBlock {
	if s.head == len(s.blocks) {
		s.blocks = s.blocks[:0]
		s.head = 0
		s.front = s.floor / blockBits
	}
	for number-s.front >= uint64(len(s.blocks)-s.head) {
		s.blocks = append(s.blocks, nil)
	}
	return &s.blocks[s.head+int(number-s.front)]
}

// at returns the block with the given number, or nil if it has no settled offsets above the floor.
func (s *settledOffsets) at(number uint64) *settledBitmapBlock {
	if number < s.front || number-s.front >= uint64(len(s.blocks)-s.head) {
		return nil
	}
	return s.blocks[s.head+int(number-s.front)]
}

// mask returns the bit mask for the offsets in [lo, hi), which must lie in one 64-bit word.
func mask(lo, hi uint64) uint64 {
	return ^uint64(0) << (lo % 64) & (^uint64(0) >> (63 - (hi-1)%64))
}

// set marks a range of offsets as settled and returns how many of them were not settled before.
func (s *settledOffsets) set(sp offsetRange, p *bitmapBlockPool) (fresh uint64) {
	lo, hi := max(sp.lo, s.floor), sp.hi
	if lo >= hi {
		return 0
	}
	if lo == s.floor && s.n == 0 {
		s.floor = hi
		s.releaseBlocks(p)
		return hi - lo
	}
	for from := lo; from < hi; {
		number := from / blockBits
		to := min(hi, (number+1)*blockBits)
		fresh += s.setBlock(s.slot(number), from, to, p)
		from = to
	}
	s.n += fresh
	s.advance(p)
	return fresh
}

func (s *settledOffsets) setBlock(slot **settledBitmapBlock, lo, hi uint64, p *bitmapBlockPool) (fresh uint64) {
	b := *slot
	switch {
	case b == fullBlock:
		return 0
	case hi-lo == blockBits:
		fresh = blockBits
		if b != nil {
			fresh -= uint64(b.n)
		}
		p.put(b)
		*slot = fullBlock
		return fresh
	case b == nil:
		b = p.get()
		*slot = b
	}
	for lo < hi {
		to := min(hi, (lo/64+1)*64)
		w := &b.words[lo%blockBits/64]
		m := mask(lo, to)
		fresh += uint64(bits.OnesCount64(m &^ *w))
		*w |= m
		lo = to
	}
	b.n += int(fresh)
	if b.n == blockBits {
		p.put(b)
		*slot = fullBlock
	}
	return fresh
}

// advance raises the floor to the first unsettled offset.
func (s *settledOffsets) advance(p *bitmapBlockPool) {
	for s.n > 0 {
		b := s.at(s.floor / blockBits)
		if b == nil {
			break
		}
		i := s.floor % blockBits
		if b == fullBlock {
			s.floor += blockBits - i
			s.n -= blockBits - i
		} else {
			ones := uint64(bits.TrailingZeros64(^(b.words[i/64] >> (i % 64))))
			s.floor += ones
			s.n -= ones
			if ones < 64-i%64 {
				break
			}
		}
	}
	s.releaseBlocks(p)
}

// releaseBlocks returns the blocks below the floor to the pool. If no offset above the floor is
// settled, it returns all blocks.
func (s *settledOffsets) releaseBlocks(p *bitmapBlockPool) {
	front := s.floor / blockBits
	for s.head < len(s.blocks) && (s.front < front || s.n == 0) {
		p.put(s.blocks[s.head])
		s.blocks[s.head] = nil
		s.head++
		s.front++
	}
	if s.head == len(s.blocks) {
		s.blocks, s.head = s.blocks[:0], 0
	} else if s.head > 64 && s.head > len(s.blocks)/2 {
		n := copy(s.blocks, s.blocks[s.head:])
		clear(s.blocks[n:])
		s.blocks, s.head = s.blocks[:n], 0
	}
}

// raise marks all offsets below the given one as settled.
func (s *settledOffsets) raise(to uint64, p *bitmapBlockPool) {
	if to <= s.floor {
		return
	}
	if s.n > 0 {
		s.n -= s.count(s.floor, to)
	}
	s.floor = to
	s.advance(p)
}

// count returns the number of settled offsets in [lo, hi). lo must not be below the floor.
func (s *settledOffsets) count(lo, hi uint64) (n uint64) {
	for lo < hi {
		number := lo / blockBits
		to := min(hi, (number+1)*blockBits)
		switch b := s.at(number); b {
		case nil:
			if number >= s.front && number-s.front >= uint64(len(s.blocks)-s.head) {
				return n
			}
		case fullBlock:
			n += to - lo
		default:
			for at := lo; at < to; {
				end := min(to, (at/64+1)*64)
				n += uint64(bits.OnesCount64(b.words[at%blockBits/64] & mask(at, end)))
				at = end
			}
		}
		lo = to
	}
	return n
}

// contains reports whether an offset is settled.
func (s *settledOffsets) contains(offset uint64) bool {
	if offset < s.floor {
		return true
	}
	if s.n == 0 {
		return false
	}
	b := s.at(offset / blockBits)
	return b != nil && b.words[offset%blockBits/64]>>(offset%64)&1 != 0
}

// next returns the first offset in [offset, limit) that has the requested state, or limit if there
// is none. If want is true, it looks for a settled offset; otherwise it looks for an unsettled one.
func (s *settledOffsets) next(offset, limit uint64, want bool) uint64 {
	if offset < s.floor {
		if want {
			return offset
		}
		offset = s.floor
	}
	for offset < limit {
		var w uint64
		b := s.at(offset / blockBits)
		if b != nil {
			w = b.words[offset%blockBits/64]
		}
		if !want {
			w = ^w
		}
		w >>= offset % 64
		if w != 0 {
			return min(limit, offset+uint64(bits.TrailingZeros64(w)))
		}
		if b == nil || b == fullBlock {
			offset = (offset/blockBits + 1) * blockBits
		} else {
			offset = (offset/64 + 1) * 64
		}
	}
	return limit
}

// nth returns the offset just after the n-th unsettled offset, counting from the lowest unsettled
// one. The result is at most limit.
func (s *settledOffsets) nth(n, limit uint64) uint64 {
	offset := s.floor
	for n > 0 && offset < limit {
		offset = s.next(offset, limit, false)
		if offset == limit {
			break
		}
		gap := s.next(offset, limit, true) - offset
		step := min(gap, n)
		offset += step
		n -= step
	}
	return offset
}
