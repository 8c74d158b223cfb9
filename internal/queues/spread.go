package queues

import (
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file gives a busy backlog a new layout, and lets that dispatch when the previous one has
// finished. See "Spreading" in docs/design/shared-subscriptions.md.

const (
	// defaultSpreadFrom is Options.SpreadFrom. It is about 5,000 messages of 1 KiB per second.
	defaultSpreadFrom = 6 << 20
	// spreadMessageCost is the size in bytes that each message counts in addition to its own.
	spreadMessageCost = 200
	// busyMillis is the period over which a leader measures the load.
	busyMillis = 5000
	// maxSpreadAgeMillis is the age of the oldest message up to which a backlog spreads. Otherwise
	// the members are the bottleneck, and one that hangs would hold up the new layout.
	maxSpreadAgeMillis = 5000
)

// spreadState is the part of a Partition that is about spreading. Partition.mu guards it.
type spreadState struct {
	periodEnd int64 // node time
	load      int64 // bytes in the current period
	isOpening bool  // openLayouts is running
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

// awaitOlderLayouts postpones dispatch while an older layout has messages. The caller must hold
// p.mu and be the leader.
func (p *Partition) awaitOlderLayouts() {
	isPostponed := p.isPostponed()
	if p.mu.dispatcher.Postpone(isPostponed); isPostponed && !p.mu.spread.isOpening {
		p.mu.spread.isOpening = true
		go p.openLayouts() // exits at the latest when the backlog ends or the Set stops
	}
}

// openLayouts opens each layout when its predecessor has finished, until p may dispatch or has
// another leader.
func (p *Partition) openLayouts() {
	const minPause, maxPause = 2 * time.Millisecond, 100 * time.Millisecond
	q, qs := p.queue, p.set
	var dispatchedAt time.Time // since when only messages in flight are left
	for pause := minPause; p.isPostponed() && p.Leads(); pause = min(pause+pause/8, maxPause) {
		s := q.layouts.Load()
		l := s.list[s.open]
		isDispatched, isSettled := judgeProgress(q.Partitions()[l.First : l.First+l.Count])
		if !isDispatched {
			dispatchedAt = time.Time{}
		} else if dispatchedAt.IsZero() {
			dispatchedAt = time.Now()
		}
		if isDispatched && (isSettled || time.Since(dispatchedAt) >= q.maxSettleWait()) {
			ctx, cancel := context.WithTimeout(qs.stopping, joinTimeout)
			// After a failure, another leader has made the change, or the next round repeats it.
			_ = qs.o.Replicas.ChangeAndAwait(ctx, &catalog.Change{OpenLayout: &catalog.OpenLayout{Name: q.Name, ID: q.ID, OpenLayouts: s.open}})
			cancel()
		}
		if !clock.Sleep(qs.stopping, pause) {
			return
		}
		if q.DispatchingLayout() != s.open {
			dispatchedAt = time.Time{}
		}
	}
	p.mu.Lock()
	p.mu.spread.isOpening = false
	p.mu.Unlock()
	p.Wake() // this node may have become the leader again
}

// maxSettleWait returns how long a layout waits for the messages that its predecessor has in
// flight. As in Partition.Yield, it waits longer if its keys could otherwise have two members.
func (q *Queue) maxSettleWait() time.Duration {
	if q.limits.Load().Dispatch == partition.KeyPipelined {
		return maxYieldTime
	}
	return settleTimeout
}

// judgeProgress asks the leaders of a layout whether they are sealed and have sent all messages,
// and whether none is in flight. It blocks like Partition.Status.
func judgeProgress(partitions []*Partition) (isDispatched, isSettled bool) {
	isSettled = true
	for _, p := range partitions {
		s := p.Status()
		if !s.Leads || !s.IsSealed || slices.ContainsFunc(s.Groups, func(g GroupStatus) bool { return g.Undispatched > 0 }) {
			return false, false
		}
		isSettled = isSettled && !slices.ContainsFunc(s.Groups, func(g GroupStatus) bool { return g.Leased > 0 })
	}
	return true, isSettled
}
