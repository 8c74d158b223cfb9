package replicas

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// BlockedTimeout is how long an operator command waits for a replica or leader move that cannot
// proceed. It is long enough for a node to restart.
const BlockedTimeout = 15 * time.Second

// BlockTimer measures how long an operation has been blocked for the same reason. The zero value is
// ready to use. It is not safe for concurrent use.
type BlockTimer struct {
	reason string
	since  time.Time
}

// HasExpired records the current reason, which is "" if the operation is not blocked. It reports
// whether that reason has applied for BlockedTimeout.
func (t *BlockTimer) HasExpired(reason string) bool {
	if reason != t.reason {
		t.reason, t.since = reason, time.Now()
	}
	return reason != "" && time.Since(t.since) >= BlockedTimeout
}

// explainBlock returns a message that explains why log l, whose status is s, cannot reach its
// desired placement, and how to fix that. It returns "" if l is nil or only needs more time.
func (con *Controller) explainBlock(l *ClusterLog, s *LogStatus) string {
	if l == nil {
		return ""
	}
	x := con.o.Peers
	if s.Leader == 0 || !l.canReachQuorum() {
		var all []uint64
		for _, n := range x.Nodes() {
			all = append(all, n.Number)
		}
		if failed := x.describeFailures(all); failed != "" {
			return fmt.Sprintf("%s has no quorum: %s; restore these nodes, or run millrace cluster repair if they are lost permanently", l.name(), failed)
		}
		if slices.Contains(con.UnavailableLogs(), l.name()) {
			return l.name() + " has no leader; check the log output of the nodes, and run millrace cluster repair --dry-run"
		}
		return ""
	}
	l.mu.Lock()
	place := l.placement
	l.mu.Unlock()
	var wanted, awaited []uint64
	for _, r := range place.Replicas() {
		wanted = append(wanted, r.Node)
		if !s.hasReplica(r) {
			awaited = append(awaited, r.Node)
		}
	}
	if len(awaited) == 0 && len(s.Replicas) > len(wanted) {
		awaited = wanted // see isSafeChange
	}
	if failed := x.describeFailures(awaited); failed != "" {
		return fmt.Sprintf("the replicas of %s cannot be moved because %s; restore or remove these nodes", l.name(), failed)
	}
	return ""
}

// describeFailures describes which of the given nodes are down or low on disk space. It returns ""
// if none are.
func (peers *Peers) describeFailures(nodes []uint64) string {
	var list []string
	for _, node := range nodes {
		if !peers.isUp(node) {
			list = append(list, peers.findName(node)+" is down")
		} else if !peers.canStore(node) {
			list = append(list, peers.findName(node)+" is low on disk space")
		}
	}
	return strings.Join(list, ", ")
}
