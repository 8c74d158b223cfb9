package partition

import "slices"

// Members of a shared subscription can have different permissions. A message that one of them may
// not receive goes to another, together with the waiting messages of its key. So does a dead letter
// that a member rejects.

// maxDeferred limits deniedMessages.deferred, which is retried whenever a member gains capacity.
const maxDeferred = 8192

// hasRoomForDenials reports whether a group may deliver more messages, which could be denied too.
// The readers of a dead-letter queue get a pause, until the members change, once they have rejected
// limit messages.
func (d *Dispatcher) hasRoomForDenials(c *groupDispatchState, limit int) bool {
	return len(c.denied.deferred) < maxDeferred && (len(c.denied.unwanted) < limit || d.m.settings.DeadLetters)
}

// deniedMessages holds the messages of a consumer group that a member may not receive.
type deniedMessages struct {
	by map[uint64][]*GroupMember // the members that were denied a message, by its offset
	// deferred messages wait until another member has capacity. hasOpened is set when one has.
	deferred    []pendingDelivery
	hasOpened   bool
	hasMovedKey bool // a key may have become runnable for another member
	// unwanted messages were denied to all connected members, and wait for the next one.
	unwanted []pendingDelivery
}

// Deny ends a lease because its member may not receive the message. The delivery does not count.
func (d *Dispatcher) Deny(t LeaseToken) bool {
	n := d.lookup(t, leaseInFlight)
	if n != 0 {
		d.deny(d.leases.at(n).member.groupState, n)
	}
	return n != 0
}

func (d *Dispatcher) deny(c *groupDispatchState, n uint32) {
	s := d.leases.at(n)
	if c.denied.by == nil {
		c.denied.by = map[uint64][]*GroupMember{}
	}
	c.denied.by[s.offset] = append(c.denied.by[s.offset], s.member)
	if s.key != 0 && !c.moveKey(s.key, s.offset) {
		c.keys.endLease(s.key)
		s.key = 0
	}
	d.release(c, n, "")
}

// moveKey gives key number n to a member that was not denied the message at offset, and reports
// whether there is one.
func (s *groupDispatchState) moveKey(n uint32, offset uint64) bool {
	others := slices.DeleteFunc(s.keyOwners(), func(m *GroupMember) bool { return slices.Contains(s.denied.by[offset], m) })
	if len(others) == 0 {
		return false
	}
	state := s.keys.at(n)
	state.substitute, s.denied.hasMovedKey = others[state.key.Partition(len(others))], true
	return true
}

// serveDenied offers the next message, which some members may not receive, to another member.
func (d *Dispatcher) serveDenied(c *groupDispatchState, it pendingDelivery, time, now int64) {
	c.consumeNext(false)
	mayReceive := func(m *GroupMember) bool {
		return !m.suspended && it.offset >= d.firstOffsetFor(m) && !slices.Contains(c.denied.by[it.offset], m)
	}
	switch i := slices.IndexFunc(c.open, mayReceive); {
	case i >= 0:
		if !d.offer(c, c.open[i], it, time, now, 0) {
			c.ready.push(it)
		}
	case slices.ContainsFunc(c.members, mayReceive):
		c.denied.deferred = append(c.denied.deferred, it)
	default:
		delete(c.denied.by, it.offset)
		list := c.denied.unwanted
		// Before the list grows, remove the messages that were purged or dropped by retention.
		if len(list) == cap(list) {
			list = slices.DeleteFunc(list, func(old pendingDelivery) bool { return c.contains(old.offset) })
			list = slices.Grow(list, len(list))
		}
		c.denied.unwanted = append(list, it)
	}
}

// retryDeferred makes the deferred messages available if a member may now take them.
func (s *groupDispatchState) retryDeferred() {
	if s.denied.hasOpened {
		for _, it := range s.denied.deferred {
			s.ready.push(it)
		}
		s.denied.deferred, s.denied.hasOpened = nil, false
	}
}

// forgetDenials makes all denied messages available, because the members have changed.
func (s *groupDispatchState) forgetDenials() {
	for _, it := range slices.Concat(s.denied.deferred, s.denied.unwanted) {
		s.ready.push(it)
	}
	s.denied = deniedMessages{}
}

// HasUnwanted reports whether the group has messages that no connected member may receive. It
// returns false unless the number of connected members equals subscribers, because a subscriber
// that is not connected might be allowed to receive them.
func (d *Dispatcher) HasUnwanted(group string, subscribers int) bool {
	c := d.findGroup(group)
	return c != nil && len(c.denied.unwanted) > 0 && len(c.keyOwners()) == subscribers
}

// DropUnwanted settles the messages that no connected member may receive, as if the group's filter
// had excluded them.
func (d *Dispatcher) DropUnwanted(group string) {
	c := d.findGroup(group)
	if c == nil {
		return
	}
	for _, it := range c.denied.unwanted {
		c.recordSettled(it.offset, causeExcluded)
	}
	c.denied.unwanted = nil
}
