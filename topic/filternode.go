package topic

import "sync/atomic"

// filterNode is an exact filter, or a node of the trie: it holds the subscribers of the filter that
// ends here.
//
// What few nodes need is behind branch, so that one with a single subscriber takes 48 bytes.
type filterNode[S any] struct {
	key    string         // the filter, or the level
	parent *filterNode[S] // nil: an exact filter
	set    Set[S]
	branch atomic.Pointer[filterNodeChildren[S]] // never taken away once it is there
}

// filterNodeChildren holds what few nodes have: children in the trie, and shared groups.
type filterNodeChildren[S any] struct {
	plus atomic.Pointer[filterNode[S]] // the child "+"
	hash atomic.Pointer[filterNode[S]] // the child "#"
	kids atomic.Int32                  // literal children; they are in the table
	// the hash of the levels from the root to here: what the hashes of the children start from
	path   uint64
	groups atomic.Pointer[sharedGroups[S]]
}

// grown returns the branch of e, made when there is none. The caller holds the lock of e.
func (e *filterNode[S]) grown(path uint64) *filterNodeChildren[S] {
	b := e.branch.Load()
	if b == nil {
		b = &filterNodeChildren[S]{path: path}
		e.branch.Store(b)
	}
	return b
}

// idle tells whether nothing holds e in place: no subscriber, no group, no child.
func (e *filterNode[S]) idle() bool {
	if !e.set.empty() {
		return false
	}
	b := e.branch.Load()
	return b == nil || (b.plus.Load() == nil && b.hash.Load() == nil && b.kids.Load() == 0 && b.groups.Load() == nil)
}

// Group is the members that share the messages of one filter: each message goes to one of them
// [MQTT-4.8.2-4].
//
// A group lives from its first member to its last; one that comes later gets a new group.
type Group[S any] struct {
	Name    string
	Filter  string // without the prefix $share/<group>/
	Members Set[S]
	// State and Last are the caller's: a cursor for taking turns, and the member that it chose
	// last. The router does not touch Last when that one leaves.
	State atomic.Uint64
	Last  atomic.Pointer[S]
}

// sharedGroups are the shared groups on one filter: a set for delivering, and for joining an index
// by name once there are many.
type sharedGroups[S any] struct {
	set    Set[Group[S]]
	byName map[string]*Group[S] // from indexFrom groups on; under the lock of the entry
}

// find returns the group of that name, or nil. The caller holds the lock of the entry.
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

// join adds a member to the group of that name on e. The caller holds the lock of e; path is its
// hash.
func (e *filterNode[S]) join(name, filter string, path uint64, s *S) (group *Group[S], created, added bool) {
	b := e.grown(path)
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

// leave takes a member out of the group of that name on e, and gives the group, nil when s was not
// in it. The caller holds the lock of e.
func (e *filterNode[S]) leave(name string, s *S) (group *Group[S], ended bool) {
	b := e.branch.Load()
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
