package replicas

import (
	"context"

	"github.com/millrace-mq/millrace/internal/replog"
)

// LogStatus is a log as its leader sees it.
type LogStatus struct {
	Leader   uint64 // the node; 0: nobody has answered as the leader
	Replicas []ReplicaStatus
}

// ReplicaStatus describes how a replica of a log keeps up.
type ReplicaStatus struct {
	Node uint64 `json:"node"`
	// Learner: it is new, and its copy does not count yet.
	Learner bool `json:"learner,omitempty"`
	InSync  bool `json:"in_sync"`
	// What it lacks: entries of the log, bytes, and for how many milliseconds it has lacked the
	// oldest of them.
	Lag      uint64 `json:"lag"`
	LagBytes int64  `json:"lag_bytes"`
	LagTime  int64  `json:"lag_ms"`
}

func describe(replicas []replog.ReplicaProgress) (list []ReplicaStatus) {
	for _, r := range replicas {
		list = append(list, ReplicaStatus{
			Node: r.Node, Learner: r.Learner, InSync: r.InSync && !r.Learner, Lag: r.Lag, LagBytes: r.LagBytes, LagTime: r.LagTime.Milliseconds(),
		})
	}
	return list
}

// StatusAsLeader is that of a log which this node leads. It waits for the log.
func (l *ClusterLog) StatusAsLeader() LogStatus {
	log := l.replica().Status()
	s := LogStatus{Leader: l.x.node, Replicas: describe(log.Replicas)}
	for i := range s.Replicas {
		// until that is over the copies of before must be there, and those of now do not count
		if r := &s.Replicas[i]; log.Changing && r.Node != s.Leader {
			r.Learner, r.InSync = true, false
		}
	}
	return s
}

// logStatus asks the leader of a log who it is, and which replicas there are.
func (x *Peers) logStatus(group uint64) (s LogStatus, err error) {
	l := x.log(group)
	if l == nil {
		return s, errNoAnswer
	}
	switch leader := l.leaderNode(); leader {
	case 0:
		return s, errNoAnswer
	case x.node:
		s = l.status()
	default:
		err = x.Query(leader, group, &s, askLog, nil)
	}
	if s.Leader == 0 && err == nil {
		err = errNoAnswer // it does not lead any more, or changes the replicas just now
	}
	return s, err
}

// status is that of the log, nothing if this node does not lead it.
func (l *ClusterLog) status() (p LogStatus) {
	local := l.replica()
	if local == nil {
		return p
	}
	s := local.Status()
	if !s.Mine || s.Changing {
		return p
	}
	p.Leader, p.Replicas = l.x.node, describe(s.Replicas)
	return p
}

// HasReplica tells whether this node keeps one.
func (l *ClusterLog) HasReplica() bool { return l.replica() != nil }

// ConfirmLeader has a majority confirm that this node leads or, if leader is not 0, has that node
// answer: if it took this one for dead, the link ends before an answer comes. It takes two seconds
// at most.
func (l *ClusterLog) ConfirmLeader(leader uint64) (err error) {
	if leader != 0 {
		return l.x.Query(leader, l.group, new(LogStatus), askLog, nil)
	}
	if local := l.replica(); local != nil {
		ctx, cancel := context.WithTimeout(context.Background(), queryTime)
		defer cancel()
		_, err = local.ReadIndex(ctx)
	}
	return err
}
