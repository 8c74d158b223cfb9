package queues

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A stream cursor outlives its session if the session's node crashes. In a cluster, the leader of a
// queue's first partition deletes the cursors that no node has reported as in use in two successive
// sweeps.

// cursorSweepInterval is the minimum time between two sweeps.
const cursorSweepInterval = 10 * time.Second

// sweepCursors deletes the cursors in suspects that still have no session, and returns the suspects
// for the next sweep, by group ID.
func (q *Queue) sweepCursors(suspects map[uint64]bool) map[uint64]bool {
	next := map[uint64]bool{}
	for _, g := range q.findOrphanedCursors() {
		if suspects[g.ID] {
			q.deleteUnusedGroup(g.Name, "deleted a stream cursor whose session has ended")
		} else {
			next[g.ID] = true
		}
	}
	return next
}

// DeleteUnusedCursor deletes a stream cursor unless a subscription on this node has it. It does not
// wait for the result.
func (q *Queue) DeleteUnusedCursor(name string) {
	if q.set.subscribers.get(q.Name, name).n == 0 {
		q.DeleteGroup(name, func(error) {}) // a sweep or the next start deletes what is left
	}
}

// findOrphanedCursors returns the cursors of no session. It returns nil unless this node leads the
// first partition, and knows all sessions of the cluster.
func (q *Queue) findOrphanedCursors() []partition.GroupInfo {
	first := q.Partitions()[0]
	if !first.Leads() {
		return nil
	}
	cursors := slices.DeleteFunc(first.groups(), func(g partition.GroupInfo) bool { return !g.Stream })
	if len(cursors) == 0 {
		return nil
	}
	s := q.set.findSubscribers(q.Name)
	if !s.IsComplete {
		return nil
	}
	return slices.DeleteFunc(cursors, func(g partition.GroupInfo) bool { return catalog.ContainsGroup(s.Groups, g.Name) })
}

// expireCursors sweeps the queues of a cluster until Stop is called.
func (qs *Set) expireCursors() {
	suspects := map[*Queue]map[uint64]bool{}
	for clock.Sleep(qs.stopping, cursorSweepInterval) {
		next := map[*Queue]map[uint64]bool{}
		for _, q := range qs.Queues() {
			if qs.stopping.Err() == nil {
				next[q] = q.sweepCursors(suspects[q])
			}
		}
		suspects = next
	}
}
