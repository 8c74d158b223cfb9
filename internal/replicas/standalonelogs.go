package replicas

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// OnHost gives logs of one replica each, on a node that is alone.
func OnHost(h *replog.Host, node uint64) ReplicatedLogs { return &standaloneLogs{h, node} }

type standaloneLogs struct {
	host *replog.Host
	node uint64
}

// Open implements ReplicatedLogs.
func (l *standaloneLogs) Open(group uint64, m replog.StateMachine, r ReplicationSettings, _ *catalog.Placement) (ReplicatedLog, error) {
	_, borrows := m.(PartitionMachine)
	g, err := l.host.Open(replog.GroupConfig{
		ID: group, Replica: 1, Machine: m, Members: []replog.Member{{Replica: 1, Node: l.node}},
		Settings: replog.GroupSettings{Mode: r.Mode, MinInSync: r.MinInSync}, Borrows: borrows,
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

// Kept implements ReplicatedLogs.
func (l *standaloneLogs) Kept() []uint64 { return l.host.Kept() }

// MaxCommand implements ReplicatedLogs.
func (l *standaloneLogs) MaxCommand() int { return l.host.MaxCommand() }

// Nodes implements ReplicatedLogs.
func (l *standaloneLogs) Nodes() int { return 1 }

// standaloneLog is the ReplicatedLog of a node without a cluster.
type standaloneLog struct{ g *replog.Group }

// Propose implements ReplicatedLog.
func (l standaloneLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	data, err := filtered(data, to)
	if err != nil {
		return err
	}
	return l.g.Propose(replog.Proposal{Data: data, Proposer: to, Essential: essential})
}

// Read implements ReplicatedLog.
func (l standaloneLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	// What the machine was given just now counts as applied a moment later.
	for pause := 20 * time.Microsecond; l.g.Applied() < lo && pause < time.Second; pause *= 2 {
		time.Sleep(pause)
	}
	hi := l.g.Applied() + 1
	for lo < hi {
		entries, next, err := l.g.Read(r, lo, hi, maxBytes)
		if err != nil || len(entries) > 0 {
			return entries, err
		}
		lo = next // there were only entries of raft
	}
	return nil, fmt.Errorf("queue: group %d has no entry %d", l.g.ID(), lo)
}

// Set implements ReplicatedLog.
func (l standaloneLog) Set(r ReplicationSettings, _ *catalog.Placement) error {
	l.g.SetSettings(replog.GroupSettings{Mode: r.Mode, MinInSync: r.MinInSync})
	return nil
}
