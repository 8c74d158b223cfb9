package replicas

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// LogName returns the display name of a Raft group's log, in the format of ReplicaComparison.Log.
func (con *Controller) LogName(group uint64) string {
	for _, r := range con.Table().Queues {
		if i := slices.Index(r.Groups, group); i >= 0 {
			return fmt.Sprint(r.Name, "/", i)
		}
	}
	switch {
	case group == catalog.Group:
		return "catalog"
	case group < catalog.FirstShard+catalog.SessionShards:
		return fmt.Sprint("sessions ", group-catalog.FirstShard)
	}
	return fmt.Sprint("Raft group ", group)
}

// RequestAdvance asks the leader of a Raft group to extend its log beyond index, by calling
// replog.Group.AdvancePast. It does nothing unless the leader is another node, and blocks for at
// most two seconds. The request can be lost.
func (peers *Peers) RequestAdvance(group, index uint64) {
	if l := peers.log(group); l != nil {
		if leader := l.leaderNode(); leader != 0 && leader != peers.node {
			_ = peers.Query(leader, group, new(bool), queryAdvance, binary.AppendUvarint(nil, index))
		}
	}
}

// CheckDispensable returns nil if the cluster does not need the replicas of the given node, which
// must be down. It checks this by having the leader of every log confirm that it has a quorum. A
// leader with a quorum has all committed entries, so it can rebuild the replica of the node that is
// down.
//
// CheckDispensable must not be called on a standalone node.
func (con *Controller) CheckDispensable(ctx context.Context, node uint64) error {
	x := con.o.Peers
	if !x.log(catalog.Group).confirmQuorum() { // this also brings the table up to date
		return fmt.Errorf("the catalog has no quorum without node %d; start the nodes that are down", node)
	}
	table := con.Table()
	switch {
	case !slices.ContainsFunc(table.Nodes, func(n catalog.Node) bool { return n.Number == node }):
		return fmt.Errorf("node %d was removed from the cluster; to rejoin, start it with an empty data directory", node)
	case x.isUp(node):
		return fmt.Errorf("node %d is still connected", node)
	}
	var groups []uint64
	if con.o.Sessions != nil {
		groups = slices.Clone(table.Sessions.Groups)
	}
	for _, r := range table.Queues {
		groups = append(groups, r.Groups...)
	}
	for batch := range slices.Chunk(groups, maxConcurrentQueries) {
		errs := make([]error, len(batch))
		var queries sync.WaitGroup
		for i, group := range batch {
			queries.Go(func() {
				if !x.queryQuorum(group) {
					errs[i] = fmt.Errorf("%s has no quorum without node %d, so that node may hold the only remaining copy of some data", con.LogName(group), node)
				}
			})
		}
		queries.Wait()
		if err := cmp.Or(cmp.Or(errs...), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// queryQuorum returns the result of confirmQuorum on the leader of a Raft group, or false if no
// leader responds.
func (peers *Peers) queryQuorum(group uint64) (confirmed bool) {
	l := peers.log(group)
	if l == nil {
		return false
	}
	if leader := l.leaderNode(); leader != peers.node {
		return leader != 0 && peers.Query(leader, group, &confirmed, queryConfirmQuorum, nil) == nil && confirmed
	}
	return l.confirmQuorum()
}

// confirmQuorum reports whether a quorum confirms, within queryTimeout, that this node's replica
// has all committed entries.
func (l *ClusterLog) confirmQuorum() bool {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	local := l.replica()
	return local != nil && local.WaitCaughtUp(ctx) == nil
}
