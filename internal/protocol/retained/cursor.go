package retained

import "strings"

// recordsPerLock is the maximum number of records examined per acquisition of a shard's lock. It
// limits the hold time to a few microseconds.
const recordsPerLock = 32

// Cursor iterates over the retained messages whose topics match a filter. It holds no lock between
// calls, so it can be paused indefinitely. It is not safe for concurrent use.
//
// A message that is present throughout the walk is visited exactly once, even if it is replaced in
// the meantime. A message that is added or removed during the walk may or may not be visited.
type Cursor struct {
	store       *Store
	filter      string
	shard       int    // index of the current store shard; shardCount when the walk is finished
	singleShard bool   // all matching topics are in one shard
	from        []byte // topic at which the walk of the current shard resumes
}

// Walk returns a cursor over the messages whose topics match filter. The filter must be valid and
// must not have a $share prefix.
func (s *Store) Walk(filter string) *Cursor {
	c := &Cursor{store: s, filter: filter, from: appendStartKey(filter, nil)}
	if matchesSingleShard(filter) {
		c.singleShard = true
		c.shard = shardOf([]byte(filter))
	}
	return c
}

// matchesSingleShard reports whether all topics that match filter are in the same shard. This is
// the case if the first two levels of the filter have no wildcard.
func matchesSingleShard(filter string) bool {
	i := strings.IndexAny(filter, "+#")
	return i < 0 || strings.Count(filter[:i], "/") >= 2
}

// Find continues the walk. It examines at most limit records, and stores the matching ones in the
// slice named found. It stops early if that slice is full. It returns the number of results and
// whether the walk is finished. The results may include expired messages.
func (c *Cursor) Find(limit int, found []WalkResult) (n int, done bool) {
	for limit > 0 && n < len(found) && c.shard < shardCount {
		looked, more, end := c.collect(found[n:min(len(found), n+limit, n+recordsPerLock)])
		limit -= looked
		n += more
		if end {
			c.nextShard()
		}
	}
	return n, c.shard == shardCount
}

// nextShard advances the cursor to the next shard, or finishes the walk.
func (c *Cursor) nextShard() {
	if c.singleShard {
		c.shard = shardCount
		return
	}
	c.shard++
	c.from = appendStartKey(c.filter, c.from[:0])
}

// collect examines up to len(found) records of the current shard and stores the matching ones in
// that slice. It returns the number of records examined, the number stored, and whether the shard
// has no further matches.
func (c *Cursor) collect(found []WalkResult) (looked, n int, end bool) {
	sh := &c.store.shards[c.shard]
	if sh.recordCount.Load() == 0 {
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
		v, c.from = matchOrSkip(c.filter, topic, c.from[:0])
		switch v {
		case noMoreMatches:
			return looked, n, true
		case skip:
			leaf, i = sh.tree.seekFrom(leaf, i+1, c.from)
		case matched:
			found[n] = WalkResult{sh, changes, leaf.records[i]}
			n++
			i++
			c.from = append(append(c.from, topic...), '/')
		}
	}
	return looked, n, false
}
