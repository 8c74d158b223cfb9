package queues

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file lets a backlog's new layout dispatch when the older ones have finished. See "Spreading"
// in docs/design/shared-subscriptions.md.

// awaitOlderLayouts postpones dispatch while an older layout has messages. The caller must hold
// p.mu and be the leader.
func (p *Partition) awaitOlderLayouts() {
	s, isPostponed := &p.mu.spread, p.isPostponed()
	if !isPostponed {
		s.olderKeys = nil
	}
	p.mu.dispatcher.Postpone(isPostponed && s.olderKeys == nil)
	p.mu.dispatcher.HoldKeys(s.olderKeys)
	if isPostponed && !s.isOpening {
		s.isOpening = true
		go p.openLayouts() // exits at the latest when the backlog ends or the Set stops
	}
}

// openLayouts opens each layout when its predecessor has finished, until p may dispatch or has
// another leader. Meanwhile, it lets p dispatch the keys that the older layouts have finished.
func (p *Partition) openLayouts() {
	const minPause, maxPause = 2 * time.Millisecond, 100 * time.Millisecond
	q, qs := p.queue, p.set
	var last layoutProgress
	var lastChange time.Time
	for pause := minPause; p.isPostponed() && p.Leads(); pause = min(pause+pause/8, maxPause) {
		s := q.layouts.Load()
		if s.open == len(s.list)-1 {
			break
		}
		progress := q.askForProgress(s, s.open)
		if progress.layout != last.layout || !last.isDispatched || progress.parked != last.parked {
			lastChange = time.Now()
		}
		last = progress
		hasSameKeys := q.keepsKeys(s, s.open)
		isOverdue := !hasSameKeys && time.Since(lastChange) >= q.maxSettleWait()
		if progress.isDispatched && (progress.parked+progress.leased == 0 || isOverdue) {
			ctx, cancel := context.WithTimeout(qs.stopping, joinTimeout)
			// After a failure, another leader has made the change, or the next round repeats it.
			_ = qs.o.Replicas.ChangeAndAwait(ctx, &catalog.Change{OpenLayout: &catalog.OpenLayout{Name: q.Name, ID: q.ID, OpenLayouts: s.open}})
			cancel()
		} else {
			p.releaseFinishedKeys(s, progress)
		}
		if !clock.Sleep(qs.stopping, pause) {
			return
		}
	}
	p.mu.Lock()
	p.mu.spread.isOpening, p.mu.spread.olderKeys = false, nil
	p.mu.Unlock()
	p.Wake() // this node may have become the leader again
}

// releaseFinishedKeys lets p dispatch the keys that no older layout has, if all of those know their
// keys. progress belongs to the layout that is open.
func (p *Partition) releaseFinishedKeys(s *layoutState, progress layoutProgress) {
	busy := new(partition.OlderKeys)
	for progress.isDispatched && p.queue.keepsKeys(s, progress.layout) {
		busy.Merge(&progress.keys)
		if next := s.list[progress.layout+1]; p.Number < next.First+next.Count {
			p.mu.Lock()
			p.mu.spread.olderKeys = busy
			p.mu.Unlock()
			p.Wake()
			return
		}
		progress = p.queue.askForProgress(s, progress.layout+1)
	}
}

// keepsKeys reports whether the messages of a layout and of the next one are ordered by the same
// keys. The layouts differ in their keys only after a change of the strategy.
func (q *Queue) keepsKeys(s *layoutState, layout int) bool {
	l, next := s.list[layout], s.list[layout+1]
	return q.limits.Load().Dispatch == partition.KeyPipelined && (l.Count == 1 || l.IsByTopic == next.IsByTopic)
}

// maxSettleWait returns how long a layout waits for the messages that its predecessor has in
// flight. As in Partition.Yield, it waits longer if its keys could otherwise have two members.
func (q *Queue) maxSettleWait() time.Duration {
	if q.limits.Load().Dispatch == partition.KeyPipelined {
		return maxYieldTime
	}
	return settleTimeout
}

// layoutProgress says how far the partitions of a layout are with their messages.
type layoutProgress struct {
	layout int
	// isDispatched is set if all are sealed, and each of their messages is in flight or parked.
	isDispatched   bool
	leased, parked int
	keys           partition.OlderKeys
}

// askForProgress asks the leaders of a layout. It blocks like Partition.Status.
func (q *Queue) askForProgress(s *layoutState, layout int) layoutProgress {
	l, sum := s.list[layout], layoutProgress{layout: layout, isDispatched: true}
	for _, p := range q.Partitions()[l.First : l.First+l.Count] {
		status := p.Status()
		if status.Keys == nil { // it is not sealed, or its leader did not answer
			return layoutProgress{layout: layout}
		}
		sum.keys.Merge(status.Keys)
		for _, g := range status.Groups {
			sum.isDispatched = sum.isDispatched && g.Undispatched == 0
			sum.leased, sum.parked = sum.leased+g.Leased, sum.parked+g.Parked
		}
	}
	return sum
}
