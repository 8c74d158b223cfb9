package queues

import (
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file gives a busy backlog a new layout. See "Spreading" in
// docs/design/shared-subscriptions.md.

const (
	// defaultSpreadFrom is Options.SpreadFrom. It is about 5,000 messages of 1 KiB per second.
	defaultSpreadFrom = 6 << 20
	// spreadMessageCost is the size in bytes that each message counts in addition to its own.
	spreadMessageCost = 200
	// busyMillis is the period over which a leader measures the load.
	busyMillis = 5000
	// maxSpreadAgeMillis is the age of the oldest message up to which a backlog spreads. Otherwise
	// the members are the bottleneck.
	maxSpreadAgeMillis = 5000
)

// spreadState is the part of a Partition that is about spreading. Partition.mu guards it.
type spreadState struct {
	periodEnd int64 // node time
	load      int64 // bytes in the current period
	isOpening bool  // openLayouts is running
	// olderKeys is set if the older layouts hold up only their busy keys.
	olderKeys *partition.OlderKeys
}

// noteLoad counts stored messages, and proposes to spread a backlog when a period has had enough.
// The caller must hold p.mu and be the leader.
func (p *Partition) noteLoad(messages uint64, bytes int) {
	s, m := &p.mu.spread, p.mu.machine
	now := m.Time()
	if now >= s.periodEnd {
		s.periodEnd, s.load = now+busyMillis, 0
	}
	if s.load += int64(bytes) + int64(messages)*spreadMessageCost; s.load < p.set.o.SpreadFrom*busyMillis/1000 {
		return
	}
	s.periodEnd = 0
	start, _ := m.Offsets()
	if oldest, _ := m.Locate(m.Next(start)); now-oldest.Time <= maxSpreadAgeMillis {
		go p.spread() // does not wait
	}
}

// spread proposes a new layout if that is possible now. After a failure, the next period retries.
func (p *Partition) spread() {
	q, con := p.queue, p.set.o.Replicas
	table := con.Table()
	r := table.FindQueue(q.Name)
	if r == nil || r.ID != q.ID || r.OpenLayouts < len(r.Layouts) || p.Number < r.NewestLayout().First {
		return
	}
	if con.Allows(feature.Keep) && table.CanSpread(r) && len(con.UnreachableNodes()) == 0 {
		q.proposeLayout(len(r.Layouts), false)
	}
}

// proposeLayout proposes a layout after the given one, and does not wait for the outcome.
func (q *Queue) proposeLayout(after int, isForced bool) {
	change := &catalog.SpreadBacklog{Name: q.Name, ID: q.ID, Layouts: after, IsForced: isForced}
	q.set.o.Replicas.Propose(&catalog.Change{SpreadBacklog: change}, func(_, _ uint64, err error) {
		if err == nil {
			q.set.log.Info("spread the backlog of a shared subscription group over new partitions", "group", q.Name)
		}
	})
}
