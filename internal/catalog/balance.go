package catalog

import "slices"

// Who leads, and who keeps what, evenly.
//
// The catalog says of each partition which of its nodes is to lead it, and whoever leads sees to it
// (replicas/leaderhandover.go). A node that dies changes nothing about that: another one leads
// meanwhile, and gives the leadership back.

// DrainNode has a node lead nothing, and take replicas only where there are too few other nodes, or
// ends that.
type DrainNode struct {
	Node uint64 `json:"node"`
	End  bool   `json:"end,omitempty"`
}

func (s *Table) drain(c *DrainNode) (uint64, error) {
	if !s.has(c.Node) {
		return 0, ErrNoNode
	}
	s.Drained = slices.DeleteFunc(slices.Clone(s.Drained), func(n uint64) bool { return n == c.Node })
	if !c.End {
		s.Drained = append(s.Drained, c.Node)
	}
	s.lead(c.End)
	return c.Node, nil
}

// has tells whether there is a node, which stays.
func (s *Table) has(node uint64) bool {
	return slices.ContainsFunc(s.staying(), func(n Node) bool { return n.Number == node })
}

// Rebalance spreads replicas and leaderships evenly.
type Rebalance struct{}

func (s *Table) rebalance() {
	s.even()
	s.lead(true)
}

// TransferLeader has a node lead a partition, or what another node led, until that is evened out.
type TransferLeader struct {
	Queue     string `json:"queue,omitempty"`
	Partition int    `json:"partition,omitempty"`
	// From is the node whose leaderships go; 0: that of the partition goes.
	From uint64 `json:"from,omitempty"`
	// Node gets them, as far as it has replicas; 0, with From: all others in turn.
	Node uint64 `json:"node,omitempty"`
}

func (s *Table) transfer(c *TransferLeader) (uint64, error) {
	switch {
	case c.From != 0 && !s.has(c.From), c.Node != 0 && !s.has(c.Node):
		return 0, ErrNoNode
	case slices.Contains(s.Drained, c.Node):
		return 0, ErrDrained
	case c.From != 0:
		s.clear(c.From, c.Node)
		return c.From, nil
	}
	i, exists := s.find(c.Queue)
	if !exists {
		return 0, ErrNotFound
	}
	r := s.Queues[i]
	if c.Partition < 0 || c.Partition >= len(r.Groups) {
		return 0, ErrNoPartition
	}
	if at, ok := r.Place(c.Partition).On(c.Node); !ok || at.Learner {
		return 0, ErrNoReplica
	}
	s.replace(i, func(n int, p *Placement) bool {
		if n == c.Partition {
			p.Lead = c.Node
		}
		return n == c.Partition
	})
	return c.Node, nil
}

// clear gives what a node is to lead to another one, where that has a replica; with 0 to all others
// in turn.
func (s *Table) clear(from, to uint64) {
	if to == 0 {
		drained := s.Drained
		s.Drained = append(slices.Clone(drained), from)
		s.lead(false)
		s.Drained = drained
		return
	}
	for i := range s.Queues {
		s.replace(i, func(_ int, p *Placement) bool {
			at, ok := p.On(to)
			if p.Lead != from || !ok || at.Learner {
				return false
			}
			p.Lead = to
			return true
		})
	}
	s.sessionsToo(func(o *Table) { o.clear(from, to) })
}

// replace has change look at the place of each partition of a queue, and tells whether it changed
// any: then the queue gets a new record, since readers may hold the old one.
func (s *Table) replace(queue int, change func(partition int, p *Placement) bool) (changed bool) {
	old := s.Queues[queue]
	fresh := *old
	fresh.Places = make([]Placement, len(old.Groups))
	for i := range fresh.Places {
		fresh.Places[i] = *old.Place(i)
		changed = change(i, &fresh.Places[i]) || changed
	}
	if changed {
		s.Queues[queue] = &fresh
	}
	return changed
}

// leaderCounts counts what nodes are to lead: of a queue, and in all.
type leaderCounts struct{ own, all replicaCounts }

func (s *Table) leads() leaderCounts {
	l := leaderCounts{own: replicaCounts{}, all: replicaCounts{}}
	for _, r := range s.Queues {
		for i := range r.Groups {
			l.all[r.Place(i).Lead]++
		}
	}
	return l
}

// better tells whether a partition that one node is to lead is better led by another one: the
// partitions of a queue are spread, and then all of them.
func (l *leaderCounts) better(from, to uint64) bool {
	own := l.own[from] - l.own[to] - 1
	return own > 0 || own == 0 && l.all[from]-l.all[to] > 1
}

func (l *leaderCounts) move(from, to uint64) {
	l.own[from]--
	l.all[from]--
	l.own[to]++
	l.all[to]++
}

// next says who is to lead a partition. anew: also in place of a node that can.
func (l *leaderCounts) next(p *Placement, drained []uint64, anew bool) uint64 {
	least, can := uint64(0), false
	for _, r := range p.Replicas() {
		if r.Learner || slices.Contains(drained, r.Node) {
			continue
		}
		can = can || r.Node == p.Lead
		if least == 0 || l.own[r.Node] < l.own[least] || l.own[r.Node] == l.own[least] && l.all[r.Node] < l.all[least] {
			least = r.Node
		}
	}
	switch at, ok := p.On(p.Lead); {
	case can && !(anew && l.better(p.Lead, least)), least == 0 && ok && !at.Learner:
		return p.Lead
	case least == 0: // all that there are is drained
		return p.Replicas()[0].Node
	}
	return least
}

// lead says who is to lead each partition. anew: evenly, though that moves leaderships that could
// stay.
func (s *Table) lead(anew bool) {
	l := s.leads()
	for again := true; again; {
		again = false
		for i, r := range s.Queues {
			l.own = replicaCounts{}
			for n := range r.Groups {
				l.own[r.Place(n).Lead]++
			}
			changed := s.replace(i, func(_ int, p *Placement) bool {
				best := l.next(p, s.Drained, anew)
				if best == p.Lead {
					return false
				}
				l.move(p.Lead, best)
				p.Lead = best
				return true
			})
			again = again || changed && anew
		}
	}
	s.sessionsToo(func(o *Table) { o.lead(anew) })
}

// even moves replicas from nodes that have many to those that have few. With fewer than three nodes
// a queue has one copy, which stays where it is.
func (s *Table) even() {
	nodes := slices.DeleteFunc(s.staying(), func(n Node) bool { return slices.Contains(s.Drained, n.Number) })
	if len(nodes) < 3 {
		return
	}
	l := s.load()
	for again := true; again; {
		again = false
		for i := range s.Queues {
			again = s.replace(i, func(_ int, p *Placement) bool { return l.relieve(p, nodes) }) || again
		}
	}
	s.sessionsToo((*Table).even)
}

// relieve moves a replica of a partition from the node that has most to the one that has least, if
// that makes them more even.
func (l replicaCounts) relieve(p *Placement, nodes []Node) bool {
	list := slices.Clone(p.Replicas())
	most := 0
	for i, r := range list {
		if l[r.Node] > l[list[most].Node] {
			most = i
		}
	}
	to := l.least(nodes, list)
	if to == 0 || l[list[most].Node]-l[to] < 2 {
		return false
	}
	l[list[most].Node]--
	l[to]++
	next := p.next()
	list[most] = Replica{ID: next, Node: to}
	p.Moved, p.Next = list, next+1
	return true
}
