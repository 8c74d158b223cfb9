package queues

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// cacheBudget limits the log data that all partitions of a node cache for consumers. Each partition
// that has consumers gets an equal share of the budget: half for its tail cache and half for its
// read cache. Adding to a tail cache never exceeds the budget. A chunk that was read from disk is
// cached even if it exceeds the budget, because delivery would otherwise stall. In that case, the
// reader first trims the caches of all partitions. Memory use is therefore at most
//
//	budget + one chunk for each reader
//
// where a chunk is at most 256 KiB, or one log entry if that is larger.
type cacheBudget struct {
	budget int64
	used   atomic.Int64
	shares atomic.Int64 // copy of len(mu.holders) that can be read without the lock

	mu struct {
		sync.Mutex
		holders map[*Partition]struct{} // partitions that have consumers
	}
}

// Limits, in bytes, for a partition's share of the budget and for the size of one read.
const (
	maxCacheShare = 32 << 20
	minChunkSize  = 16 << 10
	maxChunkSize  = 256 << 10
)

func newCacheBudget(budget int64) *cacheBudget {
	m := &cacheBudget{budget: budget}
	m.mu.holders = map[*Partition]struct{}{}
	return m
}

// join registers a partition that now has consumers, so that it gets an equal part of the cache
// budget. leave unregisters it.
func (b *cacheBudget) join(p *Partition) {
	b.mu.Lock()
	b.mu.holders[p] = struct{}{}
	b.shares.Store(int64(len(b.mu.holders)))
	b.mu.Unlock()
}

func (b *cacheBudget) leave(p *Partition) {
	b.mu.Lock()
	delete(b.mu.holders, p)
	b.shares.Store(int64(len(b.mu.holders)))
	b.mu.Unlock()
}

// share returns the number of bytes that one partition may cache.
func (b *cacheBudget) share() int { return int(min(b.budget/max(1, b.shares.Load()), maxCacheShare)) }

// chunkSize returns the number of bytes to read at a time for a partition with the given number of
// consumer groups. Each group may be reading at a different position in the log.
func (b *cacheBudget) chunkSize(groups int) int {
	return min(max(b.share()/2/max(1, groups), minChunkSize), maxChunkSize)
}

func (b *cacheBudget) charge(bytes int) { b.used.Add(int64(bytes)) }

func (b *cacheBudget) fits(bytes int) bool { return b.used.Load()+int64(bytes) <= b.budget }

// makeRoom frees memory if caching the given number of additional bytes would exceed the budget. It
// trims every partition's tail cache and read cache to a quarter of the partition's share each. The
// caller must not hold any lock.
func (b *cacheBudget) makeRoom(bytes int) {
	if b.fits(bytes) {
		return
	}
	b.mu.Lock()
	holders := slices.Collect(maps.Keys(b.mu.holders))
	b.mu.Unlock()
	share := b.share() / 4
	for _, p := range holders {
		p.mu.Lock()
		p.mu.tail.trim(b, share)
		p.mu.received.trim(b, share)
		p.mu.read.trim(b, share)
		p.mu.Unlock()
	}
}
