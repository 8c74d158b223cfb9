package replicas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// ErrNoCluster means that an operation requires a cluster, but this node is standalone.
var ErrNoCluster = errors.New("queue: this node is not part of a cluster")

// Nodes returns the cluster's nodes, sorted by number. The list is empty on a standalone node. The
// caller must not modify it.
func (con *Controller) Nodes() []catalog.Node { return con.catalog.state().Nodes }

// UnreachableNodes returns the numbers of the peers to which this node has no link.
func (con *Controller) UnreachableNodes() (list []uint64) {
	peers := con.o.Peers
	if peers == nil {
		return nil
	}
	for _, n := range con.Nodes() {
		if _, up := peers.linkedSince(n.Number); !up && n.Number != peers.node {
			list = append(list, n.Number)
		}
	}
	return list
}

// IsRemoved reports whether a node was a member of the cluster and has been removed.
func (con *Controller) IsRemoved(node uint64) bool {
	t := con.Table()
	return node != 0 && node < t.NextNode && !slices.ContainsFunc(t.Nodes, func(n catalog.Node) bool { return n.Number == node })
}

// AddNode adds a node to the cluster, or updates its address, and returns its number. A node is
// identified by its data directory. The error is catalog.ErrNodeTooOld if the highest feature level
// that the node supports is below the cluster's. If the new node results from a rebuild, the last
// argument lists the old nodes that it replaces; see catalog.JoinNode.Replaces.
func (con *Controller) AddNode(ctx context.Context, n *catalog.Node, supports feature.Level, settings catalog.NodeSettings, replaces ...uint64) (uint64, error) {
	number, _, err := con.addNode(ctx, n, supports, settings, replaces...)
	return number, err
}

// addNode is like AddNode, and also returns the index of the catalog entry.
func (con *Controller) addNode(ctx context.Context, n *catalog.Node, supports feature.Level, settings catalog.NodeSettings, replaces ...uint64) (number, index uint64, err error) {
	if con.o.Peers == nil {
		return 0, 0, ErrNoCluster
	}
	// Table.Apply checks the level too, but only after the change is in the catalog's log. A
	// rejected node retries several times a second, so check here first to keep those attempts out
	// of the log.
	if err := con.Table().CheckNodeLevel(n.Name, supports); err != nil {
		return 0, 0, err
	}
	join := catalog.JoinNode{Name: n.Name, Address: n.Address, Folder: n.Folder, Supports: supports, Settings: settings, Replaces: replaces}
	return con.commit(ctx, &catalog.Change{Join: &join})
}

// explainNoLeader wraps a replog.ErrNotLeader with the reason why the catalog has no leader. It
// returns other errors unchanged.
func (con *Controller) explainNoLeader(err error) error {
	if con.o.Peers == nil || !errors.Is(err, replog.ErrNotLeader) {
		return err
	}
	s, down := con.catalog.state(), []string(nil)
	for _, n := range s.Nodes {
		if _, up := con.o.Peers.linkedSince(n.Number); !up && n.Number != con.o.Peers.node && slices.Contains(s.Voters, n.Number) {
			down = append(down, n.Name)
		}
	}
	if 2*len(down) < len(s.Voters) {
		return fmt.Errorf("a leader election is in progress; try again: %w", err)
	}
	return fmt.Errorf("no quorum: the cluster has %d voting nodes, and this node cannot reach %s: %w", len(s.Voters), strings.Join(down, ", "), err)
}

// registerRetryDelay is the delay between two attempts to register this node in the catalog.
const registerRetryDelay = 100 * time.Millisecond

// register records this node's address in the catalog, and waits until the local replica has
// applied that entry. It retries until a quorum is available or ctx is done.
func (con *Controller) register(ctx context.Context) error {
	number, index, err := con.addNode(ctx, con.o.Self, feature.Supported(), con.o.Settings)
	for ; err != nil; number, index, err = con.addNode(ctx, con.o.Self, feature.Supported(), con.o.Settings) {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(registerRetryDelay):
		}
	}
	if number != con.o.Self.Number {
		return fmt.Errorf("this node (number %d) was removed from the cluster; to rejoin, start it with an empty data directory", con.o.Self.Number)
	}
	for {
		if con.HasApplied(index) {
			return nil
		}
		select {
		case <-con.changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// initialCatalogPlacement returns a provisional placement of the catalog, for use before the
// catalog has been read. It is sufficient to open this node's replica, but omits other nodes and
// must not be used to change membership.
func (con *Controller) initialCatalogPlacement() *catalog.Placement {
	p := &catalog.Placement{CreatedOn: []uint64{1}}
	if con.o.Self != nil && con.o.Self.Number != 1 {
		p.CurrentReplicas = []catalog.Replica{{ID: 1, Node: 1}, {ID: con.o.Self.Number, Node: con.o.Self.Number}}
	}
	return p
}

// reconcileNodes passes a changed node list to Peers and Options.Nodes, and updates the catalog's
// placement so that every node has a replica of it.
func (con *Controller) reconcileNodes(s *catalog.Table) error {
	if con.o.Peers == nil {
		return nil
	}
	if !slices.Equal(s.Nodes, con.nodes) {
		con.nodes = s.Nodes
		con.o.Nodes(s.Nodes) // first, so that a node that Peers no longer lists is already refused
		con.o.Peers.nodes.Store(&s.Nodes)
	}
	con.o.Peers.setDrained(s.Drained)
	members := s.Members()
	place := &catalog.Placement{CreatedOn: []uint64{1}, CurrentReplicas: members}
	if i := slices.IndexFunc(members, func(r catalog.Replica) bool { return !r.Learner && !slices.Contains(s.Drained, r.Node) }); i >= 0 {
		place.PreferredLeader = members[i].Node
	}
	return con.catalog.log.Set(ReplicationSettings{}, place)
}

// NodeLoad is the number of partition replicas that a node stores and the number of partitions that
// it leads.
type NodeLoad struct{ Replicas, Leads int }

// NodeLoads returns this node's view of the load of every node, keyed by node number.
func (con *Controller) NodeLoads() map[uint64]NodeLoad {
	loads := map[uint64]NodeLoad{}
	for _, r := range con.catalog.state().Queues {
		for i := range r.Groups {
			for _, c := range r.Place(i).Replicas() {
				l := loads[c.Node]
				l.Replicas++
				loads[c.Node] = l
			}
		}
	}
	for _, p := range con.partitions() {
		node := p.Leader()
		l := loads[node]
		l.Leads++
		loads[node] = l
	}
	return loads
}

// ErrPartial means that this node does not have a current replica of every log in the cluster.
var ErrPartial = errors.New("queue: this node stores only part of the cluster's data")

// ErrBehind means that a replica on this node did not catch up with its leader in time.
var ErrBehind = errors.New("cannot confirm that this node is up to date")

// AwaitLocalReplicas waits until every replica on this node has stored on disk all entries that
// were acknowledged before the call, regardless of which node leads.
//
// It returns the number of logs without a replica on this node, and the number of replicas that it
// skipped because their logs have no quorum. If either is not 0, the error is ErrPartial. If ctx is
// done first, the error is ErrBehind.
func (con *Controller) AwaitLocalReplicas(ctx context.Context) (lacks, unconfirmed int, err error) {
	if con.o.Peers == nil {
		return 0, 0, nil
	}
	logs := con.o.Peers.allLogs()
	var missing []string
	errs, unavailable := make([]error, len(logs)), con.UnavailableLogs()
	var waits sync.WaitGroup
	for i, l := range logs {
		switch local := l.replica(); {
		case local == nil:
			missing = append(missing, l.name())
		case slices.Contains(unavailable, l.name()) && !l.canReachQuorum():
			errs[i] = replog.ErrNotLeader
		default:
			waits.Go(func() { errs[i] = local.WaitCaughtUp(ctx) })
		}
	}
	waits.Wait()
	for i, l := range logs {
		if errs[i] == nil {
			continue
		}
		if !l.isUnavailable() {
			return 0, 0, fmt.Errorf("%w: %s: %w", ErrBehind, l.name(), errs[i])
		}
		unconfirmed++
		err = fmt.Errorf("%w: %d Raft groups have no quorum and may be outdated on this node (for example %s)", ErrPartial, unconfirmed, l.name())
	}
	if len(missing) > 0 {
		err = fmt.Errorf("%w: %d of %d Raft groups have no replica on this node (for example %s)", ErrPartial, len(missing), len(logs), slices.Min(missing))
	}
	return len(missing), unconfirmed, err
}

// removePollInterval is how often RemoveNode checks whether the node still has replicas.
const removePollInterval = 200 * time.Millisecond

// RemoveNode moves a node's replicas to the remaining nodes and then removes it from the cluster.
// The node may be down. If successor is not 0, that node is preferred for the moved replicas.
//
// It returns catalog.ErrNoNode or catalog.ErrLastNode if the removal is rejected. If ctx is done
// first, or a failed node blocks the removal for BlockedTimeout, it returns ErrNodeInUse with the
// reason. The replicas then continue to move, and a later call completes the removal.
func (con *Controller) RemoveNode(ctx context.Context, number, successor uint64) error {
	if err := con.Evacuate(ctx, number, successor); err != nil {
		return err
	}
	return con.Change(ctx, &catalog.Change{Leave: &catalog.LeaveNode{Node: number, Done: true}})
}

// Evacuate is like RemoveNode, but returns as soon as the node has no replicas of queues or
// sessions. The node is then still a member, and a learner of the catalog.
func (con *Controller) Evacuate(ctx context.Context, number, successor uint64) error {
	if err := con.Change(ctx, &catalog.Change{Leave: &catalog.LeaveNode{Node: number, Successor: successor}}); err != nil {
		return err
	}
	var timer BlockTimer
	for {
		left, blocked := con.removalBlocker(number)
		if timer.HasExpired(blocked) {
			return fmt.Errorf("%w: %s", ErrNodeInUse, blocked)
		}
		if left == "" {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %s", ErrNodeInUse, cmp.Or(blocked, left))
		case <-time.After(removePollInterval):
		}
	}
}

// ErrNodeInUse means that a node cannot be removed yet because it may still hold replicas.
var ErrNodeInUse = errors.New("queue: the node cannot be removed yet")

// removalBlocker returns a description of the first log that prevents the removal of a node, and
// the result of explainBlock for that log. Both strings are empty if the node can be removed.
func (con *Controller) removalBlocker(node uint64) (left, blocked string) {
	has := func(r ReplicaStatus) bool { return r.Node == node }
	for _, p := range con.partitions() {
		queue, number := p.Name()
		if s := p.LogStatus(); s.Leader == 0 {
			return fmt.Sprintf("partition %d of queue %s has no leader", number, queue), con.explainBlock(p.Log().(*ClusterLog), &s)
		} else if slices.ContainsFunc(s.Replicas, has) {
			return fmt.Sprintf("partition %d of queue %s still has a replica on the node", number, queue), con.explainBlock(p.Log().(*ClusterLog), &s)
		}
	}
	for i := range uint64(len(con.o.Sessions)) {
		l := con.o.Peers.log(catalog.FirstShard + i)
		if s, err := con.o.Peers.logStatus(catalog.FirstShard + i); err != nil {
			return fmt.Sprintf("session shard %d: %v", i, err), con.explainBlock(l, &s)
		} else if slices.ContainsFunc(s.Replicas, has) {
			return fmt.Sprintf("session shard %d still has a replica on the node", i), con.explainBlock(l, &s)
		}
	}
	for _, r := range con.catalog.log.(*ClusterLog).replica().Status().Replicas {
		if r.Node == node && !r.Learner {
			s, _ := con.o.Peers.logStatus(catalog.Group) // on error, the status has no leader
			return "the node still votes in the catalog", con.explainBlock(con.catalog.log.(*ClusterLog), &s)
		}
	}
	return "", ""
}
