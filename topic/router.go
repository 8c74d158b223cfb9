package topic

import (
	"bytes"
	"hash/maphash"
	"math/bits"
	"strings"
	"sync"
	"sync/atomic"
)

// Router maps topic filters to subscribers and finds the subscribers that match a topic name. S is
// the caller's subscription type; subscribers are identified by pointer. Create a Router with
// [NewRouter]. All methods are safe for concurrent use.
//
// Matching takes no locks and, with a reused [Matches], does not allocate. A single hash table
// lookup covers all exact filters (filters without wildcards). Wildcard filters are stored in a
// trie, and cost one more lookup for each trie node that matches a prefix of the name. The number
// of other filters does not matter. Subscribing and unsubscribing cost one lookup per filter level.
// Both contend with other changes to the same hash table shard. Unsubscribing from a wildcard
// filter also blocks changes to all wildcard filters that use the same lock. The hash of a filter's
// first level selects its lock.
//
// Filters must be valid; see [ValidateFilter], which can also limit their depth. Each trie level
// that no other filter shares uses about 150 bytes.
//
// # Implementation
//
// Exact filters and trie nodes are stored in one sharded hash table. A node finds its literal
// children through the table and its "+" and "#" children through pointers. Nodes and groups are
// removed with their last subscriber.
//
// An exact filter is guarded by the lock of its table shard. A trie node is guarded by one of
// several trie locks, selected by the hash of the first level of the node's path. Subscribing never
// removes nodes, so it holds the trie lock only for reading. To modify a node, it also holds the
// lock of the shard that the node's path hashes to. A trie lock is acquired before a shard lock.
type Router[S any] struct {
	seed  maphash.Seed
	root  filterNode[S]
	table nodeTable[S]
	trie  [trieLocks]trieLock

	filters       atomic.Int64
	subscriptions atomic.Int64
	groups        atomic.Int64
}

const trieLocks = 64

type trieLock struct {
	sync.RWMutex
	changes atomic.Uint64 // counts changes made under this lock; see Router.Version
	_       [32]byte
}

// Counts holds the number of filters, subscriptions and shared subscription groups in a [Router].
type Counts struct {
	Filters       int // distinct filters; each group counts as one
	Subscriptions int // includes group members
	Groups        int // shared subscription groups
}

// NewRouter returns an empty router.
func NewRouter[S any]() *Router[S] {
	r := &Router[S]{seed: maphash.MakeSeed()}
	r.root.ensureBranch(0)
	return r
}

// Counts returns the router's current counts. Each is read atomically, but together they are not a
// consistent snapshot.
func (r *Router[S]) Counts() Counts {
	return Counts{
		Filters:       int(r.filters.Load()),
		Subscriptions: int(r.subscriptions.Load()),
		Groups:        int(r.groups.Load()),
	}
}

// Subscribe adds s, which must not be nil, to the subscribers of filter. It returns false if s was
// already subscribed. Every Match that starts after Subscribe returns finds s.
//
// filter must be valid (see [ValidateFilter]). If it has no wildcard, the router retains the string
// without copying it.
func (r *Router[S]) Subscribe(filter string, s *S) (added bool) {
	r.updateFilter(filter, true, func(e *filterNode[S], _ uint64) {
		fresh := e.set.empty()
		added = e.set.add(s)
		if added {
			r.subscriptions.Add(1)
			if fresh {
				r.filters.Add(1)
			}
		}
	})
	return added
}

// Unsubscribe removes s from the subscribers of filter and reports whether it was subscribed. A
// Match that started earlier may still find s.
func (r *Router[S]) Unsubscribe(filter string, s *S) (found bool) {
	r.updateFilter(filter, false, func(e *filterNode[S], _ uint64) {
		found = e.set.remove(s)
		if found {
			r.subscriptions.Add(-1)
			if e.set.empty() {
				r.filters.Add(-1)
			}
		}
	})
	return found
}

// SubscribeShared adds s, which must not be nil, to the named shared subscription group on filter
// and returns the group. It creates the group if necessary, and adds nothing if s is already a
// member. filter must be valid and must not include the $share/<group>/ prefix; see [ParseShared].
func (r *Router[S]) SubscribeShared(group, filter string, s *S) (g *Group[S]) {
	r.updateFilter(filter, true, func(e *filterNode[S], path uint64) {
		var created, added bool
		g, created, added = e.join(group, filter, path, s)
		if added {
			r.subscriptions.Add(1)
		}
		if created {
			r.groups.Add(1)
			r.filters.Add(1)
		}
	})
	return g
}

// UnsubscribeShared removes s from the named shared subscription group on filter and reports
// whether it was a member. The group is removed with its last member.
func (r *Router[S]) UnsubscribeShared(group, filter string, s *S) (found bool) {
	r.updateFilter(filter, false, func(e *filterNode[S], _ uint64) {
		left, ended := e.leave(group, s)
		found = left != nil
		if found {
			r.subscriptions.Add(-1)
		}
		if ended {
			r.groups.Add(-1)
			r.filters.Add(-1)
		}
	})
	return found
}

// Match finds the subscriber sets and groups whose filters match name, and stores them in the given
// Matches, replacing its previous contents. A filter that starts with a wildcard does not match a
// name that starts with '$' [MQTT-4.7.2-1]. name must be valid (see [ValidateName]) and is not
// retained.
func (r *Router[S]) Match(name []byte, into *Matches[S]) {
	into.Reset()
	hash := maphash.Bytes(r.seed, name)
	if e := find(r.table.shard(hash), hash, nil, name); e != nil {
		into.add(e)
	}
	b := r.root.branch.Load()
	if b.literalChildren.Load() == 0 && b.plus.Load() == nil && b.hash.Load() == nil {
		return
	}
	stack := append(into.stack[:0], pendingMatchStep[S]{node: &r.root})
	for len(stack) > 0 {
		last := len(stack) - 1
		here := stack[last]
		into.Steps++
		stack[last].node = nil // so the reused stack does not keep removed nodes alive
		stack = r.descend(name, here, stack[:last], into)
	}
	into.stack = stack
}

// descend visits one trie node. It adds the node's matches to the result, and pushes the children
// that match the next level onto the stack.
func (r *Router[S]) descend(name []byte, here pendingMatchStep[S], stack []pendingMatchStep[S], into *Matches[S]) []pendingMatchStep[S] {
	b := here.node.branch.Load()
	wild := here.at > 0 || len(name) == 0 || name[0] != '$' // [MQTT-4.7.2-1]
	if b != nil && wild {
		if e := b.hash.Load(); e != nil {
			into.add(e)
		}
	}
	if here.at > len(name) { // all levels of the name are consumed
		into.add(here.node)
		return stack
	}
	if b == nil {
		return stack
	}
	level, next := name[here.at:], len(name)+1
	if i := bytes.IndexByte(level, '/'); i >= 0 {
		level, next = level[:i], here.at+i+1
	}
	if wild {
		if e := b.plus.Load(); e != nil {
			stack = append(stack, pendingMatchStep[S]{e, next})
		}
	}
	if b.literalChildren.Load() > 0 {
		hash := extendHash(b.path, maphash.Bytes(r.seed, level))
		if e := find(r.table.shard(hash), hash, here.node, level); e != nil {
			stack = append(stack, pendingMatchStep[S]{e, next})
		}
	}
	return stack
}

// updateFilter finds the node for filter and calls the function change with the node's lock held.
// It then removes nodes that have become unused.
//
// If the node does not exist, updateFilter creates it if the create flag is true, and otherwise
// does nothing. When the flag is true, the node must still have a subscriber, group or child after
// the call of change.
func (r *Router[S]) updateFilter(filter string, create bool, change func(e *filterNode[S], path uint64)) {
	if hasWildcard(filter) {
		r.updateWildcardFilter(filter, create, change)
		return
	}
	hash := maphash.String(r.seed, filter)
	s := r.table.shard(hash)
	s.mu.Lock()
	defer s.mu.Unlock()
	e := find(s, hash, nil, filter)
	fresh := e == nil
	if fresh {
		if !create {
			return
		}
		e = &filterNode[S]{key: filter}
	}
	change(e, hash)
	defer s.changes.Add(1)
	switch {
	case fresh:
		s.insert(hash, e)
	case e.isUnused():
		s.remove(hash, e)
	}
}

// updateWildcardFilter implements updateFilter for filters stored in the trie.
func (r *Router[S]) updateWildcardFilter(filter string, create bool, change func(e *filterNode[S], path uint64)) {
	lock := r.trieLock(filter)
	if create {
		lock.RLock()
		defer lock.RUnlock()
	} else {
		lock.Lock()
		defer lock.Unlock()
	}
	node, path := &r.root, uint64(0)
	for rest, more := filter, true; more; {
		var level string
		level, rest, more = strings.Cut(rest, "/")
		child, childPath := r.child(node, path, level)
		if child == nil {
			if !create {
				return
			}
			child = r.addChild(node, path, childPath, level)
		}
		node, path = child, childPath
	}
	s := r.table.shard(path)
	s.mu.Lock()
	change(node, path)
	s.mu.Unlock()
	if !create {
		r.prune(node)
	}
	lock.changes.Add(1)
}

// Version returns a value that changes whenever the subscribers of a filter that may match name
// change. The value can also change because of unrelated filters. To cache a match result, call
// Version before [Router.Match]; the result is valid as long as Version returns the same value.
// Version takes no locks.
func (r *Router[S]) Version(name []byte) uint64 {
	first, _, _ := bytes.Cut(name, []byte{'/'})
	version := r.table.shard(maphash.Bytes(r.seed, name)).changes.Load()
	for _, level := range [][]byte{first, {'+'}, {'#'}} {
		version += r.trie[maphash.Bytes(r.seed, level)%trieLocks].changes.Load()
	}
	return version
}

// Touch changes [Router.Version] for the names that filter matches, which invalidates cached match
// results. Call it after modifying a subscriber in place. It may do nothing if filter has no
// subscribers.
func (r *Router[S]) Touch(filter string) {
	r.updateFilter(filter, false, func(*filterNode[S], uint64) {})
}

// child returns the node's child for the given level, or nil if there is none. In both cases it
// also returns the hash of the child's path. The caller must hold the trie lock.
func (r *Router[S]) child(node *filterNode[S], path uint64, level string) (*filterNode[S], uint64) {
	hash := extendHash(path, maphash.String(r.seed, level))
	b := node.branch.Load()
	switch {
	case b == nil:
		return nil, hash
	case level == "+":
		return b.plus.Load(), hash
	case level == "#":
		return b.hash.Load(), hash
	}
	return find(r.table.shard(hash), hash, node, level), hash
}

// addChild creates the node's child for level, or returns the one that a concurrent call has
// created. The caller must hold the trie lock, at least for reading.
func (r *Router[S]) addChild(node *filterNode[S], path, childPath uint64, level string) *filterNode[S] {
	b := node.ensureBranch(path)
	// Copy the level, because the node may outlive the filter that created it.
	child := &filterNode[S]{key: strings.Clone(level), parent: node}
	s := r.table.shard(childPath)
	s.mu.Lock()
	defer s.mu.Unlock()
	if other, _ := r.child(node, path, level); other != nil {
		return other
	}
	switch level {
	case "+":
		b.plus.Store(child)
	case "#":
		b.hash.Store(child)
	default:
		b.literalChildren.Add(1) // first, so that Match sees every child that a subscriber can see
		s.insert(childPath, child)
	}
	return child
}

// prune removes node and then its ancestors, stopping at the first that is still in use. The caller
// must hold the trie lock.
func (r *Router[S]) prune(node *filterNode[S]) {
	for node != &r.root && node.isUnused() {
		parent := node.parent
		b := parent.branch.Load()
		switch node.key {
		case "+":
			b.plus.Store(nil)
		case "#":
			b.hash.Store(nil)
		default:
			hash := extendHash(b.path, maphash.String(r.seed, node.key))
			b.literalChildren.Add(-1)
			s := r.table.shard(hash)
			s.mu.Lock()
			s.remove(hash, node)
			s.mu.Unlock()
		}
		node = parent
	}
}

// extendHash combines the hash of a path with the hash of one more level. Both input hashes are
// computed with a secret seed, so clients cannot force collisions.
func extendHash(path, level uint64) uint64 {
	hi, lo := bits.Mul64(path^0x9e3779b97f4a7c15, level^0xd1b54a32d192ed03)
	return hi ^ lo
}
