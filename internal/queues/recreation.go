package queues

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// subscriberReport is a node's response to replicas.Peers.QuerySubscribers.
type subscriberReport struct {
	Groups []catalog.ConsumerGroup `json:"groups"` // including stream cursors
	Shards uint64                  `json:"shards"` // bit mask of the shards that Groups covers
	// Members replaces Groups if the request names backlogs. It has the subscribers of each.
	Members []int `json:"members,omitempty"`
}

// UseSessions tells the Set which session shards its subscriber counts cover. Until then, the Set
// assumes that every consumer group and stream cursor may have subscribers. loadedShards returns a
// bit mask of the session shards that this node serves and has in memory.
func (qs *Set) UseSessions(loadedShards func() uint64) { qs.loadedShards.Store(&loadedShards) }

func (qs *Set) reportSubscribers(queue string) (r subscriberReport) {
	loaded := qs.loadedShards.Load()
	if loaded != nil {
		r.Shards = (*loaded)()
	}
	if catalog.IsBacklog(queue) {
		for name := range strings.SplitSeq(queue, "\x00") {
			r.Members = append(r.Members, qs.subscribers.get(name, catalog.BacklogGroup).n)
		}
	} else {
		r.Groups = qs.subscribers.list(queue)
	}
	if loaded != nil {
		r.Shards &= (*loaded)()
	}
	return r
}

// findSubscribers returns the consumer groups and stream cursors of the named queue that have
// subscribers on any node. It blocks for up to two seconds for each node that does not respond.
func (qs *Set) findSubscribers(queue string) catalog.Subscribers {
	var groups []catalog.ConsumerGroup
	shards, isAnswered := qs.queryAll(queue, func(r *subscriberReport) { groups = append(groups, r.Groups...) })
	return catalog.Subscribers{Groups: groups, IsComplete: isAnswered && shards == math.MaxUint64}
}

// queryAll calls add with each node's report, and returns the session shards that they cover.
func (qs *Set) queryAll(about string, add func(*subscriberReport)) (shards uint64, isAnswered bool) {
	own := qs.reportSubscribers(about)
	add(&own)
	shards, isAnswered = own.Shards, true
	if qs.peers != nil {
		for _, n := range qs.peers.Nodes() {
			var r subscriberReport
			if n.Number != qs.peers.Node() && qs.peers.QuerySubscribers(n.Number, about, &r) != nil {
				isAnswered = false
			}
			add(&r)
			shards |= r.Shards
		}
	}
	return shards, isAnswered
}

// FindRemainingSubscribers is like findSubscribers, but omits stream cursors, which keep no
// messages.
func (qs *Set) FindRemainingSubscribers(queue string) catalog.Subscribers {
	s := qs.findSubscribers(queue)
	s.Groups = slices.DeleteFunc(s.Groups, func(g catalog.ConsumerGroup) bool { return strings.HasPrefix(g.Name, StreamPrefix) })
	fitting := qs.limitGroups(s.Groups)
	return catalog.Subscribers{Groups: fitting, IsComplete: s.IsComplete && len(fitting) == len(s.Groups)}
}

// listGroups returns the consumer groups of q. It blocks while it queries a leader.
func (q *Queue) listGroups() []catalog.ConsumerGroup {
	return q.set.limitGroups(q.collectGroups((*Partition).LocalStatus, q.Partitions()[0].Status().consumerGroups()))
}

// limitGroups returns the first groups, as many as surely fit in a catalog command.
func (qs *Set) limitGroups(groups []catalog.ConsumerGroup) []catalog.ConsumerGroup {
	const overhead, expansion = 24, 8 // JSON escaping can turn one byte into six
	room := qs.logs.MaxCommand() / expansion
	for i, g := range groups {
		room -= overhead + len(g.Name) + len(g.Filter)
		if room < 0 {
			return groups[:i]
		}
	}
	return groups
}

// ForgetDeletedQueues removes the names and consumer groups of a tenant's deleted queues from the
// catalog. It blocks until the change is committed.
func (qs *Set) ForgetDeletedQueues(ctx context.Context, of tenant.ID) error {
	return qs.o.Replicas.Change(ctx, &catalog.Change{Forget: &catalog.ForgetQueues{Tenant: of}})
}
