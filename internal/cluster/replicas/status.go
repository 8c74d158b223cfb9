package replicas

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// LogStatus is the leader's view of a log.
type LogStatus struct {
	Leader   uint64 // node number of the leader; 0 if no leader responded
	Replicas []ReplicaStatus
}

// hasReplica reports whether the log has a replica on the node of r, with the same role (voter or
// learner) as r.
func (s *LogStatus) hasReplica(r catalog.Replica) bool {
	return slices.ContainsFunc(s.Replicas, func(o ReplicaStatus) bool { return o.Node == r.Node && o.Learner == r.Learner })
}

// ReplicaStatus describes the replication progress of one replica.
type ReplicaStatus struct {
	Node uint64 `json:"node"`
	// Learner is true for a new replica that does not count towards the quorum yet.
	Learner bool `json:"learner,omitempty"`
	InSync  bool `json:"in_sync"`
	// The replica's lag in log entries and in bytes, and the age in milliseconds of the oldest
	// entry that it is missing.
	Lag      uint64 `json:"lag"`
	LagBytes int64  `json:"lag_bytes"`
	LagTime  int64  `json:"lag_ms"`
}

func replicaStatuses(replicas []replog.ReplicaProgress) (list []ReplicaStatus) {
	for _, r := range replicas {
		list = append(list, ReplicaStatus{
			Node: r.Node, Learner: r.Learner, InSync: r.InSync && !r.Learner, Lag: r.Lag, LagBytes: r.LagBytes, LagTime: r.LagTime.Milliseconds(),
		})
	}
	return list
}

// StatusAsLeader returns the status of a log that this node leads. It blocks until the Raft group
// reports its status.
func (l *ClusterLog) StatusAsLeader() LogStatus {
	log := l.replica().Status()
	s := LogStatus{Leader: l.peers.node, Replicas: replicaStatuses(log.Replicas)}
	for i := range s.Replicas {
		// During a membership change, the Raft group still needs its old replicas, and the new ones
		// do not count yet. Until the change is complete, report every follower as a learner that
		// is not in sync.
		if r := &s.Replicas[i]; log.Changing && r.Node != s.Leader {
			r.Learner, r.InSync = true, false
		}
	}
	return s
}

// logStatus returns the status of a log from its leader, which may be this node.
func (peers *Peers) logStatus(group uint64) (s LogStatus, err error) {
	l := peers.log(group)
	if l == nil {
		return s, errNoAnswer
	}
	switch leader := l.leaderNode(); leader {
	case 0:
		return s, errNoAnswer
	case peers.node:
		s = l.status()
	default:
		err = peers.Query(leader, group, &s, queryLogStatus, nil)
	}
	if s.Leader == 0 && err == nil {
		err = errNoAnswer // the node is no longer the leader, or a membership change is in progress
	}
	return s, err
}

// status returns the status of the log. It returns the zero value if this node is not the leader or
// a membership change is in progress.
func (l *ClusterLog) status() (p LogStatus) {
	local := l.replica()
	if local == nil {
		return p
	}
	s := local.Status()
	if !s.Mine || s.Changing {
		return p
	}
	p.Leader, p.Replicas = l.peers.node, replicaStatuses(s.Replicas)
	return p
}

// HasReplica reports whether this node has a replica of the log.
func (l *ClusterLog) HasReplica() bool { return l.replica() != nil }

// ConfirmLeader checks that this node's view of the leader is still valid. It takes at most two
// seconds.
//
// If this node is the leader, pass 0. A quorum must then confirm this node's leadership.
//
// Otherwise pass the leader's node number. The leader must then answer a query. A leader closes its
// link to any node that it considers dead, so an answer proves that the leader has not considered
// this node dead.
func (l *ClusterLog) ConfirmLeader(leader uint64) (err error) {
	if leader != 0 {
		return l.peers.Query(leader, l.group, new(LogStatus), queryLogStatus, nil)
	}
	if local := l.replica(); local != nil {
		ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
		defer cancel()
		_, err = local.ReadIndex(ctx)
	}
	return err
}
