package queues

import (
	"slices"
	"sync"
)

// groupSubscriberCounts counts the subscribers of each consumer group of a queue, including
// sessions that are offline.
type groupSubscriberCounts struct {
	mu     sync.Mutex
	groups map[string]subscriberCount
}

// subscriberCount counts the subscribers of a consumer group. When the count drops to 0, it also
// records the node time, in milliseconds, at which the last subscriber left. Both fields are 0 if
// the group has had no subscriber since the node started.
type subscriberCount struct {
	n      int
	since  int64
	ending bool // the group is being deleted
}

// NewConsumer returns a consumer of q. It counts as a subscriber of the group until Detach(false)
// is called.
func NewConsumer(q *Queue, group string, owner any) *Consumer {
	c := &Consumer{Queue: q, Group: group, Owner: owner}
	c.subscribed.Store(true)
	q.subscribers.add(group, 1, 0)
	return c
}

// unsubscribe removes the consumer from the subscriber count of its group. It is idempotent.
func (c *Consumer) unsubscribe() {
	if c.subscribed.Swap(false) && len(c.Queue.Partitions) > 0 {
		c.Queue.subscribers.add(c.Group, -1, c.Queue.Partitions[0].set.clock.Now())
	}
}

func (c *groupSubscriberCounts) add(group string, by int, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.groups == nil {
		c.groups = map[string]subscriberCount{}
	}
	c.groups[group] = subscriberCount{n: c.groups[group].n + by, since: now}
}

func (c *groupSubscriberCounts) get(group string) subscriberCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.groups[group]
}

// list returns the sorted names of the selected groups that have subscribers.
func (c *groupSubscriberCounts) list(selects func(group string) bool) (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, count := range c.groups {
		if count.n > 0 && selects(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// beginDelete marks a group as being deleted. It returns false if the group has subscribers or is
// already marked.
func (c *groupSubscriberCounts) beginDelete(group string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.groups[group]; g.n > 0 || g.ending {
		return false
	}
	if c.groups == nil {
		c.groups = map[string]subscriberCount{}
	}
	c.groups[group] = subscriberCount{ending: true}
	return true
}

// finishDelete removes the entry of a group that beginDelete marked.
func (c *groupSubscriberCounts) finishDelete(group string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.groups[group].ending {
		delete(c.groups, group)
	}
}
