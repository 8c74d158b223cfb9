package queues

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// subscriberCounts counts the subscribers of each consumer group, including sessions that are
// offline. Like a subscription, a count belongs to the name of a queue, and outlives its deletion.
type subscriberCounts struct {
	mu     sync.Mutex
	queues map[string]map[string]subscriberCount // by queue name and group name
}

// subscriberCount counts the subscribers of a consumer group. When the count drops to 0, it also
// records the node time, in milliseconds, at which the last subscriber left. Both fields are 0 if
// the group has had no subscriber since the node started.
type subscriberCount struct {
	n      int
	since  int64
	filter string // of the latest subscriber
	ending bool   // the group is being deleted
	// joining counts the calls of JoinBacklog in progress.
	joining int
}

// NewConsumer returns a consumer of q with the given group and topic filter. It counts as a
// subscriber of the group until Detach(false) is called.
func NewConsumer(q *Queue, group, filter string, owner any) *Consumer {
	c := &Consumer{Queue: q, Group: group, filter: filter, Owner: owner}
	c.Subscribe()
	return c
}

// A subscriptionState says whether a Consumer counts as a subscriber of its group.
type subscriptionState uint8

const (
	notYetSubscribed subscriptionState = iota
	subscribed
	unsubscribed
)

// Subscribe adds the consumer to the subscriber count of its group, unless it has been added or
// removed before. It takes only leaf locks.
func (c *Consumer) Subscribe() { c.subscribeIf(nil) }

// subscribeIf is like Subscribe, but does nothing and returns false if condition returns false for
// the group's current count. A nil condition counts as true.
func (c *Consumer) subscribeIf(condition func(*subscriberCount) bool) (ok bool) {
	c.Queue.set.subscribers.update(c.Queue.Name, c.Group, func(s *subscriberCount) {
		ok = condition == nil || condition(s)
		if ok && c.state == notYetSubscribed {
			c.state = subscribed
			c.subscribed.Store(true)
			*s = subscriberCount{n: s.n + 1, filter: c.filter, joining: s.joining}
		}
	})
	return ok
}

// IsSubscribed reports whether the consumer counts as a subscriber of its group.
func (c *Consumer) IsSubscribed() bool { return c.subscribed.Load() }

// Unsubscribe removes the consumer from the subscriber count of its group, permanently. It is
// idempotent, and takes only leaf locks.
func (c *Consumer) Unsubscribe() {
	qs, isLast := c.Queue.set, false
	qs.subscribers.update(c.Queue.Name, c.Group, func(s *subscriberCount) {
		wasCounted := c.state == subscribed
		c.state = unsubscribed
		c.subscribed.Store(false)
		if !wasCounted {
			return
		}
		s.n, s.since = s.n-1, qs.clock.Now()
		isLast = s.n == 0 && c.Queue.IsBacklog()
		if isLast || s.n == 0 && qs.find(c.Queue.Name) == nil {
			*s = subscriberCount{joining: s.joining}
		}
	})
	if isLast && qs.find(c.Queue.Name) != nil {
		qs.noteAbandoned(c.Queue.Name)
	}
}

// update calls change with the lock held. A zero count is deleted.
func (c *subscriberCounts) update(queue, group string, change func(*subscriberCount)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.queues[queue][group]
	change(&s)
	if c.queues[queue] == nil {
		c.queues[queue] = map[string]subscriberCount{}
	}
	c.queues[queue][group] = s
	if s == (subscriberCount{}) {
		delete(c.queues[queue], group)
	}
	if len(c.queues[queue]) == 0 {
		delete(c.queues, queue)
	}
}

func (c *subscriberCounts) get(queue, group string) subscriberCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queues[queue][group]
}

// list returns the groups of a queue that have subscribers, sorted by name.
func (c *subscriberCounts) list(queue string) (groups []catalog.ConsumerGroup) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, count := range c.queues[queue] {
		if count.n > 0 {
			groups = append(groups, catalog.ConsumerGroup{Name: name, Filter: count.filter})
		}
	}
	slices.SortFunc(groups, func(a, b catalog.ConsumerGroup) int { return strings.Compare(a.Name, b.Name) })
	return groups
}

// forgetUnused removes the groups without subscribers of a queue that was deleted.
func (c *subscriberCounts) forgetUnused(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.queues[queue], func(_ string, s subscriberCount) bool { return s.n == 0 && s.joining == 0 })
	if len(c.queues[queue]) == 0 {
		delete(c.queues, queue)
	}
}

// beginDelete marks a group as being deleted. It returns false if the group has subscribers or is
// already marked.
func (c *subscriberCounts) beginDelete(queue, group string) (ok bool) {
	c.update(queue, group, func(s *subscriberCount) {
		ok = s.n == 0 && !s.ending
		if ok {
			*s = subscriberCount{ending: true}
		}
	})
	return ok
}

// finishDelete removes the entry of a group that beginDelete marked.
func (c *subscriberCounts) finishDelete(queue, group string) {
	c.update(queue, group, func(s *subscriberCount) { s.ending = false })
}
