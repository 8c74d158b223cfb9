package monitor

import (
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/standby"
)

// checkStandbys raises an alarm for each standby whose promotion would now lose much.
func (a *alarms) checkStandbys(p *Sources) {
	for _, r := range p.Store.Standbys.ListStandbys() {
		cause := "it is catching up, or a Raft group has no quorum"
		if !r.IsUp {
			cause = "it does not reach this node"
		} else if r.IsFull {
			cause = "its disk is full"
		}
		switch {
		case r.Lag < standby.MaxLag:
		case r.HasPoint:
			a.add("standby_behind", "warning", r.Name, "the standby lacks the last %v; %s", r.Lag.Round(time.Second), cause)
		default:
			a.add("standby_behind", "warning", r.Name, "the standby has reported no recovery point for %v; %s", r.Lag.Round(time.Second), cause)
		}
	}
}

// checkRecovery raises the alarms about a restored or promoted cluster.
func (a *alarms) checkRecovery(p *Sources) {
	if p.Store.Lineage().IsDrill {
		a.add("drill", "warning", "", "this is a copy from `millrace restore --drill`, so it runs no connectors; to replace the original, restore the backup without that flag")
	}
	if p.Store.Member.Mesh() == nil {
		return
	}
	table := p.Store.Replicas.Table()
	for _, r := range table.Queues {
		if r.Settings.MinISR > len(table.Nodes) {
			a.add("too_few_nodes", "critical", r.Name, "the queue rejects all messages, because its min_isr is %d and the cluster has fewer nodes; add nodes, or lower min_isr", r.Settings.MinISR)
		}
	}
}
