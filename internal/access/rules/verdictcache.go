package rules

import (
	"hash/maphash"
	"sync/atomic"
)

// verdictCache is a direct-mapped cache of verdicts by topic. Caching is effective because devices
// publish to the same few topics, and because delivering a message repeats the same check for every
// subscriber. A verdict is stored only after the same lookup has missed twice in a row, so topics
// that occur once cause no allocation.
type verdictCache []verdictCacheSlot

type verdictCacheSlot struct {
	lastMiss atomic.Uint64 // hash of the last lookup that missed in this slot
	entry    atomic.Pointer[verdictCacheEntry]
}

type verdictCacheEntry struct {
	kind  uint8 // operation, QoS and retain flag; see accessRequest.kind
	topic string
	Verdict
}

// The number of slots in a cache shared by clients with the same rules, and in a client's private
// cache. Both must be powers of two.
const (
	sharedSlots = 64
	ownSlots    = 4
)

// maxCachedTopic is the length of the longest topic that is cached, in bytes.
const maxCachedTopic = 128

var memoSeed = maphash.MakeSeed()

// slot returns the cache slot and the hash for a topic and request kind.
func (c verdictCache) slot(topic []byte, what uint8) (s *verdictCacheSlot, hash uint64) {
	hash = maphash.Bytes(memoSeed, topic) + uint64(what)
	return &c[hash&uint64(len(c)-1)], hash
}

func (s *verdictCacheSlot) lookup(topic []byte, what uint8) (v Verdict, ok bool) {
	if k := s.entry.Load(); k != nil && k.kind == what && k.topic == string(topic) {
		return k.Verdict, true
	}
	return v, false
}

func (s *verdictCacheSlot) store(topic []byte, what uint8, hash uint64, v Verdict) {
	if s.lastMiss.Load() != hash {
		s.lastMiss.Store(hash)
	} else if len(topic) <= maxCachedTopic {
		s.entry.Store(&verdictCacheEntry{what, string(topic), v})
	}
}

// kind packs the operation, QoS and retain flag into a byte for the cache key.
func (r *accessRequest) kind() uint8 {
	k := uint8(r.action) | r.qos<<4
	if r.retain {
		k |= 1 << 6
	}
	return k
}
