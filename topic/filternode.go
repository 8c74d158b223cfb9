package topic

import "sync/atomic"

// filterNode holds the subscribers of one filter. It represents either an exact filter (one without
// wildcards) or a node of the wildcard trie.
//
// Rarely needed fields are in a separately allocated filterNodeChildren (the node's branch), so a
// node with a single subscriber takes only 48 bytes.
type filterNode[S any] struct {
	key    string         // the whole exact filter, or one level in the trie
	parent *filterNode[S] // nil for an exact filter
	set    Set[S]
	branch atomic.Pointer[filterNodeChildren[S]] // allocated on demand and never cleared
}

// filterNodeChildren holds the optional parts of a filterNode: its trie children and its shared
// subscription groups.
type filterNodeChildren[S any] struct {
	plus atomic.Pointer[filterNode[S]] // the child "+"
	hash atomic.Pointer[filterNode[S]] // the child "#"
	// Number of non-wildcard children, which are stored in the nodeTable.
	literalChildren atomic.Int32
	// path is the hash of the levels from the root to this node. The hashes of the children are
	// derived from it.
	path   uint64
	groups atomic.Pointer[sharedGroups[S]]
}

// ensureBranch returns the node's branch, allocating it if necessary. It is safe for concurrent
// use.
func (n *filterNode[S]) ensureBranch(path uint64) *filterNodeChildren[S] {
	if n.branch.Load() == nil {
		n.branch.CompareAndSwap(nil, &filterNodeChildren[S]{path: path})
	}
	return n.branch.Load()
}

// isUnused reports whether the node has no subscribers, groups or children and can be removed.
func (n *filterNode[S]) isUnused() bool {
	if !n.set.empty() {
		return false
	}
	b := n.branch.Load()
	return b == nil || (b.plus.Load() == nil && b.hash.Load() == nil && b.literalChildren.Load() == 0 && b.groups.Load() == nil)
}

// Group is a shared subscription group: a set of subscribers that share the messages matching one
// filter. The caller must deliver each message to only one member [MQTT-4.8.2-4], for example by
// using [Set.Pick].
//
// The router creates a group when its first member subscribes and discards it when its last member
// unsubscribes. Subscribing again with the same name creates a new Group. A Group is safe for
// concurrent use; callers must not modify Name, Filter or Members.
type Group[S any] struct {
	Name    string // the <group> in $share/<group>/<filter>
	Filter  string // without the prefix $share/<group>/
	Members Set[S]
	// The remaining fields are reserved for the caller's load balancing, typically a round-robin
	// counter, the member selected last, and the number of connected members. The router never
	// accesses them, so Last may point to a member that has unsubscribed.
	State  atomic.Uint64
	Last   atomic.Pointer[S]
	Online atomic.Int32
	// IsBusy and IsWatched are reserved too, for whether all members lack capacity and whether the
	// caller is waiting for that to change.
	IsBusy, IsWatched atomic.Bool
}

// sharedGroups holds the shared subscription groups of one filter. They are stored in a set, which
// Match reads without locking. If there are many groups, they are also indexed by name.
type sharedGroups[S any] struct {
	set    Set[Group[S]]
	byName map[string]*Group[S] // built once there are indexFrom groups; guarded by the node's lock
}

// find returns the group with the given name, or nil. The caller must hold the node's lock.
func (g *sharedGroups[S]) find(name string) *Group[S] {
	if g.byName != nil {
		return g.byName[name]
	}
	for group := range g.set.Each {
		if group.Name == name {
			return group
		}
	}
	return nil
}

func (g *sharedGroups[S]) add(group *Group[S]) {
	g.set.add(group)
	switch {
	case g.byName != nil:
		g.byName[group.Name] = group
	case g.set.Len() >= indexFrom:
		g.byName = make(map[string]*Group[S], 2*indexFrom)
		for other := range g.set.Each {
			g.byName[other.Name] = other
		}
	}
}

func (g *sharedGroups[S]) remove(group *Group[S]) {
	g.set.remove(group)
	delete(g.byName, group.Name)
}

// join adds a member to the named group, creating the group if necessary. path is the node's hash.
// The caller must hold the node's lock.
func (n *filterNode[S]) join(name, filter string, path uint64, s *S) (group *Group[S], created, added bool) {
	b := n.ensureBranch(path)
	g := b.groups.Load()
	if g == nil {
		g = new(sharedGroups[S])
	} else {
		group = g.find(name)
	}
	if group != nil {
		return group, false, group.Members.add(s)
	}
	group = &Group[S]{Name: name, Filter: filter}
	group.Members.add(s)
	g.add(group)
	b.groups.Store(g)
	return group, true, true
}

// leave removes a member from the named group and returns the group, or nil if s was not a member.
// The second result reports whether the group became empty and was removed. The caller must hold
// the node's lock.
func (n *filterNode[S]) leave(name string, s *S) (group *Group[S], ended bool) {
	b := n.branch.Load()
	if b == nil {
		return nil, false
	}
	g := b.groups.Load()
	if g == nil {
		return nil, false
	}
	group = g.find(name)
	if group == nil || !group.Members.remove(s) {
		return nil, false
	}
	if !group.Members.empty() {
		return group, false
	}
	g.remove(group)
	if g.set.empty() {
		b.groups.Store(nil)
	}
	return group, true
}
