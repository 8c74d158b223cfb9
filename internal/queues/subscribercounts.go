package queues

import "sync"

// groupSubscriberCounts counts the subscribers of each group of a queue, including sessions that
// are offline.
type groupSubscriberCounts struct {
	mu     sync.Mutex
	groups map[string]subscriberCount
}

// subscriberCount is how many subscribe to a group and, when none does, since when: node time in
// milliseconds, 0 for not in this run.
type subscriberCount struct {
	n      int
	since  int64
	ending bool // the group is being deleted
}

// NewConsumer gives a consumer of a queue. Its group has a follower until Detach without keep.
func NewConsumer(q *Queue, group string, owner any) *Consumer {
	c := &Consumer{Queue: q, Group: group, Owner: owner}
	c.follows.Store(true)
	q.followers.change(group, 1, 0)
	return c
}

// unfollow says that c will not come back.
func (c *Consumer) unfollow() {
	if c.follows.Swap(false) && len(c.Queue.Partitions) > 0 {
		c.Queue.followers.change(c.Group, -1, c.Queue.Partitions[0].set.clock.Now())
	}
}

func (f *groupSubscriberCounts) change(group string, by int, now int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.groups == nil {
		f.groups = map[string]subscriberCount{}
	}
	f.groups[group] = subscriberCount{n: f.groups[group].n + by, since: now}
}

func (f *groupSubscriberCounts) of(group string) subscriberCount {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.groups[group]
}

// end notes that a group to which nobody subscribes is being deleted. It gives false if that is so
// already.
func (f *groupSubscriberCounts) end(group string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if g := f.groups[group]; g.n > 0 || g.ending {
		return false
	}
	if f.groups == nil {
		f.groups = map[string]subscriberCount{}
	}
	f.groups[group] = subscriberCount{ending: true}
	return true
}

// ended forgets it.
func (f *groupSubscriberCounts) ended(group string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.groups[group].ending {
		delete(f.groups, group)
	}
}
