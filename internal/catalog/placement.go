package catalog

import (
	"errors"
	"slices"
)

// Node is a node of the cluster, as the catalog has it.
type Node struct {
	Number  uint64 `json:"number"`  // never used again
	Name    string `json:"name"`    // for people
	Address string `json:"address"` // where other nodes connect
	Folder  string `json:"folder"`  // of its data: a node is known by it
}

// Placement is where a group of logs is kept. The zero value: on node 1 alone, as on a node without
// a cluster.
type Placement struct {
	// Born are the nodes on which the group began, as replicas 1, 2 and so on.
	Born []uint64 `json:"born,omitempty"`
	// Moved are its replicas since it was changed; nil: it never was.
	Moved []Replica `json:"moved,omitempty"`
	// Next is the number of the next replica: none is used twice.
	Next uint64 `json:"next,omitempty"`
	// Lead is the node that is to lead; 0: any.
	Lead uint64 `json:"lead,omitempty"`
}

// next gives the number of the next replica.
func (p *Placement) next() uint64 { return max(p.Next, uint64(len(p.Founders()))+1) }

// Replica is one copy of the log of a raft group.
type Replica struct {
	ID   uint64 `json:"id"`
	Node uint64 `json:"node"`
	// Learner replicates and does not vote.
	Learner bool `json:"learner,omitempty"`
}

// Replicas gives those that the group is to have.
func (p *Placement) Replicas() []Replica {
	if p.Moved != nil {
		return p.Moved
	}
	list := make([]Replica, 0, 3)
	for i, node := range p.Founders() {
		list = append(list, Replica{ID: uint64(i + 1), Node: node})
	}
	return list
}

// Founders gives the nodes that the group began on.
func (p *Placement) Founders() []uint64 {
	if len(p.Born) == 0 {
		return []uint64{1}
	}
	return p.Born
}

// On gives the replica on a node.
func (p *Placement) On(node uint64) (r Replica, ok bool) {
	list := p.Replicas()
	i := slices.IndexFunc(list, func(r Replica) bool { return r.Node == node })
	if i < 0 {
		return r, false
	}
	return list[i], true
}

// Equal tells whether two places say the same of replicas and leader.
func (p *Placement) Equal(o *Placement) bool {
	return p.Lead == o.Lead && slices.Equal(p.Replicas(), o.Replicas())
}

// odd is how many of n nodes vote or keep something that says nothing of its own about it: with an
// even number one more must live, and no more may die.
func odd(n, most int) int {
	n = min(n, most)
	return max(1, n-1+n%2)
}

// replicas is how many a partition has on so many nodes.
func (s *QueueSettings) replicas(nodes int) int {
	if s.ReplicationFactor > 0 {
		return min(s.ReplicationFactor, max(1, nodes))
	}
	return odd(nodes, 3)
}

// Nodes of the catalog: all have it, and five vote at most.
const mostVoters = 5

// staying gives the nodes that are not about to leave.
func (s *Table) staying() []Node {
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(n Node) bool { return slices.Contains(s.Leaving, n.Number) })
}

// Members are the replicas of the catalog itself, numbered like their nodes.
func (s *Table) Members() (list []Replica) {
	for _, n := range s.staying() {
		list = append(list, Replica{ID: n.Number, Node: n.Number, Learner: !slices.Contains(s.Voters, n.Number)})
	}
	return list
}

// elect gives nodes a vote on the catalog, so that their number is odd. Who has one keeps it as
// long as the node stays: a copy less would be worse than an even number.
func (s *Table) elect() {
	stay := s.staying()
	voters := slices.DeleteFunc(slices.Clone(s.Voters), func(v uint64) bool {
		return !slices.ContainsFunc(stay, func(n Node) bool { return n.Number == v })
	})
	for _, n := range stay {
		if len(voters) < odd(len(stay), mostVoters) && !slices.Contains(voters, n.Number) {
			voters = append(voters, n.Number)
		}
	}
	s.Voters = voters
}

// JoinNode brings a node into the cluster, or says where it is now.
type JoinNode struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Folder  string `json:"folder"`
}

func (s *Table) join(c *JoinNode) uint64 {
	n := Node{Number: max(1, s.NextNode), Name: c.Name, Address: c.Address, Folder: c.Folder}
	if i := slices.IndexFunc(s.Nodes, func(o Node) bool { return o.Folder == c.Folder }); i >= 0 {
		n.Number = s.Nodes[i].Number
		s.Nodes = slices.Clone(s.Nodes) // readers may hold the old one
		s.Nodes[i] = n
		s.elect()
		s.lead(false)
		return n.Number
	}
	s.addSessions()
	s.Nodes = append(slices.Clone(s.Nodes), n)
	s.NextNode = n.Number + 1
	s.elect()
	s.spread(0)
	s.rebalance()
	return n.Number
}

// LeaveNode has a node give its replicas to others, or forgets one that has done so.
type LeaveNode struct {
	Node uint64 `json:"node"`
	Done bool   `json:"done,omitempty"`
	// Successor is a node that gets as many of them as it can; 0: none.
	Successor uint64 `json:"heir,omitempty"`
}

// Refusals of changes of nodes.
var (
	ErrNoNode   = errors.New("queue: there is no such node")
	ErrLastNode = errors.New("queue: no other node is there to take what it has")
	ErrDrained  = errors.New("queue: the node is drained, and leads nothing")
	// ErrNoReplica: who is to lead a partition has to keep it.
	ErrNoReplica   = errors.New("queue: the node keeps no replica of the partition")
	ErrNoPartition = errors.New("queue: there is no such partition")
)

func (s *Table) leave(c *LeaveNode) (uint64, error) {
	is := func(n Node) bool { return n.Number == c.Node }
	if !slices.ContainsFunc(s.Nodes, is) || c.Successor != 0 && (c.Successor == c.Node || !s.has(c.Successor)) {
		return 0, ErrNoNode
	}
	s.Leaving = slices.DeleteFunc(slices.Clone(s.Leaving), func(n uint64) bool { return n == c.Node })
	if c.Done {
		s.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), is)
		s.Drained = slices.DeleteFunc(slices.Clone(s.Drained), func(n uint64) bool { return n == c.Node })
	} else if s.Leaving = append(s.Leaving, c.Node); len(s.staying()) == 0 {
		s.Leaving = s.Leaving[:len(s.Leaving)-1]
		return 0, ErrLastNode
	}
	s.elect()
	s.spread(c.Successor)
	s.lead(true)
	return c.Node, nil
}

// replicaCounts is the number of replicas on each node, by the node's number.
type replicaCounts map[uint64]int

func (s *Table) load() replicaCounts {
	l := replicaCounts{}
	for _, r := range s.Queues {
		for i := range r.Groups {
			for _, c := range r.Place(i).Replicas() {
				l[c.Node]++
			}
		}
	}
	return l
}

// least gives the node with the fewest replicas that has none of a list; 0: there is none.
func (l replicaCounts) least(nodes []Node, list []Replica) (best uint64) {
	for i := range nodes {
		number := nodes[i].Number
		if !slices.ContainsFunc(list, func(r Replica) bool { return r.Node == number }) && (best == 0 || l[number] < l[best]) {
			best = number
		}
	}
	return best
}

// next is least, and counts a replica in.
func (l replicaCounts) next(nodes []Node, list []Replica) uint64 {
	best := l.least(nodes, list)
	l[best]++
	return best
}

// lastResort is counted in for a node that is to get replicas only where there is no other.
const lastResort = 1 << 30

// taking is load for who gets new replicas: those that are drained come last, and a successor
// first.
func (s *Table) taking(successor uint64) replicaCounts {
	l := s.load()
	for _, n := range s.Drained {
		l[n] += lastResort
	}
	if successor != 0 {
		l[successor] -= lastResort
	}
	return l
}

// places gives a new queue its places. The first leader of a group follows from its number (see
// replog), so its replicas are numbered to suit.
func (s *Table) places(q *QueueSettings) []Placement {
	nodes := s.staying()
	if len(nodes) == 0 {
		return nil
	}
	l, lead := s.taking(0), s.leads()
	list := make([]Placement, q.Partitions)
	for i := range list {
		p := &list[i]
		var on []Replica
		for range q.replicas(len(nodes)) {
			on = append(on, Replica{Node: l.next(nodes, on)})
		}
		p.Moved = on
		p.Lead = lead.next(p, s.Drained, true)
		lead.move(0, p.Lead)
		for at := range on {
			p.Born = append(p.Born, on[at].Node)
		}
		first, at := int((s.NextGroup+uint64(i))%uint64(len(on))), slices.Index(p.Born, p.Lead)
		p.Born[first], p.Born[at] = p.Born[at], p.Born[first]
		p.Moved = nil
	}
	return list
}

// spread gives each partition as many replicas as its queue wants, on nodes that there are.
func (s *Table) spread(successor uint64) {
	l, nodes := s.taking(successor), s.staying()
	for i, r := range s.Queues {
		s.replace(i, func(_ int, p *Placement) bool { return l.adjust(p, nodes, &r.Settings) })
	}
	s.sessionsToo(func(o *Table) { o.spread(successor) })
}

// adjust gives a group as many replicas as its queue wants: those that it has stay, as far as their
// nodes do. Unless the queue says how many there are to be, a copy is not given up because a node
// has left.
func (l replicaCounts) adjust(p *Placement, nodes []Node, q *QueueSettings) bool {
	n := q.replicas(len(nodes))
	old := p.Replicas()
	list := slices.DeleteFunc(slices.Clone(old), func(r Replica) bool {
		return !slices.ContainsFunc(nodes, func(n Node) bool { return n.Number == r.Node })
	})
	if len(list) > n && q.ReplicationFactor > 0 {
		list = list[:n]
	}
	next := p.next()
	for ; len(list) < n; next++ {
		list = append(list, Replica{ID: next, Node: l.next(nodes, list)})
	}
	if slices.Equal(list, old) {
		return false
	}
	p.Moved, p.Next = list, next
	return true
}

// Sessions that are kept have logs of their own, whose places are in the catalog beside those of
// partitions.

// addSessions gives the logs of sessions their places, on the first node, if they have none.
func (s *Table) addSessions() {
	if s.Sessions != nil {
		return
	}
	s.Sessions = &QueueRecord{Settings: DefaultSettings(), Groups: make([]uint64, SessionShards)}
	for i := range s.Sessions.Groups {
		s.Sessions.Groups[i] = FirstShard + uint64(i)
	}
}

// sessionsToo does to the logs of sessions, by themselves, what was done to those of queues.
func (s *Table) sessionsToo(do func(*Table)) {
	if s.Sessions == nil {
		return
	}
	o := Table{Queues: []*QueueRecord{s.Sessions}, Nodes: s.Nodes, Leaving: s.Leaving, Drained: s.Drained}
	do(&o)
	s.Sessions = o.Queues[0]
}
