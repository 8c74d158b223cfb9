package queues

import (
	"log/slog"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A consumer group without subscribers would retain its unsettled messages forever. It is therefore
// deleted:
//
//   - after the queue's group_expiry or, if that is auto, when space is short (see giveway.go);
//   - shortly before the queue reaches its share, if only QoS 0 consumers have joined it;
//   - immediately, if it has never settled a message, and it either keeps the queue full with its
//     backlog or prevents the creation of another group. Such a group usually comes from a mistyped
//     name or from a client that subscribed only briefly.
//
// A node only tracks the subscriptions of its own clients. In a cluster, the leader of the first
// partition therefore queries all other nodes before it expires a group, and no group expires while
// any node is unreachable. Immediate deletion is disabled in a cluster.

// resubscribeGrace is the period after a node restart during which no consumer group expires, so
// that subscribers have time to reconnect. If group_expiry is shorter, the period is group_expiry
// instead.
const resubscribeGrace = time.Hour

// Expires returns the node time at which group g expires unless a client subscribes to it. ok is
// false if the group has subscribers, if group expiry does not apply to it, or if the node is part
// of a cluster.
func (q *Queue) Expires(g *partition.GroupInfo) (at int64, ok bool) {
	if q.set.IsClustered() { // the group may have subscribers on other nodes
		return 0, false
	}
	return q.MayExpire(g)
}

// groupExpiryInfo describes the subscribers of a consumer group on one node. It is used to decide
// whether the group has expired.
type groupExpiryInfo struct {
	Now   bool  `json:"now"`   // the group has subscribers
	Since int64 `json:"since"` // when the last subscriber left; 0 if none since the node started
	Began int64 `json:"began"` // when the node started
}

func (q *Queue) localExpiryInfo(group string) groupExpiryInfo {
	f := q.set.subscribers.get(q.Name, group)
	return groupExpiryInfo{Now: f.n > 0, Since: f.since, Began: q.set.startedAt}
}

// expires returns the time at which consumer group g expires. It considers only the subscribers on
// the node that f describes. ok is false if the group does not expire.
func (q *Queue) expires(g *partition.GroupInfo, f groupExpiryInfo) (at int64, ok bool) {
	expiry := q.GroupExpiry(g).Milliseconds()
	switch {
	case expiry == 0 || g.Stream || f.Now || q.IsDeleted():
		return 0, false
	case f.Since > 0:
		return f.Since + expiry, true
	}
	return max(g.Active+expiry, f.Began+min(expiry, resubscribeGrace.Milliseconds())), true
}

// MayExpire is like Expires, but ignores any subscribers on other nodes.
func (q *Queue) MayExpire(g *partition.GroupInfo) (at int64, ok bool) {
	return q.expires(g, q.localExpiryInfo(g.Name))
}

// A group that only QoS 0 consumers have joined is usually left over from a look at the queue. It
// expires after casualExpiry once the queue has used the fraction casualShare of its share, which
// is after the alarm and before the first rejection.
const casualExpiry, casualShare = 10 * time.Second, 0.9

// GroupExpiry returns the expiry of consumer group g that applies now, or 0 for none.
func (q *Queue) GroupExpiry(g *partition.GroupInfo) time.Duration {
	expiry := q.Settings().GroupExpiry
	if expiry != config.Auto {
		return expiry
	}
	if g.IsCasual {
		if u, _ := q.ShareUse(); u.Used >= casualShare && q.hasOtherGroup(g.Name) {
			return casualExpiry
		}
	}
	if q.expiresUnattended(q.set.clock.Now()) {
		return unattendedPeriod
	}
	return 0
}

// expiresUnattended reports whether a backlog, or the queue's groups, end after unattendedPeriod
// without a subscriber. At its share, a holder rejects publishers even if the disk has room.
func (q *Queue) expiresUnattended(now int64) bool {
	isAtShare := func(p *Partition) bool { return p.Share(now) == ShareReached }
	return q.Partitions()[0].mustGiveWay(now) || slices.ContainsFunc(q.Partitions(), isAtShare)
}

// hasOtherGroup reports whether the queue has a consumer group other than the named one.
func (q *Queue) hasOtherGroup(name string) bool {
	return slices.ContainsFunc(q.Partitions()[0].groups(), func(g partition.GroupInfo) bool { return !g.Stream && g.Name != name })
}

// expiredEverywhere reports whether the named group has expired on every node. It blocks while it
// queries the other nodes.
func (q *Queue) expiredEverywhere(name string, now int64) bool {
	first := q.Partitions()[0]
	all := partition.GroupInfo{IsCasual: true}
	for _, p := range q.Partitions() {
		s := p.Status()
		if !s.Leads && s.Leader == 0 {
			return false // without a leader, the group's activity in this partition is unknown
		}
		for _, g := range s.Groups {
			if g.Name == name {
				all.Name, all.Active, all.IsCasual = name, max(all.Active, g.Active), all.IsCasual && g.IsCasual
			}
		}
	}
	for _, n := range first.peers().Nodes() {
		f := q.localExpiryInfo(name)
		if n.Number != first.peers().Node() && first.peers().Query(n.Number, first.group, &f, queryKindSubscribers, []byte(name)) != nil {
			return false
		}
		if at, ok := q.expires(&all, f); !ok || at > now {
			return false
		}
	}
	return true
}

// expireGroups deletes expired consumer groups until Stop is called. It pauses for at most five
// seconds between checks.
func (qs *Set) expireGroups() {
	for {
		pause := 5 * time.Second
		soon := func(expiry time.Duration) {
			if expiry > 0 {
				pause = min(pause, max(expiry/4, 10*time.Millisecond))
			}
		}
		soon(qs.Policy().Defaults.GroupExpiry) // covers queues that are created during the pause
		for _, q := range qs.Queues() {
			if expiry := q.GroupExpiry(&partition.GroupInfo{IsCasual: true}); expiry > 0 {
				soon(expiry)
				q.expireGroups(qs.clock.Now())
			}
		}
		if !clock.Sleep(qs.stopping, pause) {
			return
		}
	}
}

func (q *Queue) expireGroups(now int64) {
	first := q.Partitions()[0]
	shared := first.set.IsClustered()
	if shared && !first.Leads() {
		return
	}
	over := func(g *partition.GroupInfo) bool {
		at, ok := q.MayExpire(g)
		return ok && at <= now
	}
	for _, g := range first.groups() {
		if !over(&g) {
			continue
		}
		// So far, only the first partition was checked. Keep the consumer group if it has not
		// expired according to its most recent activity in any partition.
		if all := q.groupTotals(g.Name); !over(&all) {
			continue
		}
		if !shared || q.expiredEverywhere(g.Name, now) {
			q.deleteUnusedGroup(g.Name, "deleted an expired consumer group that had no members")
			if q.Settings().GroupExpiry == config.Auto {
				return // this one may free enough space
			}
		}
	}
}

// deleteUnusedGroup deletes the named consumer group if it has no subscribers. The parameter why is
// the text to log on success.
func (q *Queue) deleteUnusedGroup(name, why string) {
	if !q.set.subscribers.beginDelete(q.Name, name) {
		return
	}
	left := q.groupTotals(name).Unsettled
	isLast := !q.hasOtherGroup(name)
	log := q.set.log
	q.DeleteGroup(name, func(err error) {
		q.set.subscribers.finishDelete(q.Name, name)
		if err != nil {
			log.Warn("failed to delete a consumer group that has no members", "queue", q.Name, "group", name, "error", err)
			return
		}
		level := slog.LevelInfo
		if left > 0 {
			level = slog.LevelWarn
		}
		if left > 0 && !isLast { // the messages of the last group stay for the next one
			q.set.o.Drops.RecordLoss(drop.Loss{Holder: q.Name, Count: left, Cause: "consumer group " + name + " was deleted, because it had no subscriber"})
		}
		log.Log(q.set.stopping, level, why, "queue", q.Name, "group", name, "unsettled", left)
	})
}

// groupTotals aggregates the statistics of a consumer group over all partitions.
func (q *Queue) groupTotals(name string) (sum partition.GroupInfo) {
	sum.Name = name
	for _, p := range q.Partitions() {
		p.mu.Lock()
		g, _ := p.mu.machine.Group(name)
		p.mu.Unlock()
		sum.Active = max(sum.Active, g.Active)
		sum.IsCasual = sum.IsCasual || g.IsCasual
		sum.Unsettled += g.Unsettled
		sum.Settled += g.Settled + g.Expired + g.DeadLetters
	}
	return sum
}

func (p *Partition) groups() []partition.GroupInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Groups(nil)
}

// idleGroups returns the consumer groups that have no subscribers, and have never settled a message
// or had only QoS 0 consumers. The second result reports whether any other consumer groups exist.
// In a cluster, no group counts as idle.
func (p *Partition) idleGroups() (names []string, others bool) {
	if p.set.IsClustered() {
		return nil, true
	}
	for _, g := range p.groups() {
		switch {
		case g.Stream:
		case p.set.subscribers.get(p.queue.Name, g.Name).n == 0 && (g.IsCasual || p.queue.groupTotals(g.Name).Settled == 0):
			names = append(names, g.Name)
		default:
			others = true
		}
	}
	return names, others
}

// makeRoom deletes the consumer groups that idleGroups returns, because their backlog may be
// filling the queue. It reports whether there were any. A batch that is proposed afterwards is
// applied after the deletions, and so can use the space that they free.
func (p *Partition) makeRoom() bool {
	names, others := p.idleGroups()
	if !others { // deleting the last consumer groups would free no messages
		return false
	}
	for _, name := range names {
		p.queue.deleteUnusedGroup(name, "deleted an unused consumer group because the queue is full")
	}
	return len(names) > 0
}
