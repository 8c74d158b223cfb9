package rules

import (
	"hash/maphash"
	"sync/atomic"
)

// verdictCache remembers verdicts by topic. Devices publish to the same few all day, and a message
// to a thousand subscribers asks the same thing a thousand times. An answer is remembered when it
// is wanted for the second time in a row, so that topics that come once make no garbage.
type verdictCache []verdictCacheSlot

type verdictCacheSlot struct {
	wanted atomic.Uint64 // hash of the last question that had no answer here
	known  atomic.Pointer[verdictCacheEntry]
}

type verdictCacheEntry struct {
	what  uint8 // accessRequest.kind
	topic string
	Verdict
}

// Slots of a memo, a power of two each: one for all clients with the same rules, and one for a
// client alone.
const (
	sharedSlots = 64
	ownSlots    = 4
)

// maxRemembered is the longest topic that is remembered, in bytes.
const maxRemembered = 128

var memoSeed = maphash.MakeSeed()

// slot is where an answer would be.
func (m verdictCache) slot(topic []byte, what uint8) (s *verdictCacheSlot, hash uint64) {
	hash = maphash.Bytes(memoSeed, topic) + uint64(what)
	return &m[hash&uint64(len(m)-1)], hash
}

func (s *verdictCacheSlot) recall(topic []byte, what uint8) (v Verdict, ok bool) {
	if k := s.known.Load(); k != nil && k.what == what && k.topic == string(topic) {
		return k.Verdict, true
	}
	return v, false
}

func (s *verdictCacheSlot) remember(topic []byte, what uint8, hash uint64, v Verdict) {
	if s.wanted.Load() != hash {
		s.wanted.Store(hash)
	} else if len(topic) <= maxRemembered {
		s.known.Store(&verdictCacheEntry{what, string(topic), v})
	}
}

// kind tells questions about one topic apart.
func (q *accessRequest) kind() uint8 {
	k := uint8(q.action) | q.qos<<4
	if q.retain {
		k |= 1 << 6
	}
	return k
}
