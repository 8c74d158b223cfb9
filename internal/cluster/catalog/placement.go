package catalog

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Node is the catalog's record of a cluster node.
type Node struct {
	Number  uint64 `json:"number"`  // never reused
	Name    string `json:"name"`    // display name
	Address string `json:"address"` // address that other nodes connect to
	Folder  string `json:"folder"`  // ID of the node's data directory, which identifies the node
}

// Placement specifies the desired replicas and leader of a Raft group. The zero value means a
// single replica on node 1, as on a standalone node.
type Placement struct {
	// CreatedOn lists the nodes of the Raft group's initial replicas, whose IDs are 1, 2 and so on.
	CreatedOn []uint64 `json:"born,omitempty"`
	// CurrentReplicas lists the replicas that the Raft group should have now. It is nil if they
	// have not changed since the Raft group was created.
	CurrentReplicas []Replica `json:"moved,omitempty"`
	// NextID is the ID for the next new replica. Replica IDs are never reused.
	NextID uint64 `json:"next,omitempty"`
	// PreferredLeader is the number of the node that should lead; 0 means no preference.
	PreferredLeader uint64 `json:"lead,omitempty"`
}

// nextReplicaID returns the ID for the next new replica.
func (p *Placement) nextReplicaID() uint64 { return max(p.NextID, uint64(len(p.InitialNodes()))+1) }

// Replica is one copy of a Raft group's log.
type Replica struct {
	ID   uint64 `json:"id"`
	Node uint64 `json:"node"`
	// Learner is true if the replica receives the log but does not vote.
	Learner bool `json:"learner,omitempty"`
}

// Replicas returns the replicas that the Raft group should have.
func (p *Placement) Replicas() []Replica {
	if p.CurrentReplicas != nil {
		return p.CurrentReplicas
	}
	list := make([]Replica, 0, 3)
	for i, node := range p.InitialNodes() {
		list = append(list, Replica{ID: uint64(i + 1), Node: node})
	}
	return list
}

// InitialNodes returns the nodes on which the Raft group was created.
func (p *Placement) InitialNodes() []uint64 {
	if len(p.CreatedOn) == 0 {
		return []uint64{1}
	}
	return p.CreatedOn
}

// ReplicaOn returns the replica placed on a node, and whether there is one.
func (p *Placement) ReplicaOn(node uint64) (r Replica, ok bool) {
	list := p.Replicas()
	i := slices.IndexFunc(list, func(r Replica) bool { return r.Node == node })
	if i < 0 {
		return r, false
	}
	return list[i], true
}

// Equal reports whether two placements have the same replicas and preferred leader.
func (p *Placement) Equal(o *Placement) bool {
	return p.PreferredLeader == o.PreferredLeader && slices.Equal(p.Replicas(), o.Replicas())
}

// oddCount returns the largest odd number that is not greater than either argument. The result is
// at least 1. Voter counts and default replica counts are odd because the next higher even count
// needs a larger quorum, but does not tolerate any more failures.
func oddCount(n, limit int) int {
	n = min(n, limit)
	return max(1, n-1+n%2)
}

// replicaRange returns the minimum and maximum number of replicas per partition of a queue, in a
// cluster with the given number of nodes.
//
// The two values differ if the cluster has fewer nodes than its replication factor. A partition
// keeps its existing replicas as long as their number does not exceed the maximum. Removing a node
// therefore deletes only the replica on that node, even if that leaves an even number of replicas.
func (t *Table) replicaRange(q *QueueSettings, nodes int) (least, limit int) {
	nodes = max(1, nodes)
	if q.ReplicationFactor > 0 {
		return min(q.ReplicationFactor, nodes), q.ReplicationFactor
	}
	factor := t.ReplicationFactor()
	// Raise both bounds to min_isr, as far as there are enough nodes. With fewer replicas than
	// min_isr, the queue would reject every publish.
	return max(oddCount(nodes, factor), min(q.MinISR, nodes)), max(factor, q.MinISR)
}

// defaultVoters is the number of voters in the catalog's Raft group, provided that the cluster has
// that many nodes. If the replication factor is higher, it determines the number of voters instead.
// All other nodes are learners.
const defaultVoters = 5

// activeNodes returns the nodes that are not being removed.
func (t *Table) activeNodes() []Node {
	return slices.DeleteFunc(slices.Clone(t.Nodes), func(n Node) bool { return slices.Contains(t.Leaving, n.Number) })
}

// Members returns the replicas of the catalog itself. The ID of each replica equals its node
// number. A node that is being removed stays a learner, because its clients need the current
// bans, users and queues.
func (t *Table) Members() (list []Replica) {
	for _, n := range t.Nodes {
		list = append(list, Replica{ID: n.Number, Node: n.Number, Learner: !slices.Contains(t.Voters, n.Number)})
	}
	return list
}

// assignVoters adds catalog voters until their number reaches the target that oddCount computes,
// and spreads them over the zones. It never demotes a voter without a replacement, because that
// would reduce redundancy. The number of voters can therefore be even.
func (t *Table) assignVoters() {
	nodes, l := t.activeNodes(), replicaPlacer{t, replicaCounts{}}
	var voters []Replica
	for _, v := range t.Voters {
		if t.isActiveNode(v) {
			voters = append(voters, Replica{Node: v})
		}
	}
	for len(voters) < min(len(nodes), oddCount(len(nodes), max(defaultVoters, t.ReplicationFactor()))) {
		voters = append(voters, Replica{Node: l.pickNode(nodes, voters)})
	}
	for i, to := l.findMove(voters, nodes); to != 0; i, to = l.findMove(voters, nodes) {
		voters[i].Node = to
	}
	t.Voters = nil
	for _, v := range voters {
		t.Voters = append(t.Voters, v.Node)
	}
}

// JoinNode is the change that adds a node to the cluster, or updates the name and address of an
// existing node.
type JoinNode struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Folder  string `json:"folder"`
	// Supports is the highest feature level that the joining node supports. Apply checks it against
	// the cluster's level, but does not store it in the table.
	Supports feature.Level `json:"supports,omitempty"`
	// Settings holds the initial settings of a new node. An existing node uses ConfigureNode.
	Settings NodeSettings `json:"settings,omitzero"`
	// Replaces is set if the joining node was created by a rebuild of an existing node's data
	// directory. It lists the old nodes whose data the rebuild discarded. The change starts
	// removing those nodes; see replaceNodes.
	Replaces []uint64 `json:"replaces,omitempty"`
}

// findFreeNumber returns the number for a new node. Reattachment tokens, versions of retained
// messages and presence keep only its low byte, so that must differ from 0 and from those of all
// members. That is possible for up to 255 nodes.
func (t *Table) findFreeNumber() uint64 {
	first := max(1, t.NextNode)
	for number := first; number <= first+math.MaxUint8; number++ {
		if uint8(number) != 0 && !slices.ContainsFunc(t.Nodes, func(n Node) bool { return uint8(n.Number) == uint8(number) }) {
			return number
		}
	}
	return first
}

func (t *Table) join(c *JoinNode) uint64 {
	n := Node{Name: c.Name, Address: c.Address, Folder: c.Folder}
	if i := slices.IndexFunc(t.Nodes, func(o Node) bool { return o.Folder == c.Folder }); i >= 0 {
		n.Number = t.Nodes[i].Number
		t.Nodes = slices.Clone(t.Nodes) // copy the slice, because readers may hold the old one
		t.Nodes[i] = n
		t.assignVoters()
		t.assignLeaders(false)
		return n.Number
	}
	n.Number = t.findFreeNumber()
	t.addSessions()
	t.Nodes = append(slices.Clone(t.Nodes), n)
	t.NextNode = n.Number + 1
	t.storeNodeSettings(n.Number, c.Settings)
	if t.replaceNodes(c.Replaces, n.Number) {
		return n.Number
	}
	t.assignVoters()
	t.adjustReplicas(0)
	t.rebalance()
	return n.Number
}

// replaceNodes starts removing the active nodes in list, and assigns their replicas to the
// successor, a node that has just joined. It reports whether list contained any active node.
//
// The join and the removal must be a single change. If the successor joined first, a Raft group
// could get replicas on both the old node and the successor. Those two nodes are the same machine,
// so the group's quorum would then depend on that machine.
func (t *Table) replaceNodes(list []uint64, successor uint64) (replaced bool) {
	for _, node := range list {
		if node == successor || !t.isActiveNode(node) {
			continue
		}
		if slices.Contains(t.Drained, node) && !slices.Contains(t.Drained, successor) {
			t.Drained = append(slices.Clone(t.Drained), successor)
		}
		_, _ = t.leave(&LeaveNode{Node: node, Successor: successor}) // cannot fail: both are active
		replaced = true
	}
	return replaced
}

// LeaveNode is the change that removes a node, in two steps. Without the Done field set, it starts
// the removal by reassigning the node's replicas to other nodes. With Done set, it deletes the
// node's record.
type LeaveNode struct {
	Node uint64 `json:"node"`
	Done bool   `json:"done,omitempty"`
	// Successor is the node that receives as many of the reassigned replicas as possible; 0 means
	// no preference.
	Successor uint64 `json:"heir,omitempty"`
}

// Errors with which the catalog rejects a change to nodes or leaders.
var (
	ErrNoNode   = errors.New("queue: no such node")
	ErrLastNode = errors.New("queue: cannot remove the last node of the cluster")
	ErrDrained  = errors.New("queue: a drained node cannot be the leader; undrain it first")
	// ErrNoReplica means that the requested leader has no voting replica of the partition.
	ErrNoReplica   = errors.New("queue: the node has no replica of the partition")
	ErrNoPartition = errors.New("queue: no such partition")
)

func (t *Table) leave(c *LeaveNode) (uint64, error) {
	is := func(n Node) bool { return n.Number == c.Node }
	if !slices.ContainsFunc(t.Nodes, is) || c.Successor != 0 && (c.Successor == c.Node || !t.isActiveNode(c.Successor)) {
		return 0, ErrNoNode
	}
	t.Leaving = slices.DeleteFunc(slices.Clone(t.Leaving), func(n uint64) bool { return n == c.Node })
	if c.Done {
		delete(t.NodeSettings, c.Node)
		t.Nodes = slices.DeleteFunc(slices.Clone(t.Nodes), is)
		t.Drained = slices.DeleteFunc(slices.Clone(t.Drained), func(n uint64) bool { return n == c.Node })
	} else {
		t.Leaving = append(t.Leaving, c.Node)
		if len(t.activeNodes()) == 0 {
			t.Leaving = t.Leaving[:len(t.Leaving)-1]
			return 0, ErrLastNode
		}
	}
	t.assignVoters()
	t.adjustReplicas(c.Successor)
	t.assignLeaders(true)
	return c.Node, nil
}

// replicaCounts is the number of replicas on each node, by the node's number.
type replicaCounts map[uint64]int

func (t *Table) countReplicas() replicaCounts {
	l := replicaCounts{}
	for _, r := range t.Queues {
		for i := range r.Groups {
			for _, c := range r.Place(i).Replicas() {
				l[c.Node]++
			}
		}
	}
	return l
}

// replicaPlacer chooses nodes for replicas. Spreading a Raft group over the zones takes priority
// over balancing the load.
type replicaPlacer struct {
	table *Table
	load  replicaCounts
}

// compareNodes compares nodes a and b as places for a replica. The list parameter holds the
// existing replicas of the Raft group. The result is negative if a is the better place, and
// positive if b is.
func (c replicaPlacer) compareNodes(list []Replica, a, b uint64) int {
	return cmp.Or(cmp.Compare(c.table.countZoneReplicas(list, a), c.table.countZoneReplicas(list, b)), cmp.Compare(c.load[a], c.load[b]))
}

// pickNode returns the best node for another replica, ignoring nodes that already have a replica in
// list. It returns 0 if no node qualifies.
func (c replicaPlacer) pickNode(nodes []Node, list []Replica) (best uint64) {
	for i := range nodes {
		number := nodes[i].Number
		if !slices.ContainsFunc(list, func(r Replica) bool { return r.Node == number }) && (best == 0 || c.compareNodes(list, number, best) < 0) {
			best = number
		}
	}
	return best
}

// allocate picks a node like pickNode, and increments its replica count.
func (c replicaPlacer) allocate(nodes []Node, list []Replica) uint64 {
	best := c.pickNode(nodes, list)
	c.load[best]++
	return best
}

// dropReplica removes the worst placed replica from list.
func (c replicaPlacer) dropReplica(list []Replica) []Replica {
	worst := slices.MaxFunc(list, func(a, b Replica) int { return c.compareNodes(list, a.Node, b.Node) })
	c.load[worst.Node]--
	return slices.DeleteFunc(list, func(r Replica) bool { return r == worst })
}

// dropCrowdedReplicas removes replicas from zones that have too many. The caller is expected to
// refill the list until its length equals count. dropCrowdedReplicas removes replicas until that
// refill can produce an even spread over the zones.
func (c replicaPlacer) dropCrowdedReplicas(list []Replica, nodes []Node, count int) []Replica {
	zonesOnly := replicaPlacer{c.table, replicaCounts{}}
	for len(list) > 1 {
		extended := slices.Clone(list)
		for len(extended) < count {
			extended = append(extended, Replica{Node: zonesOnly.pickNode(nodes, extended)})
		}
		i, to := zonesOnly.findMove(extended, nodes)
		if to == 0 || i >= len(list) {
			break
		}
		c.load[list[i].Node]--
		list = slices.Delete(list, i, i+1)
	}
	return list
}

// placementBias is a large offset for a node's replica count. Adding it makes the node the last
// choice for new replicas, and subtracting it makes the node the first choice.
const placementBias = 1 << 30

// newPlacer returns a placer for new replicas. Among nodes in equally good zones, the placer
// chooses the successor node first (see LeaveNode.Successor) and drained nodes last.
func (t *Table) newPlacer(successor uint64) replicaPlacer {
	l := t.countReplicas()
	for _, n := range t.Drained {
		l[n] += placementBias
	}
	if successor != 0 {
		l[successor] -= placementBias
	}
	return replicaPlacer{t, l}
}

// placeNewQueue returns the placement of each partition of a new queue.
func (t *Table) placeNewQueue(q *QueueSettings, unreachable []uint64) []Placement {
	return t.placePartitions(q, unreachable, nil)
}

// placePartitions is like placeNewQueue. leaders, if not nil, names the leader of each partition.
//
// Package replog chooses the first leader of a Raft group by its index in the replica list: the
// group number modulo the number of replicas. The replicas are therefore ordered so that the
// preferred leader is at that index.
func (t *Table) placePartitions(q *QueueSettings, unreachable, leaders []uint64) []Placement {
	nodes := t.activeNodes()
	if len(nodes) == 0 {
		return nil
	}
	l, lead := t.newPlacer(0), t.countLeaders()
	for _, node := range unreachable {
		l.load[node] += placementBias / 2
	}
	list := make([]Placement, q.Partitions)
	replicas, _ := t.replicaRange(q, len(nodes))
	for i := range list {
		p := &list[i]
		var on []Replica
		if leaders != nil {
			on, p.PreferredLeader = []Replica{{Node: leaders[i]}}, leaders[i]
			l.load[leaders[i]]++
		}
		for len(on) < replicas {
			on = append(on, Replica{Node: l.allocate(nodes, on)})
		}
		p.CurrentReplicas = on
		p.PreferredLeader = lead.pickLeader(p, t.Drained, leaders == nil)
		lead.move(0, p.PreferredLeader)
		for at := range on {
			p.CreatedOn = append(p.CreatedOn, on[at].Node)
		}
		first, at := int((t.NextGroup+uint64(i))%uint64(len(on))), slices.Index(p.CreatedOn, p.PreferredLeader)
		p.CreatedOn[first], p.CreatedOn[at] = p.CreatedOn[at], p.CreatedOn[first]
		p.CurrentReplicas = nil
	}
	return list
}

// adjustReplicas assigns every partition and session shard its required number of replicas, on
// nodes that are not being removed.
func (t *Table) adjustReplicas(successor uint64) {
	l, nodes := t.newPlacer(successor), t.activeNodes()
	for i, r := range t.Queues {
		t.updatePlacements(i, func(_ int, p *Placement) bool { return l.adjust(p, nodes, &r.Settings) })
	}
	t.applyToSessions(func(o *Table) { o.adjustReplicas(successor) })
}

// adjust adds or removes replicas of one partition to match its queue's settings, and reports
// whether the placement changed. An existing replica is removed only in these cases:
//   - The partition has too many replicas.
//   - The replica's node is being removed.
//   - One of these removals has left a zone with too few replicas, and the replica must move to
//     that zone.
func (c replicaPlacer) adjust(p *Placement, nodes []Node, q *QueueSettings) bool {
	least, limit := c.table.replicaRange(q, len(nodes))
	old := p.Replicas()
	list := slices.DeleteFunc(slices.Clone(old), func(r Replica) bool {
		return !slices.ContainsFunc(nodes, func(n Node) bool { return n.Number == r.Node })
	})
	for len(list) > limit {
		list = c.dropReplica(list)
	}
	if len(list) < len(old) {
		// A removal may have left a zone without replicas. Drop replicas from crowded zones, so
		// that the loop below can recreate them in that zone.
		least = max(least, len(list))
		list = c.dropCrowdedReplicas(list, nodes, least)
	}
	next := p.nextReplicaID()
	for ; len(list) < least; next++ {
		list = append(list, Replica{ID: next, Node: c.allocate(nodes, list)})
	}
	if slices.Equal(list, old) {
		return false
	}
	p.CurrentReplicas, p.NextID = list, next
	return true
}

// Durable sessions are stored in the logs of the session shards. The catalog places these logs in
// the same way as partitions.

// addSessions creates the record of the session shards, placed on node 1, unless it already exists.
func (t *Table) addSessions() {
	if t.Sessions != nil {
		return
	}
	t.Sessions = &QueueRecord{Settings: t.Storable("", DefaultSettings()), Groups: make([]uint64, SessionShards)}
	for i := range t.Sessions.Groups {
		t.Sessions.Groups[i] = FirstShard + uint64(i)
	}
}

// applyToSessions runs a placement function on a temporary table that contains the session shards
// as its only queue. The shards are thus balanced independently of real queues.
func (t *Table) applyToSessions(do func(*Table)) {
	if t.Sessions == nil {
		return
	}
	o := *t
	o.Queues, o.Sessions = []*QueueRecord{t.Sessions}, nil
	do(&o)
	t.Sessions = o.Queues[0]
}
