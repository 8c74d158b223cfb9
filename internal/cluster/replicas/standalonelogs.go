package replicas

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// NewStandaloneLogs returns the ReplicatedLogs of a standalone node. Each log has a single replica.
func NewStandaloneLogs(h *replog.Host, node uint64) ReplicatedLogs { return &standaloneLogs{h, node} }

type standaloneLogs struct {
	host *replog.Host
	node uint64
}

// Open implements ReplicatedLogs.
func (l *standaloneLogs) Open(group uint64, m replog.StateMachine, r ReplicationSettings, _ *catalog.Placement) (ReplicatedLog, error) {
	_, isPartition := m.(PartitionMachine)
	g, err := l.host.Open(replog.GroupConfig{
		ID: group, Replica: 1, Machine: m, Members: []replog.Member{{Replica: 1, Node: l.node}},
		Settings: r.standaloneSettings(), BorrowsData: isPartition, HasFlowControl: isPartition,
	})
	if err != nil {
		return nil, err
	}
	return standaloneLog{g}, nil
}

// Begin implements ReplicatedLogs.
func (l *standaloneLogs) Begin(groups ...uint64) error { return l.host.Begin(groups...) }

// Remove implements ReplicatedLogs.
func (l *standaloneLogs) Remove(group uint64) error { return l.host.Remove(group) }

// StoredGroups implements ReplicatedLogs.
func (l *standaloneLogs) StoredGroups() []uint64 { return l.host.StoredGroups() }

// MaxCommand implements ReplicatedLogs.
func (l *standaloneLogs) MaxCommand() int { return l.host.MaxCommand() }

// Nodes implements ReplicatedLogs.
func (l *standaloneLogs) Nodes() int { return 1 }

// standaloneLog is the ReplicatedLog of a node without a cluster.
type standaloneLog struct{ g *replog.Group }

// Propose implements ReplicatedLog.
func (l standaloneLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	data, err := filterCommand(data, to)
	if err != nil {
		return err
	}
	return l.g.Propose(replog.Proposal{Data: data, Proposer: to, Essential: essential})
}

// CheckWritable implements ReplicatedLog.
func (l standaloneLog) CheckWritable() error { return l.g.CheckWritable() }

// Read implements ReplicatedLog.
func (l standaloneLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	// Group.Applied advances slightly after the state machine has received an entry, so wait
	// briefly for it to reach lo.
	for pause := 20 * time.Microsecond; l.g.Applied() < lo && pause < time.Second; pause *= 2 {
		time.Sleep(pause)
	}
	hi := l.g.Applied() + 1
	for lo < hi {
		entries, next, err := l.g.Read(r, lo, hi, maxBytes)
		if err != nil || len(entries) > 0 {
			return entries, err
		}
		lo = next // the range held only Raft's internal entries
	}
	return nil, fmt.Errorf("queue: cannot read log entry %d of Raft group %d: this node has not applied it yet", lo, l.g.ID())
}

// Set implements ReplicatedLog.
func (l standaloneLog) Set(r ReplicationSettings, _ *catalog.Placement) error {
	l.g.SetSettings(r.standaloneSettings())
	return nil
}

// standaloneSettings omits MinInSync, which the restored backup of a cluster can still have.
func (r *ReplicationSettings) standaloneSettings() replog.GroupSettings {
	return replog.GroupSettings{Mode: r.Mode}
}
