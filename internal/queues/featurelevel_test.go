package queues_test

import (
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Commands of level 1 reach a partition's log only once the last node supports them, and then
// without further activity on the queue.
func TestPartitionFeaturesWaitForAllNodes(t *testing.T) {
	var upgraded atomic.Bool
	r := newRigWithOldPeer(t, func(uint64) feature.Level {
		if upgraded.Load() {
			return feature.Supported()
		}
		return feature.Base
	})
	q := r.use("jobs")
	r.store(q, "", "job")
	p := q.Partitions[0]
	if p.ExemptsAdmitted() || p.CountsPending() {
		t.Fatalf("with an old node: exempt batches %v, pending bytes %v", p.ExemptsAdmitted(), p.CountsPending())
	}
	upgraded.Store(true)
	r.unguarded("both features are enabled", func() bool { return p.ExemptsAdmitted() && p.CountsPending() })
}

// newRigWithOldPeer returns a rig whose catalog has a second node, which joined at level 0.
func newRigWithOldPeer(t *testing.T, peerLevel func(uint64) feature.Level) *rig {
	t.Helper()
	self := &catalog.Node{Number: 1, Name: "new", Folder: "new"}
	peers := replicas.NewPeers(1, func(uint64, []byte) bool { return false }, func() uint64 { return 0 })
	return newRigOf(t, replicas.Options{
		Peers: peers, Self: self, Nodes: func([]catalog.Node) {}, PeerLevel: peerLevel, Logs: &logsWithOldPeer{},
	}, nil)
}

// logsWithOldPeer makes two nodes join before the Controller proposes anything to the catalog.
type logsWithOldPeer struct{ replicas.ReplicatedLogs }

func (l *logsWithOldPeer) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	log, err := l.ReplicatedLogs.Open(group, m, r, at)
	if group == catalog.Group {
		log = &catalogWithOldPeer{ReplicatedLog: log}
	}
	return log, err
}

type catalogWithOldPeer struct {
	replicas.ReplicatedLog
	joined atomic.Bool
}

func (p *catalogWithOldPeer) Propose(data []byte, essential bool, to replog.Proposer) error {
	if !p.joined.Load() {
		for _, name := range []string{"new", "old"} {
			join := catalog.Change{Join: &catalog.JoinNode{Name: name, Folder: name}}
			if err := p.ReplicatedLog.Propose(join.Encode(), true, nil); err != nil {
				return err // there is no leader yet, and the Controller tries again
			}
		}
		p.joined.Store(true)
	}
	return p.ReplicatedLog.Propose(data, essential, to)
}
