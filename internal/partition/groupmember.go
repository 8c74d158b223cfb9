package partition

// GroupMember is one consumer in a group of one partition, as Dispatcher.Join gave it.
type GroupMember struct {
	id      uint64
	of      *groupDispatchState // nil when it has left, or the group is gone
	window  int
	leased  int
	first   uint32 // of its leases
	blocked bool   // it had no room when it was offered something
	place   int    // in consumers.open, -1 if it is not there

	// Of key-ordered dispatch: the number of its slots, and the keys with a
	// message for it.
	slots             int
	runFirst, runLast uint32
}

// Leased is the number of messages that the member has.
func (m *GroupMember) Leased() int { return m.leased }

// groupDispatchState is what a leader knows of a group beside its replicated state.
type groupDispatchState struct {
	*consumerGroup
	number      uint64          // of the group, as far as was noticed
	next        uint64          // everything before it was looked at once
	place       messageLocation // where next stands in the log
	again       messageLocation // where the last one of the others stood
	ready       offsetHeap      // to be delivered, before next
	waiting     timerHeap
	members     []*GroupMember
	open        []*GroupMember      // those with room
	turn        int                 // whose turn it is in open
	keys        *keyOrderedDispatch // nil under Shared
	dying       GroupMember         // holds the leases of dead letters on their way
	deadLetters []uint32            // leases of dead letters to be given out

	done [causes][]offsetRange // to be proposed
}

// update puts a member where it belongs after something changed.
func (c *groupDispatchState) update(m *GroupMember) {
	open := !m.blocked && m.leased < m.window
	switch {
	case open && m.place < 0:
		m.place = len(c.open)
		c.open = append(c.open, m)
	case !open && m.place >= 0:
		last := c.open[len(c.open)-1]
		c.open[m.place], last.place = last, m.place
		c.open[len(c.open)-1] = nil
		c.open = c.open[:len(c.open)-1]
		m.place = -1
	}
}

// pick gives the member whose turn it is. There must be one with room.
func (c *groupDispatchState) pick() *GroupMember {
	if c.turn++; c.turn >= len(c.open) {
		c.turn = 0
	}
	return c.open[c.turn]
}

// finish notes that the group is done with a message.
func (c *groupDispatchState) finish(offset uint64, why settleCause) {
	spans := c.done[why]
	if n := len(spans); n > 0 {
		switch last := &spans[n-1]; offset {
		case last.hi:
			last.hi++
			return
		case last.lo - 1:
			last.lo--
			return
		}
	}
	c.done[why] = append(spans, offsetRange{offset, offset + 1})
}

// upcoming gives the next message in turn, without taking it. fresh says that it
// was not looked at before.
func (c *groupDispatchState) upcoming(end uint64) (it pendingDelivery, fresh, ok bool) {
	for len(c.ready) > 0 {
		if it = c.ready[0]; !c.has(it.offset) {
			return it, false, true
		}
		c.ready.pop() // purged, or dropped by retention
	}
	c.next = c.consumerGroup.next(c.next, end, false)
	return pendingDelivery{offset: c.next}, true, c.next < end
}

// took says that what upcoming gave was taken.
func (c *groupDispatchState) took(fresh bool) {
	if fresh {
		c.next++
	} else {
		c.ready.pop()
	}
}
