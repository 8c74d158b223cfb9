package queues

import (
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file decides what gives way when a share or the disk is used up. See
// docs/design/disk-shares.md.

const (
	// unattendedPeriod is how long a backlog or consumer group must have been without subscribers
	// before it gives way, if its expiry is auto.
	unattendedPeriod = config.Week
	// historyLead is how long the history gives way before any message that waits for a consumer.
	historyLead = time.Minute
	// yieldInterval is the time between two checks of the unmatched messages.
	yieldInterval = time.Second
)

// mustGiveWay reports whether space is still short although the history has given way.
func (p *Partition) mustGiveWay(now int64) bool {
	room := p.measureRoom(now)
	return room.IsShort && now-room.shortSince >= historyLead.Milliseconds()
}

// yieldUnmatched drops unmatched messages that take space which is needed, until Stop is called.
func (qs *Set) yieldUnmatched() {
	tick := time.NewTicker(yieldInterval)
	defer tick.Stop()
	defer qs.clock.SlowWhenIdle(tick, yieldInterval)()
	for sizes := map[*holder]int64(nil); ; {
		select {
		case <-qs.stopping.Done():
			return
		case <-tick.C:
		}
		if qs.unmatchedBytes.Load() == 0 {
			sizes = nil
		} else {
			sizes = qs.yieldUnmatchedOnce(sizes)
		}
	}
}

// yieldUnmatchedOnce drops as much as each holder has grown beyond its share since it had the given
// size. It returns the sizes that remain.
func (qs *Set) yieldUnmatchedOnce(before map[*holder]int64) map[*holder]int64 {
	sizes, now := map[*holder]int64{}, qs.clock.Now()
	for _, q := range qs.Queues() {
		h := q.holder
		for _, p := range q.Partitions() {
			unmatched := p.share.unmatched.Load()
			if unmatched == 0 {
				continue
			}
			if _, isKnown := sizes[h]; !isKnown {
				sizes[h] = h.disk.Load() + h.unmatched.Load()
			}
			var excess int64
			if previous, isKnown := before[h]; isKnown && q.HasShare() {
				room := p.measureRoom(now)
				isOver := sizes[h] > room.Free+room.Taken || h.memory.Load() > qs.freeIndexMemory()/2
				if isOver {
					excess = sizes[h] - previous
				}
			}
			if p.mustGiveWay(now) {
				excess = max(excess, unmatched/16+1)
			}
			if excess = min(excess, unmatched); excess > 0 && p.Leads() {
				sizes[h] -= excess
				p.dropUnmatched(float64(excess) / float64(unmatched))
			}
		}
	}
	return sizes
}

// dropUnmatched proposes to drop the oldest part of the unmatched messages.
func (p *Partition) dropUnmatched(part float64) {
	p.mu.Lock()
	_, bytes := p.mu.machine.Unmatched()
	p.mu.Unlock()
	// After a failure, the messages stay until more space is needed.
	_ = p.log.Propose(partition.AppendDropUnmatched(nil, max(1, uint64(part*float64(bytes))), false), true, nil)
}

// PurgeUnmatched is like Purge, but drops only the messages that no consumer group matches.
func (q *Queue) PurgeUnmatched(done func(dropped uint64, err error)) {
	q.purge(done, func(s *PartitionStatus) []byte {
		if s.Unmatched == 0 { // also below feature.Keep, whose nodes do not know the command
			return partition.EmptySettle(q.set.clock.Now())
		}
		return partition.AppendDropUnmatched(nil, s.UnmatchedBytes, true)
	})
}
