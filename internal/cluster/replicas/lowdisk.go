package replicas

import (
	"encoding/binary"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file decides what a node replicates while it is low on disk space. See "Low disks" in
// docs/design/replication.md.

// needsLowVoter reports whether a Raft group can reach a quorum only by counting voters that are
// low on disk space. If no node is low on disk space, the call costs one atomic load.
func (peers *Peers) needsLowVoter(g *replog.Group) bool {
	if !peers.anyDiskLow.Load() {
		return false
	}
	voters, up := g.VoterNodes(), 0
	for _, node := range voters {
		if peers.isUp(node) {
			up++
		}
	}
	q := peers.assessVoters(voters)
	return q.countSpareNodes() < 0 && up >= q.Needed
}

// checkQuorumSpace returns replog.ErrFull if the log is a queue partition that can reach a quorum
// only with voters that are low on disk space. New messages would then use up the disk reserve of
// those voters.
func (l *ClusterLog) checkQuorumSpace(local *replog.Group) error {
	if l.group >= catalog.FirstGroup && l.peers.needsLowVoter(local) {
		return replog.ErrFull
	}
	return nil
}

// chooseReserveShare returns how much of the disk reserve this node's follower may use for new
// entries. It implements replog.GroupConfig.ReserveShare.
func (l *ClusterLog) chooseReserveShare(local *replog.Group, catchingUp bool) replog.ReserveShare {
	switch {
	case l.group == catalog.Group: // it is small, and carries epochs and the deletion of queues
		return replog.WholeReserve
	case !l.peers.needsLowVoter(local):
		return replog.NoReserve
	case l.group >= catalog.FirstGroup && !catchingUp: // the leader accepts only essential commands
		return replog.WholeReserve
	}
	return replog.HalfReserve
}

// reclaimInterval is the time between two calls of catchUpShrunkLogs while the disk is low.
const reclaimInterval = 2 * time.Second

// keepReclaimingSpace calls catchUpShrunkLogs while the disk is low, until Stop is called.
func (con *Controller) keepReclaimingSpace() {
	for {
		select {
		case <-con.stopping.Done():
			return
		case <-time.After(reclaimInterval):
		}
		if con.isDiskLow() {
			con.catchUpShrunkLogs()
		}
	}
}

// catchUpShrunkLogs frees disk space by letting local replicas catch up with leaders whose logs
// have shrunk, for example because a backlog was consumed. A replica that has caught up can discard
// the same entries as its leader.
//
// A replica qualifies if the leader's log is less than half the size of the replica's log. In
// total, the chosen replicas may fetch only as many entries as fit in half of the free disk space.
// A partition that has missed more may still use half of the reserve, because each relocation that
// it applies frees space for the next.
func (con *Controller) catchUpShrunkLogs() {
	x, budget := con.o.Peers, con.o.Disk.FreeBytes()/2
	for _, l := range x.allLogs() {
		local, leader := l.replica(), l.leaderNode()
		if local == nil || leader == 0 || leader == x.node || con.stopping.Err() != nil {
			continue
		}
		ours, theirs := local.MeasureLog(0), replog.LogSize{}
		err := x.Query(leader, l.group, &theirs, queryLogSize, binary.AppendUvarint(nil, ours.LastIndex))
		switch {
		case err != nil || theirs.Bytes >= ours.Bytes/2:
		case theirs.BytesAfter <= budget:
			budget -= theirs.BytesAfter
			local.AllowCatchUp(theirs.LastIndex, replog.WholeReserve)
		case l.group >= catalog.FirstGroup:
			local.AllowCatchUp(theirs.LastIndex, replog.HalfReserve)
		}
	}
}
