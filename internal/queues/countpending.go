package queues

import (
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// canCountPending reports whether every node can apply partition.AppendCountPending.
func (qs *Set) canCountPending() bool { return qs.o.Replicas.Allows(feature.PendingBytes) }

// followFeatureLevel handles a rise in the cluster's feature level. It switches the partitions that
// this node leads, including idle ones, to counting pending bytes; see needsCountPending. Only
// reconcile calls it.
func (qs *Set) followFeatureLevel(level feature.Level) {
	if level == qs.level {
		return
	}
	qs.level = level
	for _, q := range qs.all() {
		for _, p := range q.Partitions {
			p.startCountingPending()
		}
	}
}

// needsCountPending reports whether the partition must be switched to counting pending bytes. After
// the switch, only messages that a consumer group has yet to settle count against max_bytes. The
// leader switches each partition of a work queue once, as soon as all nodes support
// partition.AppendCountPending.
//
// The caller must hold p.mu. If the result is true, the caller must call proposeCountPending after
// unlocking.
func (p *Partition) needsCountPending() bool {
	if p.mu.machine.CountsPending() || p.mu.proposingCount || p.mu.dispatcher == nil || p.log == nil ||
		p.queue.limits.Load().Retention != partition.RetainWork || !p.set.canCountPending() {
		return false
	}
	p.mu.proposingCount = true
	return true
}

// proposeCountPending proposes the command that makes the partition count pending bytes. After a
// failure, a later Pump tries again.
func (p *Partition) proposeCountPending() {
	ended := replog.ProposerFunc(func(o replog.Outcome) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.mu.proposingCount = false; o.Err != nil {
			p.wakeAt(p.set.clock.Now() + configureRetryInterval.Milliseconds())
		}
	})
	if err := p.log.Propose(partition.AppendCountPending(nil), true, ended); err != nil {
		ended(replog.Outcome{Err: err})
	}
}

// startCountingPending makes the partition start counting pending bytes, if needsCountPending
// reports that it must.
func (p *Partition) startCountingPending() {
	p.mu.Lock()
	needed := p.needsCountPending()
	p.mu.Unlock()
	if needed {
		p.proposeCountPending()
	}
}
