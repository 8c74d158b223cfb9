package topic

// Matches is the result of [Router.Match]. Sets has the subscribers of each matching non-shared
// filter, and Groups has the matching shared subscription groups. Both point into the router, so
// they reflect later changes to their subscribers.
//
// A client with overlapping subscriptions appears in several sets; the caller must merge them.
// Reuse a Matches across calls to avoid allocation. It is not safe for concurrent use. The zero
// value is ready to use.
type Matches[S any] struct {
	Sets   []*Set[S]
	Groups []*Group[S]
	// Steps is the number of trie nodes that Match visited, a measure of its cost.
	Steps int

	stack []pendingMatchStep[S] // reused by the trie traversal
}

// pendingMatchStep is a trie node that Match has yet to visit, with the offset of the next level in
// the topic name.
type pendingMatchStep[S any] struct {
	node *filterNode[S]
	at   int
}

// Reset clears the result, so that removed sets and groups can be garbage collected. [Router.Match]
// calls it before matching.
func (m *Matches[S]) Reset() {
	clear(m.Sets)
	clear(m.Groups)
	m.Sets = m.Sets[:0]
	m.Groups = m.Groups[:0]
	m.Steps = 0
}

// add appends the node's subscriber set and groups to the result.
func (m *Matches[S]) add(e *filterNode[S]) {
	if !e.set.empty() {
		m.Sets = append(m.Sets, &e.set)
	}
	if b := e.branch.Load(); b != nil {
		if g := b.groups.Load(); g != nil {
			for group := range g.set.Each {
				m.Groups = append(m.Groups, group)
			}
		}
	}
}
