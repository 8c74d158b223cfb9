package replicas

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Orphans.
//
// The catalog says where the replicas of a log are to be, and its leader changes the members until
// that is so. A replica that is to be elsewhere counts until then, and must run. When it has left,
// the leader dismisses it, and it is deleted. Its node may be down then, so a replica that the
// catalog does not know asks now and then whether it still belongs.

// firstCheck and lastCheck are the shortest and the longest time between two such questions.
const (
	firstCheck = time.Second
	lastCheck  = time.Minute
)

// isOrphan tells whether the catalog has another replica than the one here, or none. The caller
// holds mu.
func (l *ClusterLog) isOrphan() bool {
	if l.local == nil || l.group == catalog.Group {
		return false
	}
	r, ok := l.place.On(l.x.node)
	return !ok || r.ID != l.local.Replica()
}

// checkMembership has the replica here ask whether it belongs, as long as it is an orphan. The
// caller holds mu.
func (l *ClusterLog) checkMembership(pause time.Duration) {
	if l.checking {
		return
	}
	l.checking = true
	time.AfterFunc(pause, func() { // ends by itself
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checking = false
		if !l.isOrphan() {
			return
		}
		b := binary.AppendUvarint(binary.AppendUvarint([]byte{msgBelong}, l.group), l.local.Replica())
		for _, r := range l.place.Replicas() {
			if r.Node != l.x.node {
				l.x.post(r.Node, b)
			}
		}
		l.checkMembership(min(2*pause, lastCheck))
	})
}

// belongs answers whether a replica does, if this node leads.
func (l *ClusterLog) belongs(node, replica uint64) {
	if l.leaderNode() != l.x.node {
		return
	}
	local := l.replica()
	if local == nil {
		return
	}
	s := local.Status()
	if s.Mine && !s.Changing && !slices.ContainsFunc(s.Replicas, func(r replog.ReplicaProgress) bool { return r.Replica == replica }) {
		l.x.dismiss(node, l.group, replica)
	}
}

// dismissed hears that a replica that is here, or was, is none any more.
func (l *ClusterLog) dismissed(replica uint64) {
	l.setting.Lock()
	defer l.setting.Unlock()
	l.mu.Lock()
	goes := l.local != nil && l.group != catalog.Group && l.local.Replica() == replica
	l.mu.Unlock()
	if !goes {
		return
	}
	if err := l.remove(); err != nil { // of no use to anybody
		return
	}
	if p, ok := l.machine.(PartitionMachine); ok {
		queue, number := p.Name()
		l.x.logger.Info("deleted a replica, as others have taken its place", "queue", queue, "partition", number)
	}
	if err := l.join(); err == nil {
		_ = l.host.Begin(l.group) // a disk that fails ends the node
	}
}
