package queues

import (
	"sync"
	"sync/atomic"
)

// cacheBudget bounds what all partitions of a node together hold of their logs for consumers. Each
// partition that has consumers may hold its share of the budget: half of it of what was stored
// last, half of what was read. What was stored last is never kept beyond the budget. A piece that
// was read is, since nothing could be delivered else; but the reader first has all others go back
// to their shares. So there is no more than
//
//	budget + one piece for each reader
//
// where a piece is 256 KiB at most, or one entry of the log if that is longer.
type cacheBudget struct {
	budget int64
	used   atomic.Int64
	shares atomic.Int64 // len(mu.holders)

	mu struct {
		sync.Mutex
		holders map[*Partition]struct{} // that have consumers
	}
}

// Bounds of what is read at a time, and of a partition's share.
const (
	mostShare  = 32 << 20
	leastPiece = 16 << 10
	mostPiece  = 256 << 10
)

func newCacheBudget(budget int64) *cacheBudget {
	m := &cacheBudget{budget: budget}
	m.mu.holders = map[*Partition]struct{}{}
	return m
}

// join counts a partition that has consumers from now on; leave one that has none any more.
func (m *cacheBudget) join(p *Partition) {
	m.mu.Lock()
	m.mu.holders[p] = struct{}{}
	m.shares.Store(int64(len(m.mu.holders)))
	m.mu.Unlock()
}

func (m *cacheBudget) leave(p *Partition) {
	m.mu.Lock()
	delete(m.mu.holders, p)
	m.shares.Store(int64(len(m.mu.holders)))
	m.mu.Unlock()
}

// share is what a partition may hold.
func (m *cacheBudget) share() int { return int(min(m.budget/max(1, m.shares.Load()), mostShare)) }

// pieceSize is how much is read at a time for a partition with so many groups, each of which may be
// somewhere else.
func (m *cacheBudget) pieceSize(groups int) int {
	return min(max(m.share()/2/max(1, groups), leastPiece), mostPiece)
}

func (m *cacheBudget) take(bytes int) { m.used.Add(int64(bytes)) }

func (m *cacheBudget) fits(bytes int) bool { return m.used.Load()+int64(bytes) <= m.budget }

// makeRoom has all partitions go back to half of their shares if so many bytes more would go beyond
// the budget. The caller holds no lock.
func (m *cacheBudget) makeRoom(bytes int) {
	if m.fits(bytes) {
		return
	}
	m.mu.Lock()
	holders := make([]*Partition, 0, len(m.mu.holders))
	for p := range m.mu.holders {
		holders = append(holders, p)
	}
	m.mu.Unlock()
	share := m.share() / 4
	for _, p := range holders {
		p.mu.Lock()
		p.mu.tail.trim(m, share)
		p.mu.read.trim(m, share)
		p.mu.Unlock()
	}
}
