package topic

import (
	"hash/maphash"
	"strings"
)

// Each calls visit once for every filter that has non-shared subscribers, and once for every shared
// subscription group. For a non-shared filter, group is "" and members is 1. For a group, they are
// its name and its number of members. The order is unspecified.
//
// visit runs with the filter's lock held, so its arguments are current during the call, and it must
// not call methods of the router. A filter that is added or removed concurrently may or may not be
// visited.
func (r *Router[S]) Each(visit func(group, filter string, members int)) {
	r.eachNode(func(filter string, e *filterNode[S]) { e.visit(filter, visit) })
}

// EachSubscriber calls visit for every non-shared subscription, under the same rules as Each.
func (r *Router[S]) EachSubscriber(visit func(filter string, s *S)) {
	r.eachNode(func(filter string, e *filterNode[S]) {
		for s := range e.set.Each {
			visit(filter, s)
		}
	})
}

// eachNode calls visit for every node, with the node's lock held.
func (r *Router[S]) eachNode(visit func(string, *filterNode[S])) {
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
					visit(e.key, e)
				default:
					nodes = append(nodes, e)
				}
			}
		}
		s.mu.Unlock()
		for _, e := range nodes { // after unlocking: trie locks are acquired before shard locks
			r.eachFrom(e, visit)
		}
	}
}

// eachBelow recursively visits the "+" and "#" children of a node. A scan of the nodeTable does not
// find these children, because they are reachable only through their parent.
func (r *Router[S]) eachBelow(e *filterNode[S], visit func(string, *filterNode[S])) {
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

// eachFrom visits a trie node and then its wildcard descendants.
func (r *Router[S]) eachFrom(e *filterNode[S], visit func(string, *filterNode[S])) {
	path := e.path()
	lock := r.trieLock(path)
	lock.Lock()
	visit(path, e)
	lock.Unlock()
	r.eachBelow(e, visit)
}

// trieLock returns the lock that guards a wildcard filter and every trie node on its path.
func (r *Router[S]) trieLock(filter string) *trieLock {
	first, _, _ := strings.Cut(filter, "/")
	return &r.trie[maphash.String(r.seed, first)%trieLocks]
}

// path returns the filter that ends at this trie node.
func (n *filterNode[S]) path() string {
	if n.parent == nil || n.parent.parent == nil { // first level
		return n.key
	}
	return n.parent.path() + "/" + n.key
}

// visit calls the callback for the node's non-shared subscribers and for each of its groups. The
// caller must hold the node's lock.
func (n *filterNode[S]) visit(filter string, visit func(group, filter string, members int)) {
	if !n.set.empty() {
		visit("", filter, 1)
	}
	if b := n.branch.Load(); b != nil {
		if g := b.groups.Load(); g != nil {
			for group := range g.set.Each {
				visit(group.Name, filter, group.Members.Len())
			}
		}
	}
}
