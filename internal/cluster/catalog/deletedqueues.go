package catalog

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Subscriptions outlive a deleted queue. If a queue with the same name is created, their consumer
// groups must exist before its first message, or the other groups would settle and delete it.

// ConsumerGroup is the name and the topic filter of a consumer group.
type ConsumerGroup struct {
	Name   string `json:"name"`
	Filter string `json:"filter,omitempty"`
}

// Subscribers lists the consumer groups of a queue name that have subscribers, online or offline.
type Subscribers struct {
	Groups []ConsumerGroup `json:"groups,omitempty"`
	// IsComplete is true if Groups covers every session of the cluster.
	IsComplete bool `json:"is_complete,omitempty"`
}

// ForgetQueues is the change that removes a tenant's queues from Table.Deleted.
type ForgetQueues struct {
	Tenant tenant.ID `json:"tenant"`
}

// maxDeletedBytes limits the estimated size of Table.Deleted. The oldest entries make room.
const maxDeletedBytes = 1 << 20

// ContainsGroup reports whether list has a group with the given name.
func ContainsGroup(list []ConsumerGroup, name string) bool {
	return slices.ContainsFunc(list, func(g ConsumerGroup) bool { return g.Name == name })
}

// WasDeleted reports whether the table remembers a deleted queue with the given name.
func (t *Table) WasDeleted(name string) bool {
	return slices.ContainsFunc(t.Deleted, func(d *DeleteQueue) bool { return d.Name == name })
}

func (t *Table) rememberDeleted(c *DeleteQueue) {
	const overhead = 24 // estimated bytes of JSON syntax for each queue or group
	t.Deleted = append(slices.Clip(t.Deleted), c)
	size := 0
	for i, d := range slices.Backward(t.Deleted) {
		if size > maxDeletedBytes {
			t.Deleted = t.Deleted[i+1:]
			return
		}
		size += overhead + len(d.Name)
		for _, g := range d.Groups {
			size += overhead + len(g.Name) + len(g.Filter)
		}
	}
}

// takeInitialGroups returns the consumer groups with which a new queue begins, and forgets its
// deleted predecessor. A group of the predecessor is omitted only if it provably has no subscriber.
func (t *Table) takeInitialGroups(name string, s Subscribers) (groups []ConsumerGroup) {
	if i := slices.IndexFunc(t.Deleted, func(d *DeleteQueue) bool { return d.Name == name }); i >= 0 {
		groups = slices.DeleteFunc(slices.Clone(t.Deleted[i].Groups), func(g ConsumerGroup) bool {
			return s.IsComplete && !ContainsGroup(s.Groups, g.Name)
		})
		t.Deleted = slices.Delete(slices.Clone(t.Deleted), i, i+1)
	}
	for _, g := range s.Groups {
		if !ContainsGroup(groups, g.Name) {
			groups = append(groups, g)
		}
	}
	return groups
}

func (t *Table) forget(c *ForgetQueues) {
	t.Deleted = slices.DeleteFunc(slices.Clone(t.Deleted), func(d *DeleteQueue) bool {
		owner, _ := tenant.SplitQueue(d.Name)
		return owner == c.Tenant
	})
}
