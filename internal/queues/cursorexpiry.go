package queues

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A stream cursor outlives its session if the session's node crashes. In a cluster, the leader of a
// queue's first partition deletes the cursors that no node has claimed in two successive sweeps.

// cursorSweepInterval is the minimum time between two sweeps.
const cursorSweepInterval = 10 * time.Second

// cursorReport is a node's response to queryKindCursors.
type cursorReport struct {
	Names  []string `json:"names"`  // the cursors of the node's sessions
	Shards uint64   `json:"shards"` // bit mask of the shards whose sessions Names covers
}

// ExpireCursors starts the deletion of stream cursors without a session in a cluster. loadedShards
// returns a bit mask of the session shards that this node serves and has in memory.
func (qs *Set) ExpireCursors(loadedShards func() uint64) { qs.loadedShards.Store(&loadedShards) }

func (q *Queue) reportCursors() (r cursorReport) {
	loaded := q.Partitions[0].set.loadedShards.Load()
	if loaded != nil {
		r.Shards = (*loaded)()
	}
	r.Names = q.subscribers.list(func(group string) bool { return strings.HasPrefix(group, StreamPrefix) })
	if loaded != nil {
		r.Shards &= (*loaded)()
	}
	return r
}

// sweepCursors deletes the cursors in suspects that still have no session, and returns the suspects
// for the next sweep. A suspect is a group ID, which changes when a new session uses the cursor.
func (q *Queue) sweepCursors(suspects map[uint64]bool) map[uint64]bool {
	next := map[uint64]bool{}
	for _, g := range q.findUnclaimedCursors() {
		if suspects[g.ID] {
			q.deleteUnusedGroup(g.Name, "deleted a stream cursor whose session has ended")
		} else {
			next[g.ID] = true
		}
	}
	return next
}

// findUnclaimedCursors returns the cursors of no session. It returns nil unless this node leads the
// first partition, and knows all sessions of the cluster.
func (q *Queue) findUnclaimedCursors() []partition.GroupInfo {
	first := q.Partitions[0]
	if !first.Leads() {
		return nil
	}
	cursors := slices.DeleteFunc(first.groups(), func(g partition.GroupInfo) bool { return !g.Stream })
	var covered uint64
	for _, n := range first.peers().Nodes() {
		var r cursorReport
		switch {
		case len(cursors) == 0:
			return nil
		case n.Number == first.peers().Node():
			r = q.reportCursors()
		case first.peers().Query(n.Number, first.group, &r, queryKindCursors, nil) != nil:
			return nil
		}
		covered |= r.Shards
		cursors = slices.DeleteFunc(cursors, func(g partition.GroupInfo) bool {
			_, isClaimed := slices.BinarySearch(r.Names, g.Name)
			return isClaimed
		})
	}
	if covered != math.MaxUint64 {
		return nil
	}
	return cursors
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
