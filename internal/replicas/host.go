package replicas

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// OnHost gives logs of one replica each, on a node that is alone.
func OnHost(h *replog.Host, node uint64) ReplicatedLogs { return &hostLogs{h, node} }

type hostLogs struct {
	host *replog.Host
	node uint64
}

// Open implements ReplicatedLogs.
func (l *hostLogs) Open(group uint64, m replog.StateMachine, r Replication, _ *catalog.Placement) (ReplicatedLog, error) {
	g, err := l.host.Open(replog.GroupConfig{
		ID: group, Replica: 1, Machine: m, Members: []replog.Member{{Replica: 1, Node: l.node}},
		Settings: replog.Settings{Mode: r.Mode, MinInSync: r.MinInSync},
	})
	if err != nil {
		return nil, err
	}
	return hostLog{g}, nil
}

// Begin implements ReplicatedLogs.
func (l *hostLogs) Begin(groups ...uint64) error { return l.host.Begin(groups...) }

// Remove implements ReplicatedLogs.
func (l *hostLogs) Remove(group uint64) error { return l.host.Remove(group) }

// Kept implements ReplicatedLogs.
func (l *hostLogs) Kept() []uint64 { return l.host.Kept() }

// MaxCommand implements ReplicatedLogs.
func (l *hostLogs) MaxCommand() int { return l.host.MaxCommand() }

// Nodes implements ReplicatedLogs.
func (l *hostLogs) Nodes() int { return 1 }

type hostLog struct{ g *replog.Group }

// Propose implements ReplicatedLog.
func (l hostLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	return l.g.Propose(replog.Proposal{Data: data, Proposer: to, Essential: essential})
}

// Read implements ReplicatedLog.
func (l hostLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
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
func (l hostLog) Set(r Replication, _ *catalog.Placement) error {
	l.g.SetSettings(replog.Settings{Mode: r.Mode, MinInSync: r.MinInSync})
	return nil
}
