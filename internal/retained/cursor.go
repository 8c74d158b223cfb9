package retained

import "strings"

// stepsAtOnce is the number of records that are looked at under one hold of a shard's lock: some
// microseconds.
const stepsAtOnce = 32

// Cursor is a walk over the messages whose topics match a filter. It is for one goroutine at a
// time, and may rest for any time.
//
// A message that is there during the whole walk is visited exactly once, even if its content is
// replaced meanwhile; one that comes or goes during the walk may or may not be visited.
type Cursor struct {
	store  *Store
	filter string
	shard  int    // where the walk is; shardCount when it is over
	one    bool   // the filter names the shard
	from   []byte // the topic from which on the shard is still to be walked
}

// Walk begins a walk over the messages whose topics match filter, which must be valid and not a
// shared one.
func (s *Store) Walk(filter string) *Cursor {
	c := &Cursor{store: s, filter: filter, from: start(filter, nil)}
	if named(filter) {
		c.one = true
		sh := s.shard([]byte(filter))
		for &s.shards[c.shard] != sh {
			c.shard++
		}
	}
	return c
}

// named tells whether everything that filter matches is in the shard that its own first two levels
// lead to.
func named(filter string) bool {
	i := strings.IndexAny(filter, "+#")
	return i < 0 || strings.Count(filter[:i], "/") >= 2
}

// Find goes on with the walk. It looks at limit records at most, whether they match or not, and
// puts those that match into found, until that is full; n is their number. Some may have expired.
// done tells that the walk is over.
func (c *Cursor) Find(limit int, found []WalkResult) (n int, done bool) {
	for limit > 0 && n < len(found) && c.shard < shardCount {
		looked, more, end := c.collect(found[n:min(len(found), n+limit, n+stepsAtOnce)])
		limit -= looked
		n += more
		if end {
			c.leave()
		}
	}
	return n, c.shard == shardCount
}

// leave ends the walk of a shard.
func (c *Cursor) leave() {
	if c.one {
		c.shard = shardCount
		return
	}
	c.shard++
	c.from = start(c.filter, c.from[:0])
}

// collect looks at the next records of the shard, len(found) at most, and puts those that match
// into found. end says that the shard has no more.
func (c *Cursor) collect(found []WalkResult) (looked, n int, end bool) {
	sh := &c.store.shards[c.shard]
	if sh.filled.Load() == 0 {
		return 0, 0, true
	}
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	changes := sh.changes.Load()
	leaf, i := sh.tree.seek(c.from)
	for looked < len(found) {
		for leaf != nil && i == len(leaf.records) {
			leaf, i = leaf.next, 0
		}
		if leaf == nil {
			return looked, n, true
		}
		topic := leaf.records[i].topic()
		looked++
		var v matchResult
		switch v, c.from = judge(c.filter, topic, c.from[:0]); v {
		case over:
			return looked, n, true
		case skip:
			leaf, i = sh.tree.forward(leaf, i+1, c.from)
		case matched:
			found[n] = WalkResult{sh, changes, leaf.records[i]}
			n++
			i++
			c.from = append(append(c.from, topic...), '/')
		}
	}
	return looked, n, false
}
