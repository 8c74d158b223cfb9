package broker

import (
	"bytes"
	"hash/maphash"
	"slices"

	"github.com/millrace-mq/millrace/topic"
)

// matchCache remembers the receivers of a publisher's topic where finding them is expensive,
// because one client has very many filters that match or nearly match. So they cost a publish as
// good as nothing. Nothing is spent on other topics, and none is kept that is seen only once.
type matchCache struct {
	seed  maphash.Seed
	until int64 // node time at which all is forgotten, so that clients who have left are not held
	slots [matchSlots]matchCacheEntry
}

// matchCacheEntry is what was found for one topic and publisher, whose own no-local subscriptions
// do not take part.
type matchCacheEntry struct {
	hash    uint64 // of both; 0: free
	sender  uint64
	topic   []byte // nil: the rest is not known yet
	version uint64 // of the router before it was asked
	sets    []*topic.Set[subscription]
	groups  []*topic.Group[subscription]
}

const (
	matchSlots       = 256
	matchMemoryMs    = 1000
	worthRemembering = 24 // nodes of the router that a match has visited
	// receivers from which on it is they that cost, and not finding them
	mostRemembered = 64
)

// slot is the place of what is known about the topic of the message.
func (x *matchCache) slot(p *Publication) (r *matchCacheEntry, hash uint64) {
	hash = max(maphash.Bytes(x.seed, p.m.Topic)^mix(p.m.Sender), 1)
	return &x.slots[hash%matchSlots], hash
}

// recall gives the matches that are known, and tells whether there are any. Where the topic was
// dear before, and nobody has subscribed since, those that are found now are to be remembered.
func (p *Publication) recall() bool {
	p.learns = nil
	if p.w.turn.Now() >= p.memory.until {
		p.memory = nil
		return false
	}
	r, hash := p.memory.slot(p)
	if r.hash != hash {
		return false
	}
	version := p.w.b.router.Version(p.m.Topic)
	switch {
	case r.version != version:
		r.topic, r.version = nil, version
		return false
	case r.topic == nil:
		p.learns = r
		return false
	case r.sender != p.m.Sender || !bytes.Equal(r.topic, p.m.Topic): // the same hash
		return false
	}
	p.matches.Reset()
	p.matches.Sets = append(p.matches.Sets, r.sets...)
	p.matches.Groups = append(p.matches.Groups, r.groups...)
	return true
}

// remember keeps matches that were dear to find, with the subscriptions of each client merged.
func (p *Publication) remember() {
	if p.memory == nil {
		p.memory = &matchCache{seed: maphash.MakeSeed(), until: p.w.turn.Now() + matchMemoryMs}
	}
	r := p.learns
	if r == nil {
		if r, hash := p.memory.slot(p); r.hash != hash {
			*r = matchCacheEntry{hash: hash}
		}
		return
	}
	g := p.gather()
	if len(g.list) <= mostRemembered {
		var all []*subscription
		g.each(func(s *subscription) bool { all = append(all, s); return true })
		p.matches.Sets = append(p.matches.Sets[:0], topic.NewSet(all))
		r.sender, r.topic = p.m.Sender, bytes.Clone(p.m.Topic)
		r.sets, r.groups = slices.Clone(p.matches.Sets), slices.Clone(p.matches.Groups)
	}
	g.forget()
}
