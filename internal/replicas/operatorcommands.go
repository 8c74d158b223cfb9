package replicas

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// What operators ask of a cluster. The catalog says at once how it is to be, and Moves how much of
// that is left to do.

// Transfer has a node lead a partition, until leaderships are evened out: by Rebalance, and when
// nodes come or go for good. Errors: ErrNotFound, ErrNoPartition, ErrNoReplica, ErrDrained,
// ErrNoCluster.
func (d *Controller) Transfer(ctx context.Context, queue string, partition int, node uint64) error {
	return d.operate(ctx, &catalog.Change{Transfer: &catalog.TransferLeader{Queue: queue, Partition: partition, Node: node}})
}

// TransferAll has others lead what a node leads, likewise: another node as far as it has replicas,
// or with 0 all in turn. Errors: ErrNoNode, ErrDrained, ErrNoCluster.
func (d *Controller) TransferAll(ctx context.Context, from, to uint64) error {
	return d.operate(ctx, &catalog.Change{Transfer: &catalog.TransferLeader{From: from, Node: to}})
}

// Drain has a node lead nothing, and get replicas only where there are too few other nodes, until
// Undrain. Errors: ErrNoNode, ErrNoCluster.
func (d *Controller) Drain(ctx context.Context, node uint64) error {
	return d.operate(ctx, &catalog.Change{Drain: &catalog.DrainNode{Node: node}})
}

// Undrain ends Drain. Errors: likewise.
func (d *Controller) Undrain(ctx context.Context, node uint64) error {
	return d.operate(ctx, &catalog.Change{Drain: &catalog.DrainNode{Node: node, End: true}})
}

// Rebalance spreads replicas and leaderships evenly over the nodes. Error: ErrNoCluster.
func (d *Controller) Rebalance(ctx context.Context) error {
	return d.operate(ctx, &catalog.Change{Rebalance: &catalog.Rebalance{}})
}

func (d *Controller) operate(ctx context.Context, change *catalog.Change) error {
	if d.o.Peers == nil {
		return ErrNoCluster
	}
	return d.Change(ctx, change)
}

// Drained gives the nodes that are.
func (d *Controller) Drained() []uint64 {
	return d.catalog.state().Drained
}

// PendingMoves is how much is left to be done until everything is where it is to be. What needs a
// node that is down is not counted: it waits for that.
type PendingMoves struct {
	Leaderships int `json:"leaderships" doc:"Partitions, and shards of sessions, that another node is to lead."`
	Replicas    int `json:"replicas" doc:"Copies of these that are being made."`
}

// asking is how many leaders are asked at a time.
const asking = 32

// Moves asks the leader of each partition, of each log of sessions, and of the catalog. What does
// not answer within seconds counts as left to do. The error is a replog.ErrNotLeader when a
// majority of the nodes is missing: then nothing can be moved.
func (d *Controller) Moves() (m PendingMoves, err error) {
	if d.o.Peers == nil {
		return m, nil
	}
	limit := time.Now().Add(queryTime)
	for table := d.catalog.log.(*ClusterLog); table.leaderNode() == 0; time.Sleep(leaderPause) {
		if time.Now().After(limit) {
			return m, d.explain(replog.ErrNotLeader)
		}
	}
	var mu sync.Mutex
	var running sync.WaitGroup
	room := make(chan struct{}, asking)
	ask := func(l *ClusterLog, status func() LogStatus) {
		room <- struct{}{}
		running.Go(func() {
			var s LogStatus
			if time.Now().Before(limit) {
				s = status()
			}
			lead, replicas := d.o.Peers.left(l, &s)
			mu.Lock()
			m.Leaderships += lead
			m.Replicas += replicas
			mu.Unlock()
			<-room
		})
	}
	for _, p := range d.partitions() {
		ask(p.Log().(*ClusterLog), p.LogStatus)
	}
	others := []uint64{catalog.Group}
	for i := range uint64(len(d.o.Sessions)) {
		others = append(others, catalog.FirstShard+i)
	}
	for _, group := range others {
		if l := d.o.Peers.log(group); l != nil {
			ask(l, func() LogStatus {
				s, _ := d.o.Peers.logStatus(l.group) // without an answer everything is left to do
				return s
			})
		}
	}
	running.Wait()
	return m, nil
}

// left compares where a log is with where it is to be.
func (x *Peers) left(l *ClusterLog, s *LogStatus) (lead, replicas int) {
	up := func(node uint64) bool {
		_, linked := x.linkedSince(node)
		return linked || node == x.node
	}
	l.mu.Lock()
	place := *l.place
	l.mu.Unlock()
	if place.Lead != 0 && s.Leader != place.Lead && up(place.Lead) {
		lead = 1
	}
	for _, r := range place.Replicas() {
		there := slices.ContainsFunc(s.Replicas, func(o ReplicaStatus) bool { return o.Node == r.Node && o.Learner == r.Learner })
		if !there && up(r.Node) {
			replicas++
		}
	}
	return lead, replicas
}

// leaving is how many logs are handed over at a time by a node that stops, and leaveTime how long
// it begins with more.
const (
	leaving   = 16
	leaveTime = 3 * time.Second
)

// Leave hands over what this node leads, as far as others have it all, since the node is about to
// stop. It takes some seconds at most.
func (d *Controller) Leave() {
	x := d.o.Peers
	if x == nil {
		return
	}
	if e := d.epochs; e != nil {
		close(e.leave)
		select {
		case <-e.left:
		case <-time.After(leaveTime):
		}
	}
	for _, n := range x.Nodes() {
		if n.Number != x.node {
			x.post(n.Number, []byte{msgBye})
		}
	}
	var running sync.WaitGroup
	room := make(chan struct{}, leaving)
	limit := time.Now().Add(leaveTime)
	for _, l := range x.all() {
		if l.leaderNode() != x.node || time.Now().After(limit) {
			continue
		}
		room <- struct{}{}
		running.Go(func() {
			if successor := l.nearest(); successor != 0 {
				l.handOver(successor)
			}
			<-room
		})
	}
	running.Wait()
}

// nearest gives the replica on another node that lacks least, of those that are to stay; 0: there
// is none that is in sync.
func (l *ClusterLog) nearest() uint64 {
	local := l.replica()
	if local == nil {
		return 0
	}
	l.mu.Lock()
	place := l.place
	l.mu.Unlock()
	var best *replog.ReplicaProgress
	have := local.Status().Replicas
	for i := range have {
		r := &have[i]
		_, stays := place.On(r.Node)
		if _, up := l.x.linkedSince(r.Node); up && stays && r.InSync && !r.Learner && (best == nil || r.Lag < best.Lag) {
			best = r
		}
	}
	if best == nil {
		return 0
	}
	return best.Replica
}
