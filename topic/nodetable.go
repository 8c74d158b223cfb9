package topic

import (
	"sync"
	"sync/atomic"
)

// nodeTable is a hash table of filter nodes with lock-free reads. It uses open addressing with
// linear probing. Its shards are resized independently, so a subscribe copies at most one shard.
//
// Entries are keyed by (parent, key). An exact filter has no parent and uses the whole filter as
// its key; a trie node uses its parent node and its level. Adding a child therefore costs the same
// whether the parent has two children or 100,000.
//
// A reader loads the shard's slots once and probes from the hash position until it reaches an
// unused slot. A writer holds the shard's mutex. It stores the entry before the hash, so a reader
// that sees the hash also sees the entry. Removing an entry leaves its hash as a tombstone, unless
// the next slot is unused. A tombstone can be reused for another entry, so a reader may see the old
// hash together with the new entry. That is harmless: the reader also compares the keys, finds that
// they differ, and continues probing. A shard that is too full or too sparse is copied to a new
// array, and the old array is left unchanged for concurrent readers.
type nodeTable[S any] struct {
	shards [shardCount]nodeTableShard[S]
}

const (
	shardBits  = 8
	shardCount = 1 << shardBits // so that a resize copies only about 4,000 of a million entries
	slotsMin   = 8
)

type nodeTableShard[S any] struct {
	slots atomic.Pointer[[]nodeTableSlot[S]]

	mu   sync.Mutex // guards live, used, writes to slots, and the subscribers of exact filters
	live int        // number of entries
	used int        // number of entries plus tombstones

	changes atomic.Uint64 // counts changes to exact filters; see Router.Version

	_ [64 - 8 - 8 - 16 - 8]byte // pads the shard to one cache line
}

// nodeTableSlot is a slot of the table. It is unused if hash is 0, and a tombstone if hash is set
// but entry is nil.
type nodeTableSlot[S any] struct {
	hash  atomic.Uint64
	entry atomic.Pointer[filterNode[S]]
}

// shard returns the shard selected by the high bits of hash. The low bits select the slot within
// the shard.
func (t *nodeTable[S]) shard(hash uint64) *nodeTableShard[S] {
	return &t.shards[hash>>(64-shardBits)]
}

// find returns the entry for (parent, key), or nil. It does not require the shard's lock.
func find[S any, K []byte | string](s *nodeTableShard[S], hash uint64, parent *filterNode[S], key K) *filterNode[S] {
	slots := s.slots.Load()
	if slots == nil {
		return nil
	}
	hash = nonZero(hash)
	mask := uint64(len(*slots) - 1)
	for i := hash & mask; ; i = (i + 1) & mask {
		c := &(*slots)[i]
		switch h := c.hash.Load(); h {
		case 0:
			return nil
		case hash:
			if e := c.entry.Load(); e != nil && e.parent == parent && e.key == string(key) {
				return e
			}
		}
	}
}

// insert adds an entry whose key is not yet in the table. The caller must hold mu.
func (s *nodeTableShard[S]) insert(hash uint64, e *filterNode[S]) {
	if slots := s.slots.Load(); slots == nil || (s.used+1)*4 > len(*slots)*3 {
		s.resize(s.live + 1)
	}
	hash = nonZero(hash)
	slots := *s.slots.Load()
	if put(slots, hash, e) {
		s.used++
	}
	s.live++
}

// put stores an entry in the first free slot and reports whether that slot was unused rather than a
// tombstone.
func put[S any](slots []nodeTableSlot[S], hash uint64, e *filterNode[S]) bool {
	mask := uint64(len(slots) - 1)
	for i := hash & mask; ; i = (i + 1) & mask {
		if c := &slots[i]; c.entry.Load() == nil {
			fresh := c.hash.Load() == 0
			c.entry.Store(e)
			c.hash.Store(hash)
			return fresh
		}
	}
}

// remove deletes an entry if it is present. The caller must hold mu.
func (s *nodeTableShard[S]) remove(hash uint64, e *filterNode[S]) {
	loaded := s.slots.Load()
	if loaded == nil {
		return
	}
	slots, mask := *loaded, uint64(len(*loaded)-1)
	i := nonZero(hash) & mask
	for slots[i].entry.Load() != e {
		if slots[i].hash.Load() == 0 {
			return
		}
		i = (i + 1) & mask
	}
	slots[i].entry.Store(nil)
	s.live--
	if slots[(i+1)&mask].hash.Load() == 0 {
		// A lookup stops at the first unused slot, and a tombstone exists only to keep lookups from
		// stopping too early. The next slot is unused, so no lookup needs to get past this
		// tombstone. Mark it as unused, along with any tombstones directly before it.
		for slots[i].hash.Load() != 0 && slots[i].entry.Load() == nil {
			slots[i].hash.Store(0)
			s.used--
			i = (i - 1) & mask
		}
	}
	if len(slots) > slotsMin && s.live*8 < len(slots) {
		s.resize(s.live)
	}
}

// resize copies the entries to a new array that is at most half full, dropping the tombstones.
func (s *nodeTableShard[S]) resize(entries int) {
	if entries == 0 {
		s.slots.Store(nil)
		s.used = 0
		return
	}
	size := slotsMin
	for size < entries*2 {
		size *= 2
	}
	fresh := make([]nodeTableSlot[S], size)
	if old := s.slots.Load(); old != nil {
		for i := range *old {
			if e := (*old)[i].entry.Load(); e != nil {
				put(fresh, (*old)[i].hash.Load(), e)
			}
		}
	}
	s.used = s.live
	s.slots.Store(&fresh)
}

// nonZero maps the hash 0, which marks an unused slot, to 1.
func nonZero(hash uint64) uint64 {
	if hash == 0 {
		return 1
	}
	return hash
}
