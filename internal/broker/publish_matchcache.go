package broker

import (
	"bytes"
	"hash/maphash"
	"slices"

	"github.com/millrace-mq/millrace/topic"
)

// matchCache caches match results by topic and publisher. It is used only when matching is
// expensive, which happens when a client has very many filters that match or nearly match a topic.
// Cheap topics are not cached, and neither are topics seen only once.
type matchCache struct {
	seed maphash.Seed
	// The field until is the time on the node's clock at which the cache is discarded. The cache
	// refers to clients, so without this limit it would keep removed clients in memory.
	until int64
	slots [matchSlots]matchCacheEntry
}

// matchCacheEntry is the match result for one topic and publisher. It is specific to the publisher
// because the publisher's own No Local subscriptions are excluded.
type matchCacheEntry struct {
	hash    uint64 // hash of topic and sender; 0 if the slot is free
	sender  uint64
	topic   []byte // nil until the entry has been filled
	version uint64 // router version read before matching
	sets    []*topic.Set[subscription]
	groups  []*topic.Group[subscription]
}

const (
	matchSlots           = 256
	matchCacheLifetimeMs = 1000
	minCachedSteps       = 24 // router nodes that a match must visit to be worth caching
	// maxCachedReceivers is the maximum number of receivers in a cached result. With more
	// receivers, caching gains little, because delivery costs more than matching.
	maxCachedReceivers = 64
)

// slot returns the cache slot and the hash for the publication's topic and sender.
func (c *matchCache) slot(p *Publication) (r *matchCacheEntry, hash uint64) {
	hash = max(maphash.Bytes(c.seed, p.m.Topic)^mix(p.m.Sender), 1)
	return &c.slots[hash%matchSlots], hash
}

// loadCachedMatches fills the publication's matches from the cache and reports whether it
// succeeded.
//
// On a miss, the topic may have an entry that cacheMatches reserved after an earlier expensive
// match. If so, and the topic's subscriptions have not changed since then, loadCachedMatches sets
// p.cacheFill to that entry, so that cacheMatches fills it.
func (p *Publication) loadCachedMatches() bool {
	p.cacheFill = nil
	if p.w.turn.Now() >= p.cache.until {
		p.cache = nil
		return false
	}
	r, hash := p.cache.slot(p)
	if r.hash != hash {
		return false
	}
	version := p.w.b.router.Version(p.m.Topic)
	switch {
	case r.version != version:
		r.topic, r.version = nil, version
		return false
	case r.topic == nil:
		p.cacheFill = r
		return false
	case r.sender != p.m.Sender || !bytes.Equal(r.topic, p.m.Topic): // hash collision
		return false
	}
	p.matches.Reset()
	p.matches.Sets = append(p.matches.Sets, r.sets...)
	p.matches.Groups = append(p.matches.Groups, r.groups...)
	return true
}

// cacheMatches is called after an expensive match. The first call for a topic only reserves a cache
// entry. A later call fills the entry, once loadCachedMatches has selected it by setting
// p.cacheFill. Each client's overlapping subscriptions are merged before they are stored.
func (p *Publication) cacheMatches() {
	if p.cache == nil {
		p.cache = &matchCache{seed: maphash.MakeSeed(), until: p.w.turn.Now() + matchCacheLifetimeMs}
	}
	r := p.cacheFill
	if r == nil {
		if r, hash := p.cache.slot(p); r.hash != hash {
			*r = matchCacheEntry{hash: hash}
		}
		return
	}
	if slices.ContainsFunc(p.matches.Sets, func(s *topic.Set[subscription]) bool { return s.Len() > maxCachedReceivers }) {
		return
	}
	g := p.mergeMatches()
	if len(g.list) <= maxCachedReceivers {
		var all []*subscription
		g.each(func(s *subscription) bool { all = append(all, s); return true })
		p.matches.Sets, p.premerged = append(p.matches.Sets[:0], topic.NewSet(all)), true
		r.sender, r.topic = p.m.Sender, bytes.Clone(p.m.Topic)
		r.sets, r.groups = slices.Clone(p.matches.Sets), slices.Clone(p.matches.Groups)
	}
	g.reset()
}
