package replicas

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file handles orphans: replicas that exist on this node but are no longer listed in the
// catalog.
//
// An orphan counts towards the quorum until the leader removes it from the Raft group, so it must
// keep running until then. After the removal, the leader sends msgDismiss and the orphan is
// deleted. A node that is down misses that message, so an orphan also checks periodically whether
// it is still a member.

// minOrphanCheckDelay and maxOrphanCheckDelay bound the exponential backoff between an orphan's
// membership checks.
const (
	minOrphanCheckDelay = time.Second
	maxOrphanCheckDelay = time.Minute
)

// isOrphan reports whether this node has a replica that the catalog does not assign to it. It must
// be called with mu held.
func (l *ClusterLog) isOrphan() bool {
	if l.local == nil || l.group == catalog.Group {
		return false
	}
	r, ok := l.placement.ReplicaOn(l.peers.node)
	return !ok || r.ID != l.local.Replica()
}

// checkMembership schedules a check of whether the local replica is still a member of its Raft
// group. The check repeats with backoff while the replica is an orphan. It must be called with mu
// held.
func (l *ClusterLog) checkMembership(pause time.Duration) {
	if l.checking {
		return
	}
	l.checking = true
	time.AfterFunc(pause, func() { // stops repeating once the replica is no longer an orphan
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checking = false
		if !l.isOrphan() {
			return
		}
		for _, r := range l.placement.Replicas() {
			if r.Node != l.peers.node {
				l.sendMembershipCheck(r.Node)
			}
		}
		l.checkMembership(min(2*pause, maxOrphanCheckDelay))
	})
}

// sendMembershipCheck asks a node whether the local replica is still a member of its Raft group. If
// the replica was removed, the leader responds with msgDismiss. It must be called with mu held.
func (l *ClusterLog) sendMembershipCheck(node uint64) {
	l.peers.post(node, binary.AppendUvarint(binary.AppendUvarint([]byte{msgCheckMembership}, l.group), l.local.Replica()))
}

// handleMembershipCheck dismisses a node's replica if it is no longer a member of the Raft group.
// Only the leader responds.
func (l *ClusterLog) handleMembershipCheck(node, replica uint64) {
	if l.leaderNode() != l.peers.node {
		return
	}
	local := l.replica()
	if local == nil {
		return
	}
	s := local.Status()
	if s.Mine && !s.Changing && !slices.ContainsFunc(s.Replicas, func(r replog.ReplicaProgress) bool { return r.Replica == replica }) {
		l.peers.dismiss(node, l.group, replica)
	}
}

// handleDismissal deletes the local replica if it is the one that was removed from the Raft group.
// If the catalog has since assigned a new replica to this node, it opens the new one.
func (l *ClusterLog) handleDismissal(replica uint64) {
	l.replicaMu.Lock()
	defer l.replicaMu.Unlock()
	l.mu.Lock()
	goes := l.local != nil && l.group != catalog.Group && l.local.Replica() == replica
	l.mu.Unlock()
	if !goes {
		return
	}
	if err := l.deleteReplica(); err != nil { // there is no caller to report the error to
		return
	}
	if p, ok := l.machine.(PartitionMachine); ok {
		queue, number := p.Name()
		l.peers.logger.Info("deleted a replica that was moved to another node", "queue", queue, "partition", number)
	}
	if err := l.openReplica(); err == nil {
		_ = l.host.Begin(l.group) // a disk failure stops the node anyway
	}
}
