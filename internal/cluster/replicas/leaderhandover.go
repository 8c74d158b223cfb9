package replicas

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file implements graceful leadership transfer, which clients see only as a pause of a few
// milliseconds.
//
// First, deliveries stop and consumers acknowledge their in-flight messages. Then new proposals are
// queued until all earlier ones have an outcome and the target replica has caught up. After the
// transfer, the queued proposals are sent to the new leader in their original order.

const (
	// minStableLinkTime is how long the link to a node must have been up before leadership is
	// transferred to that node.
	minStableLinkTime = 2 * time.Second
	// handoverTimeout limits each of the two waits of a transfer: for the target to catch up, and
	// for it to take over. Three round trips are added. After a timeout this node remains the
	// leader.
	handoverTimeout = 200 * time.Millisecond
	// sessionHandoverTimeout replaces handoverTimeout for a session shard. A failed transfer costs
	// as much as a move, because all connections must be reattached to this node again.
	sessionHandoverTimeout = time.Second
	// handoverPollInterval is how often the progress of a transfer is checked.
	handoverPollInterval = time.Millisecond
	// handoverRetryDelay is the delay before a failed transfer is retried.
	handoverRetryDelay = 5 * time.Second
)

// preferredLeader returns the replica that the catalog prefers as leader, if leadership should move
// to it now. Otherwise it returns 0. wait is true if that replica is still catching up, so the
// caller should retry soon.
func (l *ClusterLog) preferredLeader(have []replog.ReplicaProgress) (replica uint64, wait bool) {
	l.mu.Lock()
	to := l.placement.PreferredLeader
	l.mu.Unlock()
	if to == 0 || to == l.peers.node {
		return 0, false
	}
	if since, up := l.peers.linkedSince(to); !up || time.Since(since) < minStableLinkTime {
		return 0, false // Peers.Linked triggers a retry once the link is stable
	}
	if !l.peers.canLead(to) || l.rateLeader(to) == absentLeader && l.rateLeader(l.peers.node) < absentLeader {
		return 0, false // Peers.setHealth triggers a retry once the node's state has changed
	}
	for _, r := range have {
		if r.Node == to && !r.Learner {
			if !r.InSync || r.Lag > maxCatchUpLag {
				return 0, true
			}
			return r.Replica, false
		}
	}
	return 0, false
}

// mustShedLeadership reports whether this node should transfer the log's leadership to any node
// that is better suited to lead. This is the case if this node's disk is slow or low on space, if
// it cannot serve a session shard yet, or if it is drained and the preferred leader cannot take
// over.
func (l *ClusterLog) mustShedLeadership() bool {
	l.mu.Lock()
	x, preferred := l.peers, l.placement.PreferredLeader
	l.mu.Unlock()
	return x.shedding.Load() || x.shedsSessions.Load() && l.isSessionShard() || x.rateLeader(x.node) == drainedLeader && !x.canLead(preferred)
}

// findRelief returns a follower on a node that is better suited to lead than this one. It returns 0
// if there is no such follower, or if the Raft group has too few healthy voters to accept writes.
func (l *ClusterLog) findRelief(have []replog.ReplicaProgress) uint64 {
	best, x := l.bestFollower(), l.peers
	for _, r := range have {
		if r.Replica == best && l.rateLeader(r.Node) < l.rateLeader(x.node) && l.findQuorum(have).countSpareNodes() >= 0 {
			return best
		}
	}
	return 0
}

// leaderRating orders nodes by their suitability as leaders, from best to worst.
type leaderRating int

const (
	healthyLeader leaderRating = iota
	drainedLeader
	slowLeader
	absentLeader   // cannot serve sessions; see flagNotServing
	unusableLeader // down or low on disk space
)

func (peers *Peers) rateLeader(node uint64) leaderRating {
	if !peers.canStore(node) {
		return unusableLeader
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	switch {
	case peers.mu.health[node]&flagDiskSlow != 0:
		return slowLeader
	case slices.Contains(peers.mu.drained, node):
		return drainedLeader
	}
	return healthyLeader
}

// rateLeader is like Peers.rateLeader, but also considers what this log needs from its leader.
func (l *ClusterLog) rateLeader(node uint64) leaderRating {
	if l.isSessionShard() && l.peers.hasFlag(node, flagNotServing) {
		return max(absentLeader, l.peers.rateLeader(node))
	}
	return l.peers.rateLeader(node)
}

// canLead reports whether a node is up and has a healthy disk.
func (peers *Peers) canLead(node uint64) bool { return peers.rateLeader(node) < slowLeader }

// setDrained records the list of drained nodes. If the list has changed, this node checks again
// whether it should hand over the logs that it leads.
func (peers *Peers) setDrained(nodes []uint64) {
	peers.mu.Lock()
	changed := !slices.Equal(peers.mu.drained, nodes)
	peers.mu.drained = nodes
	peers.mu.Unlock()
	if changed {
		peers.reconcileAll()
	}
}

// handoverPreparer is a state machine that can prepare for handing the leadership to another
// replica.
type handoverPreparer interface {
	// Yield stops starting new work because leadership is about to be transferred. It returns when
	// no work is in flight, or when that has made no progress for one to two seconds.
	Yield()
	// Resume undoes Yield. Work continues if this node is still the leader.
	Resume()
}

// handOver transfers leadership to the given replica and reports whether it succeeded. On failure
// this node continues as leader.
func (l *ClusterLog) handOver(to uint64) bool {
	if y, ok := l.machine.(handoverPreparer); ok {
		y.Yield()
		defer y.Resume()
	}
	l.mu.Lock()
	local := l.local
	if l.leader != l.peers.node || l.handingOver {
		l.mu.Unlock()
		return false
	}
	l.handingOver = true
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		l.handingOver = false
		l.mu.Unlock()
		l.flush()
	}()
	timeout := handoverTimeout
	if l.isSessionShard() {
		timeout = sessionHandoverTimeout
	}
	timeout += 3 * l.peers.longestRoundTrip()
	wait := func(done func() bool) bool {
		for limit := time.Now().Add(timeout); !done(); time.Sleep(handoverPollInterval) {
			if time.Now().After(limit) {
				return false
			}
		}
		return true
	}
	if !wait(func() bool { return local.CanTransferTo(to) }) {
		return false
	}
	local.Transfer(to)
	return wait(func() bool { return !local.Leadership().Mine })
}
