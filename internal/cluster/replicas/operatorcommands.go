package replicas

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file implements operator commands. Each command only records the desired state in the
// catalog. Replicas and leaders then move in the background, and Moves reports the remaining work.

// Transfer makes node the preferred leader of a partition. The choice lasts until leaders are
// rebalanced, either by Rebalance or because a node joins or is removed.
//
// It may return ErrNoCluster, or the catalog errors ErrNotFound, ErrNoPartition, ErrNoReplica and
// ErrDrained.
func (con *Controller) Transfer(ctx context.Context, queue string, partition int, node uint64) error {
	return con.changeCluster(ctx, &catalog.Change{Transfer: &catalog.TransferLeader{Queue: queue, Partition: partition, Node: node}})
}

// TransferAll is like Transfer for every log whose preferred leader is the source node (from). The
// target node (to) takes over each such log of which it has a voting replica. If the target is 0,
// leadership is spread over all other nodes.
//
// It may return ErrNoCluster, catalog.ErrNoNode or catalog.ErrDrained.
func (con *Controller) TransferAll(ctx context.Context, from, to uint64) error {
	return con.changeCluster(ctx, &catalog.Change{Transfer: &catalog.TransferLeader{From: from, Node: to}})
}

// Drain moves all leadership away from a node until Undrain is called. A drained node is assigned
// new replicas only if there are too few other nodes. Drain may return ErrNoCluster or
// catalog.ErrNoNode.
func (con *Controller) Drain(ctx context.Context, node uint64) error {
	return con.changeCluster(ctx, &catalog.Change{Drain: &catalog.DrainNode{Node: node}})
}

// Undrain reverses Drain. It may return ErrNoCluster or catalog.ErrNoNode.
func (con *Controller) Undrain(ctx context.Context, node uint64) error {
	return con.changeCluster(ctx, &catalog.Change{Drain: &catalog.DrainNode{Node: node, Undrain: true}})
}

// Rebalance spreads replicas and leaders evenly over the nodes. It returns ErrNoCluster on a
// standalone node.
func (con *Controller) Rebalance(ctx context.Context) error {
	return con.changeCluster(ctx, &catalog.Change{Rebalance: &catalog.Rebalance{}})
}

func (con *Controller) changeCluster(ctx context.Context, change *catalog.Change) error {
	if con.o.Peers == nil {
		return ErrNoCluster
	}
	return con.Change(ctx, change)
}

// Drained returns the numbers of the drained nodes.
func (con *Controller) Drained() []uint64 {
	return con.catalog.state().Drained
}

// PendingMoves counts the leadership transfers and replica moves that remain until the cluster
// matches the catalog. Moves to a node that is down are postponed and not counted.
type PendingMoves struct {
	Leaderships int    `json:"leaderships" doc:"Number of partitions and session shards whose leadership has yet to be transferred."`
	Replicas    int    `json:"replicas" doc:"Number of partition and session shard replicas that are still being created."`
	Blocked     string `json:"blocked,omitempty" doc:"Explains why a pending leadership transfer or replica move is blocked, and how to fix the problem."`
}

// maxConcurrentQueries limits the number of status queries that Moves runs at once.
const maxConcurrentQueries = 32

// Moves counts the pending moves by querying the leaders of all partitions, all session shards and
// the catalog. A log whose leader does not respond within a few seconds counts as pending. If the
// cluster has no quorum, no move can proceed and Moves returns an error that wraps
// replog.ErrNotLeader.
func (con *Controller) Moves() (m PendingMoves, err error) {
	if con.o.Peers == nil {
		return m, nil
	}
	limit := time.Now().Add(queryTimeout)
	for table := con.catalog.log.(*ClusterLog); table.leaderNode() == 0; time.Sleep(leaderRetryDelay) {
		if time.Now().After(limit) {
			return m, con.explainNoLeader(replog.ErrNotLeader)
		}
	}
	var mu sync.Mutex
	var running sync.WaitGroup
	room := make(chan struct{}, maxConcurrentQueries)
	ask := func(l *ClusterLog, status func() LogStatus) {
		room <- struct{}{}
		running.Go(func() {
			var s LogStatus
			if time.Now().Before(limit) {
				s = status()
			}
			lead, replicas := con.o.Peers.pendingMoves(l, &s)
			blocked := ""
			if lead+replicas > 0 {
				blocked = con.explainBlock(l, &s)
			}
			mu.Lock()
			m.Blocked = max(m.Blocked, blocked) // independent of the order of the responses
			m.Leaderships += lead
			m.Replicas += replicas
			mu.Unlock()
			<-room
		})
	}
	for _, p := range con.partitions() {
		ask(p.Log().(*ClusterLog), p.LogStatus)
	}
	others := []uint64{catalog.Group}
	for i := range uint64(len(con.o.Sessions)) {
		others = append(others, catalog.FirstShard+i)
	}
	for _, group := range others {
		if l := con.o.Peers.log(group); l != nil {
			ask(l, func() LogStatus {
				// On error the status is empty, so all of the log's moves count as pending.
				s, _ := con.o.Peers.logStatus(l.group)
				return s
			})
		}
	}
	running.Wait()
	return m, nil
}

// pendingMoves compares a log's status with its desired placement, and returns the number of
// leadership transfers (0 or 1) and replica moves that remain.
func (peers *Peers) pendingMoves(l *ClusterLog, s *LogStatus) (lead, replicas int) {
	l.mu.Lock()
	place := *l.placement
	l.mu.Unlock()
	if place.PreferredLeader != 0 && s.Leader != place.PreferredLeader && peers.canLead(place.PreferredLeader) {
		lead = 1
	}
	canRelieve := func(r ReplicaStatus) bool { return r.InSync && peers.rateLeader(r.Node) == healthyLeader }
	if peers.rateLeader(s.Leader) == drainedLeader && slices.ContainsFunc(s.Replicas, canRelieve) && l.canAcceptWrites(s) {
		lead = 1 // see findRelief
	}
	for _, r := range place.Replicas() {
		if !s.hasReplica(r) && peers.isUp(r.Node) {
			replicas++
		}
	}
	return lead, replicas
}

// maxConcurrentHandovers limits the number of leadership transfers that run at once during
// shutdown. No new transfer starts after shutdownHandoverTimeout.
const (
	maxConcurrentHandovers  = 16
	shutdownHandoverTimeout = 3 * time.Second
)

// PrepareShutdown ends this node's epoch, notifies its peers, and transfers the leadership of each
// log to an in-sync replica where one exists. It takes at most several seconds. isOrderly is
// false if the node stops because of a fatal error.
func (con *Controller) PrepareShutdown(isOrderly bool) {
	x := con.o.Peers
	if x == nil {
		return
	}
	if e := con.epochs; e != nil {
		close(e.leave)
		select {
		case <-e.left:
		case <-time.After(shutdownHandoverTimeout):
		}
	}
	orderly := byte(0)
	if isOrderly {
		orderly = 1
	}
	for _, n := range x.Nodes() {
		if n.Number != x.node {
			x.post(n.Number, []byte{msgShutdown, orderly})
		}
	}
	var running sync.WaitGroup
	room := make(chan struct{}, maxConcurrentHandovers)
	limit := time.Now().Add(shutdownHandoverTimeout)
	for _, l := range x.allLogs() {
		if l.leaderNode() != x.node || time.Now().After(limit) {
			continue
		}
		room <- struct{}{}
		running.Go(func() {
			if successor := l.bestFollower(); successor != 0 {
				l.handOver(successor)
			}
			<-room
		})
	}
	running.Wait()
	x.awaitRelayedProposals()
}

// awaitRelayedProposals delays shutdown until this node has had no proposals from other nodes to
// relay, either queued or in flight, for 30 ms. It waits for at most one second.
//
// Peers keep sending proposals to this node until they learn that leadership has moved. If this
// node closed its links before then, the outcomes of those proposals would be unknown, and their
// publishers would be disconnected.
func (peers *Peers) awaitRelayedProposals() {
	relays := func(l *ClusterLog) bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.leader != peers.node && l.remoteInflight.open+len(l.remoteQueue) > 0
	}
	for polls, quiet := 0, 0; polls < 100 && quiet < 3 && len(peers.Nodes()) > 1; polls++ {
		time.Sleep(10 * time.Millisecond)
		quiet++
		if slices.ContainsFunc(peers.allLogs(), relays) {
			quiet = 0
		}
	}
}

// bestFollower returns the ID of the follower that is best suited to take over leadership, or 0 if
// no follower is eligible. An eligible follower is an in-sync voter that remains a voter in the
// log's placement, on a reachable node with disk space. The best leaderRating wins, and then the
// smallest lag. Ties go to the preferred leader, or are spread over the nodes.
func (l *ClusterLog) bestFollower() uint64 {
	local := l.replica()
	if local == nil {
		return 0
	}
	l.mu.Lock()
	place := l.placement
	l.mu.Unlock()
	const negligibleLag = 8 // entries
	rank := func(r *replog.ReplicaProgress) uint64 {
		if r.Node == place.PreferredLeader {
			return 0
		}
		return replog.SuccessorRank(l.group, r.Replica)
	}
	isBetter := func(a, b *replog.ReplicaProgress) bool {
		return cmp.Or(cmp.Compare(l.rateLeader(a.Node), l.rateLeader(b.Node)), cmp.Compare(max(a.Lag, negligibleLag), max(b.Lag, negligibleLag)),
			cmp.Compare(rank(a), rank(b))) < 0
	}
	var best *replog.ReplicaProgress
	have := local.Status().Replicas
	for i := range have {
		r := &have[i]
		wanted, stays := place.ReplicaOn(r.Node)
		if r.Node != l.peers.node && l.peers.canStore(r.Node) && stays && !wanted.Learner && r.InSync && !r.Learner && (best == nil || isBetter(r, best)) {
			best = r
		}
	}
	if best == nil {
		return 0
	}
	return best.Replica
}
