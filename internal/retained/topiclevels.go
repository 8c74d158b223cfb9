package retained

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// TopicLevel is one of the levels that follow a common beginning of topics.
type TopicLevel struct {
	Name     string
	Retained bool // the topic that ends with it has a message, perhaps one that has expired
	Below    bool // there are messages with more levels
}

// Levels gives the levels that follow a beginning of topics, which is empty or ends with '/': in
// order, limit at most, and only those behind a name unless that is nil. What lies below them is
// passed over, however much it is.
func (s *Store) Levels(under string, after *string, limit int) []TopicLevel {
	from := under
	if after != nil {
		from += *after + beyond
	}
	var all []TopicLevel
	for i := range s.shards {
		all = s.shards[i].levels(all, under, from, limit)
	}
	slices.SortFunc(all, func(a, b TopicLevel) int { return cmp.Compare(a.Name, b.Name) })
	merged := all[:0] // shards have the first two levels in common with each other
	for _, l := range all {
		if n := len(merged); n > 0 && merged[n-1].Name == l.Name {
			merged[n-1].Retained = merged[n-1].Retained || l.Retained
			merged[n-1].Below = merged[n-1].Below || l.Below
			continue
		}
		merged = append(merged, l)
	}
	return merged[:min(limit, len(merged))]
}

// beyond is what ends the topics below another one, see compare.
const beyond = "\x01"

// levels adds those of one shard, from a place on. The lock is held for one at a time.
func (sh *shard) levels(all []TopicLevel, under, from string, limit int) []TopicLevel {
	for range limit {
		l, found := sh.level(under, from)
		if !found {
			break
		}
		all = append(all, l)
		from = under + l.Name + beyond
	}
	return all
}

// level finds the first one that is not before a place.
func (sh *shard) level(under, from string) (l TopicLevel, found bool) {
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	first := sh.tree.first([]byte(from))
	if first == nil || !bytes.HasPrefix(first, []byte(under)) {
		return l, false
	}
	l.Name, _, l.Below = strings.Cut(string(first[len(under):]), "/")
	if l.Retained = !l.Below; l.Retained {
		below := under + l.Name + "/"
		l.Below = bytes.HasPrefix(sh.tree.first([]byte(below)), []byte(below))
	}
	return l, true
}

// first gives the first topic that is not before another one, nil if there is none.
func (t *btree) first(from []byte) []byte {
	leaf, i := t.seek(from)
	for leaf != nil && i == len(leaf.records) {
		leaf, i = leaf.next, 0
	}
	if leaf == nil {
		return nil
	}
	return leaf.records[i].topic()
}

// Place says where a walk is, for Resume.
func (c *Cursor) Place() string { return strconv.Itoa(c.shard) + ":" + string(c.from) }

// Resume is Walk from a place on at which an earlier walk with the same filter was. ok is false if
// that cannot be one.
func (s *Store) Resume(filter, place string) (c *Cursor, ok bool) {
	shard, from, ok := strings.Cut(place, ":")
	c = s.Walk(filter)
	n, err := strconv.Atoi(shard)
	if !ok || err != nil || n < c.shard || n >= shardCount || c.one && n != c.shard {
		return nil, false
	}
	c.shard, c.from = n, []byte(from)
	return c, true
}
