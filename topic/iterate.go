package topic

import (
	"hash/maphash"
	"strings"
)

// Each calls visit for every filter that has subscribers (with members 1), and for every group with
// the number of its members. group is "" for ordinary subscribers. visit is called under the lock
// of the filter, and must not call the router. A filter that comes or goes meanwhile is visited or
// not; what is visited is true at that moment, under the same lock.
func (r *Router[S]) Each(visit func(group, filter string, members int)) {
	r.eachBelow(&r.root, visit)
	for i := range r.table.shards {
		s := &r.table.shards[i]
		s.mu.Lock()
		var nodes []*filterNode[S]
		if slots := s.slots.Load(); slots != nil {
			for i := range *slots {
				switch e := (*slots)[i].entry.Load(); {
				case e == nil:
				case e.parent == nil:
					e.visit(e.key, visit)
				default:
					nodes = append(nodes, e)
				}
			}
		}
		s.mu.Unlock()
		for _, e := range nodes { // their locks come before that of the shard
			r.eachFrom(e, visit)
		}
	}
}

// eachBelow visits the children "+" and "#" of a node, which are not in the table, and such
// children of these.
func (r *Router[S]) eachBelow(e *filterNode[S], visit func(group, filter string, members int)) {
	b := e.branch.Load()
	if b == nil {
		return
	}
	for _, child := range []*filterNode[S]{b.plus.Load(), b.hash.Load()} {
		if child != nil {
			r.eachFrom(child, visit)
		}
	}
}

// eachFrom visits a node of the trie, and what eachBelow finds below it.
func (r *Router[S]) eachFrom(e *filterNode[S], visit func(group, filter string, members int)) {
	path := e.path()
	lock := r.trieLock(path)
	lock.Lock()
	e.visit(path, visit)
	lock.Unlock()
	r.eachBelow(e, visit)
}

// trieLock is the lock of a filter with wildcards, or of a node on its way.
func (r *Router[S]) trieLock(filter string) *trieLock {
	first, _, _ := strings.Cut(filter, "/")
	return &r.trie[maphash.String(r.seed, first)%trieLocks]
}

// path is the filter that ends at a node of the trie.
func (e *filterNode[S]) path() string {
	if e.parent == nil || e.parent.parent == nil { // below the root
		return e.key
	}
	return e.parent.path() + "/" + e.key
}

// visit visits what hangs on an entry. The caller holds its lock.
func (e *filterNode[S]) visit(filter string, visit func(group, filter string, members int)) {
	if !e.set.empty() {
		visit("", filter, 1)
	}
	if b := e.branch.Load(); b != nil {
		if g := b.groups.Load(); g != nil {
			for group := range g.set.Each {
				visit(group.Name, filter, group.Members.Len())
			}
		}
	}
}
