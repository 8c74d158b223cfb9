package retained

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// TopicLevel is a child level in the topic tree, as returned by Store.Levels.
type TopicLevel struct {
	Name     string
	Retained bool // the topic ending at this level has a message, possibly expired
	Below    bool // deeper topics under this level have messages
}

// Levels returns up to limit topic levels directly below a prefix, sorted by name. The parameter
// under is the prefix, which must be empty or end with '/'. If the parameter after is not nil,
// Levels returns only names that sort later than *after. The cost does not depend on the number of
// topics below each level.
func (s *Store) Levels(under string, after *string, limit int) []TopicLevel {
	from := under
	if after != nil {
		from += *after + subtreeEnd
	}
	var all []TopicLevel
	for i := range s.shards {
		all = s.shards[i].levels(all, under, from, limit)
	}
	slices.SortFunc(all, func(a, b TopicLevel) int { return cmp.Compare(a.Name, b.Name) })
	merged := all[:0] // the same first or second level can appear in several shards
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

// subtreeEnd, appended to a topic, forms a key that sorts after all of the topic's descendants. See
// compare.
const subtreeEnd = "\x01"

// levels appends to the given slice up to limit topic levels that this shard has directly below a
// prefix. The parameter under is the prefix, and the parameter from is the key at which the search
// starts. The shard is locked separately for each level.
func (sh *shard) levels(all []TopicLevel, under, from string, limit int) []TopicLevel {
	for range limit {
		l, found := sh.level(under, from)
		if !found {
			break
		}
		all = append(all, l)
		from = under + l.Name + subtreeEnd
	}
	return all
}

// level returns the first topic level directly below a prefix. The parameter under is the prefix,
// and the parameter from is the key at which the search starts.
func (sh *shard) level(under, from string) (l TopicLevel, found bool) {
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	first := sh.tree.first([]byte(from))
	if first == nil || !bytes.HasPrefix(first, []byte(under)) {
		return l, false
	}
	l.Name, _, l.Below = strings.Cut(string(first[len(under):]), "/")
	l.Retained = !l.Below
	if l.Retained {
		below := under + l.Name + "/"
		l.Below = bytes.HasPrefix(sh.tree.first([]byte(below)), []byte(below))
	}
	return l, true
}

// first returns the first topic at or after the given key, or nil if there is none.
func (b *btree) first(from []byte) []byte {
	leaf, i := b.seek(from)
	for leaf != nil && i == len(leaf.records) {
		leaf, i = leaf.next, 0
	}
	if leaf == nil {
		return nil
	}
	return leaf.records[i].topic()
}

// Position returns the cursor's position as an opaque string for Store.Resume.
func (c *Cursor) Position() string { return strconv.Itoa(c.shard) + ":" + string(c.from) }

// PositionOf returns the position from which a walk continues with the given topic.
func PositionOf(topic []byte) string { return strconv.Itoa(shardOf(topic)) + ":" + string(topic) }

// Resume is like Walk but continues from the given position, which must come from Cursor.Position
// for the same filter. It returns false if the position is not valid for the filter.
func (s *Store) Resume(filter, place string) (c *Cursor, ok bool) {
	shard, from, ok := strings.Cut(place, ":")
	c = s.Walk(filter)
	n, err := strconv.Atoi(shard)
	if !ok || err != nil || n < c.shard || n >= shardCount || c.singleShard && n != c.shard {
		return nil, false
	}
	c.shard, c.from = n, []byte(from)
	return c, true
}
