package replicas

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// FaultTolerance is the number of further failures that the cluster can survive with every log
// still accepting writes. It is based on the replicas that are in sync now, not on the desired
// placement.
type FaultTolerance struct {
	Nodes int `json:"nodes" doc:"Number of additional node failures that the cluster can tolerate now, regardless of which nodes fail."`
	Zones int `json:"zones" doc:"Number of additional zone failures that the cluster can tolerate now, regardless of which zones fail. A node without node.zone counts as a separate zone."`
	// LimitedBy is the name of a log that tolerates the fewest node failures, in the format of
	// ReplicaComparison.Log.
	LimitedBy string `json:"limited_by" doc:"Name of the Raft group that limits fault tolerance, because it tolerates the fewest node failures: 'catalog', 'sessions N' for a session shard, or QUEUE/PARTITION for a queue partition."`
}

// quorumState is a leader's view of the voters of one log.
type quorumState struct {
	Log     string   `json:"log"`
	Healthy []uint64 `json:"healthy"` // nodes of the voters that are in sync and have disk space
	Needed  int      `json:"needed"`  // number of voters required to accept a write
}

// findQuorum returns the state of a log that this node leads, given the progress of its replicas.
func (l *ClusterLog) findQuorum(have []replog.ReplicaProgress) quorumState {
	var voters, behind []uint64
	for _, r := range have {
		if !r.Learner {
			voters = append(voters, r.Node)
		}
		if !r.InSync {
			behind = append(behind, r.Node)
		}
	}
	q := l.peers.assessVoters(voters)
	q.Log, q.Healthy = l.name(), slices.DeleteFunc(q.Healthy, func(node uint64) bool { return slices.Contains(behind, node) })
	l.mu.Lock()
	defer l.mu.Unlock()
	q.Needed = max(q.Needed, l.settings.MinInSync)
	return q
}

// canAcceptWrites reports whether the log has enough healthy voters to accept writes, according to
// the status s that its leader reported.
func (l *ClusterLog) canAcceptWrites(s *LogStatus) bool {
	var have []replog.ReplicaProgress
	for _, r := range s.Replicas {
		have = append(have, replog.ReplicaProgress{Member: replog.Member{Node: r.Node, Learner: r.Learner}, InSync: r.InSync})
	}
	return l.findQuorum(have).countSpareNodes() >= 0
}

// assessVoters returns the state of a Raft group with voters on the given nodes, assuming that they
// are all in sync.
func (peers *Peers) assessVoters(nodes []uint64) quorumState {
	healthy := slices.DeleteFunc(slices.Clone(nodes), func(node uint64) bool { return !peers.canStore(node) })
	slices.Sort(healthy)
	return quorumState{Healthy: healthy, Needed: len(nodes)/2 + 1}
}

// countSpareNodes returns the number of nodes that can fail. It is negative without a quorum.
func (q quorumState) countSpareNodes() int { return len(q.Healthy) - q.Needed }

// countSpareZones returns the number of zones that can fail, assuming that the zones with the most
// healthy voters fail first.
func (q quorumState) countSpareZones(settings map[uint64]catalog.NodeSettings) (zones int) {
	var sizes []int
	named := map[string]int{}
	for _, node := range q.Healthy {
		if zone := settings[node].Zone; zone != "" {
			named[zone]++
		} else {
			sizes = append(sizes, 1)
		}
	}
	sizes = slices.AppendSeq(sizes, maps.Values(named))
	slices.Sort(sizes)
	spare := q.countSpareNodes()
	for _, size := range slices.Backward(sizes) {
		spare -= size
		if spare >= 0 {
			zones++
		}
	}
	return zones
}

// listQuorums returns the distinct quorum states of the logs that this node leads. If several logs
// have the same state, only the one whose name sorts first is listed. This keeps the result small
// regardless of the number of logs.
func (peers *Peers) listQuorums() (list []quorumState) {
	for _, l := range peers.allLogs() {
		local := l.replica()
		if local == nil || l.leaderNode() != peers.node {
			continue
		}
		s := local.Status()
		if !s.Mine {
			continue
		}
		q := l.findQuorum(s.Replicas)
		if i := slices.IndexFunc(list, func(o quorumState) bool { return o.Needed == q.Needed && slices.Equal(o.Healthy, q.Healthy) }); i >= 0 {
			list[i].Log = min(list[i].Log, q.Log)
		} else {
			list = append(list, q)
		}
	}
	return list
}

// FaultTolerance queries all linked nodes about the logs that they lead, which takes at most two
// seconds. It returns an error if one of them does not respond. The node
// must be part of a cluster.
func (con *Controller) FaultTolerance() (FaultTolerance, error) {
	x, table := con.o.Peers, con.Table()
	lists, errs := make([][]quorumState, len(table.Nodes)), make([]error, len(table.Nodes))
	var queries sync.WaitGroup
	for i, n := range table.Nodes {
		queries.Go(func() {
			switch {
			case n.Number == x.node:
				lists[i] = x.listQuorums()
			case !x.isUp(n.Number):
			case x.Query(n.Number, catalog.Group, &lists[i], queryQuorums, nil) != nil:
				errs[i] = fmt.Errorf("node %s did not respond", n.Name)
			}
		})
	}
	queries.Wait()
	all := slices.Concat(lists...)
	for _, l := range x.allLogs() {
		if l.isUnavailable() {
			all = append(all, quorumState{Log: l.name(), Needed: 1})
		}
	}
	if err := cmp.Or(errs...); err != nil || len(all) == 0 {
		return FaultTolerance{}, cmp.Or(err, errors.New("a leader election is in progress"))
	}
	weakest := slices.MinFunc(all, func(a, b quorumState) int {
		return cmp.Or(cmp.Compare(a.countSpareNodes(), b.countSpareNodes()), strings.Compare(a.Log, b.Log))
	})
	t := FaultTolerance{Nodes: max(0, weakest.countSpareNodes()), Zones: math.MaxInt, LimitedBy: weakest.Log}
	for _, q := range all {
		t.Zones = min(t.Zones, q.countSpareZones(table.NodeSettings))
	}
	return t, nil
}
