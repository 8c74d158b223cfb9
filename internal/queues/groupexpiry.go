package queues

import (
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/partition"
)

// A group to which nobody subscribes any more would keep what it has not settled for ever. So it
// ends:
//
//   - after the queue's group_expiry;
//   - at once, when it never settled anything and stands in the way: the queue is full because of
//     it, or has no room for another group. That is a mistyped name, or a client that looked in and
//     left.
//
// A node knows of the subscriptions of its own clients only. So in a cluster whoever leads the
// first partition asks all others before a group ends by its time; while one of them does not
// answer, none does. There no group ends because it stands in the way.

// comeBack is how long those who subscribed before a start of the node have to do so again, at
// most.
const comeBack = time.Hour

// Expires tells when a group ends unless somebody subscribes to it, in node time. ok is false while
// somebody does, and where groups do not expire.
func (q *Queue) Expires(g *partition.GroupInfo) (at int64, ok bool) {
	if q.Partitions[0].set.Shared() { // this node alone does not know
		return 0, false
	}
	return q.expires(g, q.followed(g.Name))
}

// groupExpiryInfo is what a node knows of the subscribers of a group, to decide whether the group
// has expired.
type groupExpiryInfo struct {
	Now   bool  `json:"now"`   // somebody does
	Since int64 `json:"since"` // nobody does; 0: in this run nobody did
	Began int64 `json:"began"` // this run
}

func (q *Queue) followed(group string) groupExpiryInfo {
	f := q.followers.of(group)
	return groupExpiryInfo{Now: f.n > 0, Since: f.since, Began: q.Partitions[0].set.began}
}

// expires is Expires as far as the clients of one node are concerned.
func (q *Queue) expires(g *partition.GroupInfo, f groupExpiryInfo) (at int64, ok bool) {
	expiry := q.Settings().GroupExpiry.Milliseconds()
	switch {
	case expiry == 0 || g.Stream || f.Now || q.Gone():
		return 0, false
	case f.Since > 0:
		return f.Since + expiry, true
	}
	return max(g.Active+expiry, f.Began+min(expiry, comeBack.Milliseconds())), true
}

// expiredEverywhere tells whether the time of a group is over on all nodes. It may wait for them.
func (q *Queue) expiredEverywhere(name string, now int64) bool {
	first := q.Partitions[0]
	var all partition.GroupInfo
	for _, p := range q.Partitions {
		s := p.Status()
		if !s.Leads && s.Leader == 0 {
			return false // nobody knows what became of it there
		}
		for _, g := range s.Groups {
			if g.Name == name {
				all.Name, all.Active = name, max(all.Active, g.Active)
			}
		}
	}
	for _, n := range first.peers().Nodes() {
		f := q.followed(name)
		if n.Number != first.peers().Node() && first.peers().Query(n.Number, first.group, &f, askFollowers, []byte(name)) != nil {
			return false
		}
		if at, ok := q.expires(&all, f); !ok || at > now {
			return false
		}
	}
	return true
}

// expireGroups ends groups whose time is over, until Stop: five seconds late at most.
func (d *Set) expireGroups() {
	for {
		pause := 5 * time.Second
		soon := func(expiry time.Duration) {
			if expiry > 0 {
				pause = min(pause, max(expiry/4, 10*time.Millisecond))
			}
		}
		soon(d.o.Defaults.GroupExpiry) // of queues that are made meanwhile
		for _, q := range d.Queues() {
			if expiry := q.Settings().GroupExpiry; expiry > 0 {
				soon(expiry)
				q.expireGroups(d.clock.Now())
			}
		}
		select {
		case <-d.stopping.Done():
			return
		case <-time.After(pause):
		}
	}
}

func (q *Queue) expireGroups(now int64) {
	first := q.Partitions[0]
	shared := first.set.Shared()
	if shared && !first.Leads() {
		return
	}
	over := func(g *partition.GroupInfo) bool {
		at, ok := q.expires(g, q.followed(g.Name))
		return ok && at <= now
	}
	for _, g := range first.groups() {
		if !over(&g) {
			continue
		}
		if all := q.group(g.Name); !over(&all) { // it was busy in another partition
			continue
		}
		if !shared || q.expiredEverywhere(g.Name, now) {
			q.end(g.Name, "a consumer group without members has expired")
		}
	}
}

// end deletes a group to which nobody subscribes.
func (q *Queue) end(name, why string) {
	if !q.followers.end(name) {
		return
	}
	left := q.group(name).Unsettled
	log := q.Partitions[0].set.log
	q.DeleteGroup(name, func(err error) {
		q.followers.ended(name)
		if err != nil {
			log.Warn("a consumer group without members could not be deleted", "queue", q.Name, "group", name, "error", err)
			return
		}
		level := slog.LevelInfo
		if left > 0 {
			level = slog.LevelWarn
		}
		log.Log(q.Partitions[0].set.stopping, level, why, "queue", q.Name, "group", name, "unsettled", left)
	})
}

// group sums up a group over the partitions.
func (q *Queue) group(name string) (sum partition.GroupInfo) {
	sum.Name = name
	for _, p := range q.Partitions {
		p.mu.Lock()
		g, _ := p.mu.machine.Group(name)
		p.mu.Unlock()
		sum.Active = max(sum.Active, g.Active)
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

// idle gives the groups that never settled anything and to which nobody subscribes. others tells
// whether there are any beside them.
func (p *Partition) idle() (names []string, others bool) {
	if p.set.Shared() {
		return nil, true
	}
	for _, g := range p.groups() {
		switch {
		case g.Stream:
		case p.queue.followers.of(g.Name).n == 0 && p.queue.group(g.Name).Settled == 0:
			names = append(names, g.Name)
		default:
			others = true
		}
	}
	return names, others
}

// makeRoom ends groups that fill the queue for nobody. It gives true if there are any: what is
// proposed next finds them gone.
func (p *Partition) makeRoom() bool {
	names, others := p.idle()
	if !others { // without them the queue would be as full
		return false
	}
	for _, name := range names {
		p.queue.end(name, "a full queue has dropped a consumer group without members that never settled anything")
	}
	return len(names) > 0
}
