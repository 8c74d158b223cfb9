package catalog

import "slices"

// This file balances leaders and replicas across nodes.
//
// The catalog records a preferred leader for each partition, and the current leader transfers
// leadership to it (replicas/leaderhandover.go). A node failure does not change the preference:
// another node leads temporarily and hands leadership back when the preferred node returns.

// DrainNode is the change that drains a node, or undrains it if Undrain is set. A drained node is
// not chosen as leader, and is assigned new replicas only if there are too few other nodes.
type DrainNode struct {
	Node    uint64 `json:"node"`
	Undrain bool   `json:"end,omitempty"`
}

func (t *Table) drain(c *DrainNode) (uint64, error) {
	if !t.isActiveNode(c.Node) {
		return 0, ErrNoNode
	}
	t.Drained = slices.DeleteFunc(slices.Clone(t.Drained), func(n uint64) bool { return n == c.Node })
	if !c.Undrain {
		t.Drained = append(t.Drained, c.Node)
	}
	t.assignLeaders(c.Undrain)
	return c.Node, nil
}

// isActiveNode reports whether the node is in the cluster and is not being removed.
func (t *Table) isActiveNode(node uint64) bool {
	return slices.ContainsFunc(t.activeNodes(), func(n Node) bool { return n.Number == node })
}

// Rebalance is the change that spreads replicas and leaders evenly across nodes.
type Rebalance struct{}

func (t *Table) rebalance() {
	t.balanceReplicas()
	t.assignLeaders(true)
}

// TransferLeader is the change that sets the preferred leader of one partition, or moves all
// leadership away from one node. It lasts until leaders are next rebalanced.
type TransferLeader struct {
	Queue     string `json:"queue,omitempty"`
	Partition int    `json:"partition,omitempty"`
	// From is the number of the node that gives up the leadership of all its logs. If From is 0,
	// only the partition named by the Queue and Partition fields is affected.
	From uint64 `json:"from,omitempty"`
	// Node is the new preferred leader. If the From field is set, this node takes over only the
	// logs for which it has a voting replica. If From is set and Node is 0, the leadership is
	// spread over all other nodes.
	Node uint64 `json:"node,omitempty"`
}

func (t *Table) transfer(c *TransferLeader) (uint64, error) {
	switch {
	case c.From != 0 && !t.isActiveNode(c.From), c.Node != 0 && !t.isActiveNode(c.Node):
		return 0, ErrNoNode
	case slices.Contains(t.Drained, c.Node):
		return 0, ErrDrained
	case c.From != 0:
		t.moveLeaders(c.From, c.Node)
		return c.From, nil
	}
	i, exists := t.find(c.Queue)
	if !exists {
		return 0, ErrNotFound
	}
	r := t.Queues[i]
	if c.Partition < 0 || c.Partition >= len(r.Groups) {
		return 0, ErrNoPartition
	}
	if at, ok := r.Place(c.Partition).ReplicaOn(c.Node); !ok || at.Learner {
		return 0, ErrNoReplica
	}
	t.updatePlacements(i, func(n int, p *Placement) bool {
		if n == c.Partition {
			p.PreferredLeader = c.Node
		}
		return n == c.Partition
	})
	return c.Node, nil
}

// moveLeaders makes a target node the preferred leader in place of a source node. It changes only
// the logs for which the target has a voting replica. If the target is 0, it spreads the leadership
// over all other nodes.
func (t *Table) moveLeaders(from, to uint64) {
	if to == 0 {
		drained := t.Drained
		t.Drained = append(slices.Clone(drained), from)
		t.assignLeaders(false)
		t.Drained = drained
		return
	}
	for i := range t.Queues {
		t.updatePlacements(i, func(_ int, p *Placement) bool {
			at, ok := p.ReplicaOn(to)
			if p.PreferredLeader != from || !ok || at.Learner {
				return false
			}
			p.PreferredLeader = to
			return true
		})
	}
	t.applyToSessions(func(o *Table) { o.moveLeaders(from, to) })
}

// updatePlacements lets editFunc edit a copy of each partition's placement. That function returns
// true if it modified the placement. If any placement was modified, updatePlacements stores the
// placements in a new queue record and returns true. It does not modify the old record, because
// readers may still hold it.
func (t *Table) updatePlacements(queue int, editFunc func(partition int, p *Placement) bool) (changed bool) {
	old := t.Queues[queue]
	fresh := *old
	fresh.Placements = make([]Placement, len(old.Groups))
	for i := range fresh.Placements {
		fresh.Placements[i] = *old.Place(i)
		changed = editFunc(i, &fresh.Placements[i]) || changed
	}
	if changed {
		t.Queues[queue] = &fresh
	}
	return changed
}

// leaderCounts counts, for each node, the partitions that have this node as their preferred leader.
// thisQueue counts the partitions of one queue, and allQueues counts those of all queues.
type leaderCounts struct{ thisQueue, allQueues replicaCounts }

func (t *Table) countLeaders() leaderCounts {
	l := leaderCounts{thisQueue: replicaCounts{}, allQueues: replicaCounts{}}
	for _, r := range t.Queues {
		for i := range r.Groups {
			l.allQueues[r.Place(i).PreferredLeader]++
		}
	}
	return l
}

// improvesBalance reports whether moving one partition's leadership between two nodes evens out the
// counts. Balance within the queue takes priority over balance across all queues.
func (l *leaderCounts) improvesBalance(from, to uint64) bool {
	own := l.thisQueue[from] - l.thisQueue[to] - 1
	return own > 0 || own == 0 && l.allQueues[from]-l.allQueues[to] > 1
}

func (l *leaderCounts) move(from, to uint64) {
	l.thisQueue[from]--
	l.allQueues[from]--
	l.thisQueue[to]++
	l.allQueues[to]++
}

// pickLeader returns the preferred leader for a partition. It keeps the current one if that node is
// still eligible, unless rebalancing is requested and another node improves the balance.
func (l *leaderCounts) pickLeader(p *Placement, drained []uint64, rebalance bool) uint64 {
	least, can := uint64(0), false
	for _, r := range p.Replicas() {
		if r.Learner || slices.Contains(drained, r.Node) {
			continue
		}
		can = can || r.Node == p.PreferredLeader
		if least == 0 || l.thisQueue[r.Node] < l.thisQueue[least] || l.thisQueue[r.Node] == l.thisQueue[least] && l.allQueues[r.Node] < l.allQueues[least] {
			least = r.Node
		}
	}
	switch at, ok := p.ReplicaOn(p.PreferredLeader); {
	case can && !(rebalance && l.improvesBalance(p.PreferredLeader, least)), least == 0 && ok && !at.Learner:
		return p.PreferredLeader
	case least == 0: // every voting replica is on a drained node
		return p.Replicas()[0].Node
	}
	return least
}

// assignLeaders chooses the preferred leader of every partition and session shard. If rebalance is
// true, it may also replace leaders that are still eligible, to even out the load.
func (t *Table) assignLeaders(rebalance bool) {
	l, historyLeader := t.countLeaders(), t.historyLeader()
	for again := true; again; {
		again = false
		for i, r := range t.Queues {
			// The older layouts of a backlog are idle, and must not displace its busy leaders.
			first, busy, idle := r.NewestLayout().First, replicaCounts{}, replicaCounts{}
			countsOf := func(partition int) replicaCounts {
				if partition < first {
					return idle
				}
				return busy
			}
			if first > 0 {
				busy[historyLeader]++
			}
			for n := range r.Groups {
				countsOf(n)[r.Place(n).PreferredLeader]++
			}
			changed := t.updatePlacements(i, func(n int, p *Placement) bool {
				l.thisQueue = countsOf(n)
				best := l.pickLeader(p, t.Drained, rebalance)
				if best == p.PreferredLeader {
					return false
				}
				l.move(p.PreferredLeader, best)
				p.PreferredLeader = best
				return true
			})
			again = again || changed && rebalance
		}
	}
	t.applyToSessions(func(o *Table) { o.assignLeaders(rebalance) })
}

// balanceReplicas spreads the replicas of each Raft group over the zones, and moves replicas from
// the most loaded nodes to the least loaded. It does nothing if fewer than three nodes are
// eligible, because a queue then has only one replica by default.
func (t *Table) balanceReplicas() {
	nodes := slices.DeleteFunc(t.activeNodes(), func(n Node) bool { return slices.Contains(t.Drained, n.Number) })
	if len(nodes) < 3 {
		return
	}
	l := replicaPlacer{t, t.countReplicas()}
	for again := true; again; {
		again = false
		for i := range t.Queues {
			again = t.updatePlacements(i, func(_ int, p *Placement) bool { return l.moveReplica(p, nodes) }) || again
		}
	}
	t.applyToSessions((*Table).balanceReplicas)
}

// moveReplica moves one replica of a partition if findMove finds a better node for it. It reports
// whether it moved one.
func (c replicaPlacer) moveReplica(p *Placement, nodes []Node) bool {
	list := slices.Clone(p.Replicas())
	i, to := c.findMove(list, nodes)
	if to == 0 {
		return false
	}
	c.load[list[i].Node]--
	c.load[to]++
	next := p.nextReplicaID()
	list[i] = Replica{ID: next, Node: to}
	p.CurrentReplicas, p.NextID = list, next+1
	return true
}

// findMove looks for a replica in list that would be better placed on another node. It returns the
// replica's index and that node, or node 0 if there is no such move.
//
// A node is better if its zone holds fewer of the Raft group's other replicas. If both zones hold
// equally many, the node is better if the move evens out the load. Every move is a strict
// improvement, so repeated moves eventually end.
func (c replicaPlacer) findMove(list []Replica, nodes []Node) (index int, to uint64) {
	worstFirst := slices.Clone(list)
	slices.SortStableFunc(worstFirst, func(a, b Replica) int { return c.compareNodes(list, b.Node, a.Node) })
	for _, r := range worstFirst {
		index = slices.Index(list, r)
		rest := slices.Delete(slices.Clone(list), index, index+1)
		to = c.pickNode(nodes, rest)
		if to == 0 {
			continue
		}
		gain := c.table.countZoneReplicas(rest, r.Node) - c.table.countZoneReplicas(rest, to)
		if gain > 0 || gain == 0 && c.load[r.Node]-c.load[to] > 1 {
			return index, to
		}
	}
	return 0, 0
}
