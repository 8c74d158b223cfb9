package retained

import (
	"slices"
	"sort"
)

// btree is a B+ tree of records ordered by topic (see [compare]). Records are stored in doubly
// linked leaves. Inner nodes own copies of their separator keys, so they never keep a removed
// record alive. The caller provides locking.
//
// Comparing full topics would cause a cache miss per comparison. Each node therefore stores a short
// comparison key, called a head, for each topic. All topics in a node share a prefix, and the head
// is the eight bytes that follow this prefix. Most comparisons need only the heads. The separator
// keys to the left and right of a node are its bounds, and the shared prefix is the common prefix
// of these two bounds. A lookup need not compare the prefix, because any key that reaches the node
// lies within those bounds and so has the same prefix. The leftmost and rightmost nodes have only
// one bound and so no shared prefix.
//
// A full node is split in two, and a small node is merged with a sibling. The depth is logarithmic,
// so recursion is bounded.
type btree struct {
	root *btreeNode
	size int
}

// fanout is the maximum number of records in a leaf and of children in an inner node.
const fanout = 64

type btreeNode struct {
	// Eight-byte comparison keys, one per record (leaf) or key (inner node).
	heads []packedTopicPrefix
	skip  int // length of the prefix shared by the node's bounds
	// Inner nodes only: keys[i] is greater than every topic in children[i], and less than or equal
	// to every topic in children[i+1].
	keys     []string
	children []*btreeNode
	// Leaves only.
	records []record
	next    *btreeNode
}

// btreeNodeBounds is the range of topics that a node may hold: low <= topic < high. An empty string
// means unbounded.
type btreeNodeBounds struct{ low, high string }

// childBounds returns the bounds of child i of n. The receiver must be the bounds of n itself.
func (b btreeNodeBounds) childBounds(n *btreeNode, i int) btreeNodeBounds {
	if i > 0 {
		b.low = n.keys[i-1]
	}
	if i < len(n.keys) {
		b.high = n.keys[i]
	}
	return b
}

// commonPrefixLen returns the length of the prefix shared by all topics within the bounds.
func (b btreeNodeBounds) commonPrefixLen() int {
	n := 0
	for n < len(b.low) && n < len(b.high) && b.low[n] == b.high[n] {
		n++
	}
	return n
}

func (n *btreeNode) leaf() bool { return n.children == nil }

// setBounds recomputes the node's common prefix length (skip) and comparison keys (heads) for the
// topic range f.
func (n *btreeNode) setBounds(f btreeNodeBounds) {
	skip := f.commonPrefixLen()
	want := len(n.records) + len(n.keys)
	if skip == n.skip && want == len(n.heads) {
		return
	}
	n.skip, n.heads = skip, slices.Grow(n.heads[:0], want)
	for _, r := range n.records {
		n.heads = append(n.heads, headOf(r.topic(), skip))
	}
	for _, key := range n.keys {
		n.heads = append(n.heads, headOf(key, skip))
	}
}

// search returns the index of the first record in a leaf that sorts at or after the given topic,
// and reports whether it is an exact match.
func (n *btreeNode) search(topic []byte) (i int, same bool) {
	h := headOf(topic, n.skip)
	i, _ = slices.BinarySearch(n.heads, h)
	if i == len(n.heads) || n.heads[i] != h {
		return i, false
	}
	end := i + 1
	for end < len(n.heads) && n.heads[end] == h {
		end++
	}
	for i < end {
		mid := int(uint(i+end) >> 1)
		switch c := compare(n.records[mid].topic(), topic); {
		case c == 0:
			return mid, true
		case c < 0:
			i = mid + 1
		default:
			end = mid
		}
	}
	return i, false
}

// child returns the index of the child of an inner node whose range contains topic.
func (n *btreeNode) child(topic []byte) int {
	h := headOf(topic, n.skip)
	i, _ := slices.BinarySearch(n.heads, h)
	if i == len(n.heads) || n.heads[i] != h {
		return i
	}
	end := i + 1
	for end < len(n.heads) && n.heads[end] == h {
		end++
	}
	return i + sort.Search(end-i, func(k int) bool { return compare(n.keys[i+k], topic) > 0 })
}

// seek returns the leaf and index of the first record that sorts at or after the given topic. The
// index equals the leaf's length if that record is in a later leaf or does not exist.
func (b *btree) seek(topic []byte) (*btreeNode, int) {
	n := b.root
	if n == nil {
		return nil, 0
	}
	for !n.leaf() {
		n = n.children[n.child(topic)]
	}
	i, _ := n.search(topic)
	return n, i
}

// seekFrom is like seek, but starts from a known position, index i of the given leaf. The topic
// must not sort before that position. If the topic is in the same leaf, seekFrom avoids descending
// from the root.
func (b *btree) seekFrom(leaf *btreeNode, i int, topic []byte) (*btreeNode, int) {
	last := len(leaf.records) - 1
	switch {
	case i > last || compare(leaf.records[last].topic(), topic) < 0:
		return b.seek(topic)
	case compare(leaf.records[i].topic(), topic) >= 0:
		return leaf, i
	}
	// The topic lies between two records of this leaf, so it is within the leaf's bounds.
	i, _ = leaf.search(topic)
	return leaf, i
}

// get returns the record of a topic, or nil.
func (b *btree) get(topic []byte) record {
	n := b.root
	if n == nil {
		return nil
	}
	for !n.leaf() {
		n = n.children[n.child(topic)]
	}
	if i, same := n.search(topic); same {
		return n.records[i]
	}
	return nil
}

// set stores a record and returns the record that it replaced, or nil.
func (b *btree) set(r record) record {
	if b.root == nil {
		b.root = new(btreeNode)
	}
	old, right, key := b.root.set(r, r.topic(), btreeNodeBounds{})
	if right != nil {
		b.root = &btreeNode{keys: []string{key}, children: []*btreeNode{b.root, right}}
		b.root.setBounds(btreeNodeBounds{})
	}
	if old == nil {
		b.size++
	}
	return old
}

// set stores a record in the node's subtree, and returns the record that it replaced, if any. If
// the node had to be split, set also returns the new right sibling and the separator key.
func (n *btreeNode) set(r record, topic []byte, f btreeNodeBounds) (old record, right *btreeNode, key string) {
	if n.leaf() {
		i, same := n.search(topic)
		switch {
		case same:
			old, n.records[i] = n.records[i], r
			return old, nil, ""
		case len(n.records) < fanout:
			n.insert(i, r)
			return nil, nil, ""
		}
		right, key = n.splitLeaf(i, r, f)
		return nil, right, key
	}
	i := n.child(topic)
	old, right, key = n.children[i].set(r, topic, f.childBounds(n, i))
	if right == nil {
		return old, nil, ""
	}
	n.heads = slices.Insert(n.heads, i, headOf(key, n.skip))
	n.keys = slices.Insert(n.keys, i, key)
	n.children = slices.Insert(n.children, i+1, right)
	if len(n.children) <= fanout {
		return old, nil, ""
	}
	right, key = n.splitInner(f)
	return old, right, key
}

// insert inserts a record at index i of a leaf that is not full.
func (n *btreeNode) insert(i int, r record) {
	n.records = slices.Insert(n.records, i, r)
	n.heads = slices.Insert(n.heads, i, headOf(r.topic(), n.skip))
}

// splitLeaf splits a full leaf and inserts r at index i. If r sorts after every record in the tree,
// it goes into a new leaf by itself, so that sorted inserts produce full leaves.
func (n *btreeNode) splitLeaf(i int, r record, f btreeNodeBounds) (right *btreeNode, key string) {
	right = &btreeNode{next: n.next}
	if i == fanout && n.next == nil {
		right.records = []record{r}
	} else {
		const mid = fanout / 2
		right.records = append(make([]record, 0, fanout), n.records[mid:]...)
		n.records = slices.Delete(n.records, mid, fanout)
		n.heads = n.heads[:mid]
		if i <= mid {
			n.insert(i, r)
		} else {
			right.records = slices.Insert(right.records, i-mid, r)
		}
	}
	n.next = right
	key = separator(n.records[len(n.records)-1].topic(), right.records[0].topic())
	n.setBounds(btreeNodeBounds{f.low, key})
	right.setBounds(btreeNodeBounds{key, f.high})
	return right, key
}

// splitInner moves the second half of an inner node to a new one.
func (n *btreeNode) splitInner(f btreeNodeBounds) (right *btreeNode, key string) {
	mid := len(n.children) / 2
	key = n.keys[mid-1]
	right = &btreeNode{keys: slices.Clone(n.keys[mid:]), children: slices.Clone(n.children[mid:])}
	n.keys, n.children = slices.Delete(n.keys, mid-1, len(n.keys)), slices.Delete(n.children, mid, len(n.children))
	n.heads = n.heads[:mid-1]
	n.setBounds(btreeNodeBounds{f.low, key})
	right.setBounds(btreeNodeBounds{key, f.high})
	return right, key
}

// separator returns the shortest key such that low < key <= high.
func separator(low, high []byte) string {
	n := 0
	for n < len(low) && low[n] == high[n] {
		n++
	}
	return string(high[:n+1])
}

// remove deletes the record for topic and returns it, or nil if there is none.
func (b *btree) remove(topic []byte) record {
	if b.root == nil {
		return nil
	}
	old := b.root.remove(topic, btreeNodeBounds{})
	if old == nil {
		return nil
	}
	b.size--
	for !b.root.leaf() && len(b.root.children) == 1 {
		b.root = b.root.children[0]
	}
	if b.size == 0 {
		b.root = nil
	}
	return old
}

func (n *btreeNode) remove(topic []byte, f btreeNodeBounds) record {
	if n.leaf() {
		i, same := n.search(topic)
		if !same {
			return nil
		}
		old := n.records[i]
		n.records = slices.Delete(n.records, i, i+1)
		n.heads = slices.Delete(n.heads, i, i+1)
		return old
	}
	i := n.child(topic)
	old := n.children[i].remove(topic, f.childBounds(n, i))
	if old == nil {
		return nil
	}
	if i > 0 {
		n.merge(i-1, f)
	}
	if i < len(n.children)-1 {
		n.merge(i, f)
	}
	return old
}

// merge joins children i and i+1 in either of these cases:
//
//   - Together they fill at most half a node.
//   - They fit in one node, and one of them is an empty leaf or an inner node with a single child.
//
// An empty leaf can still remain in rare cases, so code that iterates over leaves must handle empty
// leaves.
func (n *btreeNode) merge(i int, f btreeNodeBounds) {
	left, right := n.children[i], n.children[i+1]
	l, r, few := len(left.records), len(right.records), 0
	if !left.leaf() {
		l, r, few = len(left.children), len(right.children), 1
	}
	if l+r > fanout/2 && (min(l, r) > few || l+r > fanout) {
		return
	}
	if left.leaf() {
		left.records = append(left.records, right.records...)
		left.next = right.next
	} else {
		left.keys = append(append(left.keys, n.keys[i]), right.keys...)
		left.children = append(left.children, right.children...)
	}
	n.heads = slices.Delete(n.heads, i, i+1)
	n.keys = slices.Delete(n.keys, i, i+1)
	n.children = slices.Delete(n.children, i+1, i+2)
	left.heads = nil
	left.setBounds(f.childBounds(n, i))
}
