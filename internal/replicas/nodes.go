package replicas

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// ErrNoCluster: the node is alone, and has no address for others.
var ErrNoCluster = errors.New("queue: the node is in no cluster")

// Nodes gives those of the cluster, by number; none without one. They must not be changed.
func (d *Controller) Nodes() []catalog.Node { return d.catalog.state().Nodes }

// AddNode brings a node into the cluster, or notes where it is now, and gives its number. A node is
// known by its folder.
func (d *Controller) AddNode(ctx context.Context, n *catalog.Node) (uint64, error) {
	number, _, err := d.addNode(ctx, n)
	return number, err
}

// addNode gives the entry of the catalog that says so, too.
func (d *Controller) addNode(ctx context.Context, n *catalog.Node) (number, index uint64, err error) {
	if d.o.Peers == nil {
		return 0, 0, ErrNoCluster
	}
	return d.commit(ctx, &catalog.Change{Join: &catalog.JoinNode{Name: n.Name, Address: n.Address, Folder: n.Folder}})
}

// explain says what is missing where the catalog has no leader; other errors stay as they are.
func (d *Controller) explain(err error) error {
	if d.o.Peers == nil || !errors.Is(err, replog.ErrNotLeader) {
		return err
	}
	s, down := d.catalog.state(), []string(nil)
	for _, n := range s.Nodes {
		if _, up := d.o.Peers.linkedSince(n.Number); !up && n.Number != d.o.Peers.node && slices.Contains(s.Voters, n.Number) {
			down = append(down, n.Name)
		}
	}
	if 2*len(down) < len(s.Voters) {
		return fmt.Errorf("the nodes are about to agree on a leader: %w", err)
	}
	return fmt.Errorf("a majority of the nodes is missing: of %d that decide %s cannot be reached from here: %w", len(s.Voters), strings.Join(down, ", "), err)
}

// registerPause is the time between two attempts to reach a majority of the nodes.
const registerPause = 100 * time.Millisecond

// register tells the cluster where this node is, and returns when its catalog is that of now. It
// waits for a majority of the nodes.
func (d *Controller) register(ctx context.Context) error {
	number, index, err := d.addNode(ctx, d.o.Self)
	for ; err != nil; number, index, err = d.addNode(ctx, d.o.Self) {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(registerPause):
		}
	}
	if number != d.o.Self.Number {
		return fmt.Errorf("the cluster does not know this node as number %d: it was removed, and can join again with an empty folder", d.o.Self.Number)
	}
	for {
		if d.catalog.applied() >= index {
			return nil
		}
		select {
		case <-d.changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// catalogPlace is where the catalog is kept, as this node knows before it has read it: enough to
// open its own replica, and nothing to arrange the others by.
func (d *Controller) catalogPlace() *catalog.Placement {
	p := &catalog.Placement{Born: []uint64{1}}
	if d.o.Self != nil && d.o.Self.Number != 1 {
		p.Moved = []catalog.Replica{{ID: 1, Node: 1}, {ID: d.o.Self.Number, Node: d.o.Self.Number}}
	}
	return p
}

// followNodes tells those who want to know which nodes there are, and gives each a replica of the
// catalog.
func (d *Controller) followNodes(s *catalog.Table) error {
	if d.o.Peers == nil {
		return nil
	}
	if !slices.Equal(s.Nodes, d.nodes) {
		d.nodes = s.Nodes
		d.o.Peers.nodes.Store(&s.Nodes)
		d.o.Nodes(s.Nodes)
	}
	members := s.Members()
	place := &catalog.Placement{Born: []uint64{1}, Moved: members}
	if i := slices.IndexFunc(members, func(r catalog.Replica) bool { return !r.Learner && !slices.Contains(s.Drained, r.Node) }); i >= 0 {
		place.Lead = members[i].Node
	}
	return d.catalog.log.Set(ReplicationSettings{}, place)
}

// NodeLoad is what a node does for partitions, as this one sees it.
type NodeLoad struct{ Replicas, Leads int }

// NodeLoads gives that of each node, by number.
func (d *Controller) NodeLoads() map[uint64]NodeLoad {
	loads := map[uint64]NodeLoad{}
	for _, r := range d.catalog.state().Queues {
		for i := range r.Groups {
			for _, c := range r.Place(i).Replicas() {
				l := loads[c.Node]
				l.Replicas++
				loads[c.Node] = l
			}
		}
	}
	for _, p := range d.partitions() {
		node := p.Leader()
		l := loads[node]
		l.Leads++
		loads[node] = l
	}
	return loads
}

// ErrPartial: a node keeps only some of what the cluster has.
var ErrPartial = errors.New("queue: the node does not keep everything")

// Complete returns when this node has on its disk all that was acknowledged before the call,
// whichever nodes lead, of what it keeps a copy of. Error: ErrPartial where there are logs of which
// it does not, so many; that of ctx where one has no leader.
func (d *Controller) Complete(ctx context.Context) (lacks int, err error) {
	if d.o.Peers == nil {
		return 0, nil
	}
	logs := d.o.Peers.all()
	var missing []string
	var here []*replog.Group
	for _, l := range logs {
		if local := l.replica(); local != nil {
			here = append(here, local)
		} else {
			missing = append(missing, l.name())
		}
	}
	errs := make(chan error, len(logs))
	for _, local := range here {
		go func() { errs <- local.Whole(ctx) }() // ends with ctx
	}
	for range here {
		if err := <-errs; err != nil {
			return 0, fmt.Errorf("queue: not everything has a leader that could say what there is: %w", err)
		}
	}
	if len(missing) > 0 {
		slices.Sort(missing)
		err = fmt.Errorf("%w: %d of %d logs are on other nodes alone, such as that of %s", ErrPartial, len(missing), len(logs), missing[0])
	}
	return len(missing), err
}

// leavePause is the time between two looks at what a node still has.
const leavePause = 200 * time.Millisecond

// RemoveNode takes a node out of the cluster: its replicas are made on others first, as far as
// there are any; with a successor that is not 0, on that one before others. It may be dead. The
// error is ErrNoNode, ErrLastNode or, when ctx ends, what still needs it; then it goes on, and
// another call waits for the rest.
func (d *Controller) RemoveNode(ctx context.Context, number, successor uint64) error {
	if err := d.Change(ctx, &catalog.Change{Leave: &catalog.LeaveNode{Node: number, Successor: successor}}); err != nil {
		return err
	}
	for {
		left := d.needs(number)
		if left == "" {
			return d.Change(ctx, &catalog.Change{Leave: &catalog.LeaveNode{Node: number, Done: true}})
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %s", ErrNeeded, left)
		case <-time.After(leavePause):
		}
	}
}

// ErrNeeded: a node cannot be removed yet.
var ErrNeeded = errors.New("queue: the node is still needed")

// needs says what still has a replica on a node.
func (d *Controller) needs(node uint64) string {
	has := func(r ReplicaStatus) bool { return r.Node == node }
	for _, p := range d.partitions() {
		queue, number := p.Name()
		if s := p.LogStatus(); s.Leader == 0 {
			return fmt.Sprintf("partition %d of queue %s has no leader", number, queue)
		} else if slices.ContainsFunc(s.Replicas, has) {
			return fmt.Sprintf("partition %d of queue %s has not moved", number, queue)
		}
	}
	for i := range uint64(len(d.o.Sessions)) {
		if s, err := d.o.Peers.logStatus(catalog.FirstShard + i); err != nil {
			return fmt.Sprintf("shard %d of sessions: %v", i, err)
		} else if slices.ContainsFunc(s.Replicas, has) {
			return fmt.Sprintf("shard %d of sessions has not moved", i)
		}
	}
	for _, r := range d.catalog.log.(*ClusterLog).replica().Status().Replicas {
		if r.Node == node {
			return "it keeps the catalog of queues"
		}
	}
	return ""
}
