package partition

// GroupMember is one consumer in a consumer group of one partition. Dispatcher.Join creates it.
type GroupMember struct {
	// Name identifies the member in dead letters. The caller of Join may set it.
	Name string

	suspended bool // see Dispatcher.SetSuspended
	mayBeHung bool // a lease has expired since the member last responded to a message
	// since is the time from Dispatcher.SetSince, and from is the offset that corresponds to it.
	since int64
	from  uint64

	id         uint64
	groupState *groupDispatchState // nil after the member has left or its group was deleted
	window     int
	leased     int
	first      uint32 // head of the member's list of leases; 0 if empty
	blocked    bool   // the last offer returned NoRoom
	openIndex  int    // index in groupDispatchState.open, or -1 if absent

	// These fields are used by key-ordered dispatch. slots is the number of key hash slots that the
	// member owns; see keySlots. runFirst and runLast are the ends of its run queue, the list of
	// keys that have a message ready for it.
	slots             int
	runFirst, runLast uint32
}

// Leased returns the number of messages that the member has in flight.
func (m *GroupMember) Leased() int { return m.leased }

// groupDispatchState is the unreplicated state that the leader holds for a consumer group.
type groupDispatchState struct {
	*consumerGroup
	evacuations   uint            // number of keys that evacuateKeys has moved
	number        uint64          // group ID when this state was created; differs after a seek
	next          uint64          // no offset from here on has been examined yet
	leaseCount    uint64          // see GroupFlow.Leases
	admittedEnd   uint64          // returnedEnd at the last call of admitReturned
	nextLocation  messageLocation // read position for first deliveries
	retryLocation messageLocation // read position for redeliveries and dead letters
	ready         offsetHeap      // deliverable messages: returned ones, and those below next
	waiting       timerHeap
	members       []*GroupMember
	joinedFilter  string // the group's filter when the members joined

	unproposedCheckpoint *Checkpoint // nil if there is none
	unproposedFailures   failures
	// inheritedFailures holds the failures under earlier leaders, until the message is next leased.
	inheritedFailures failures

	open []*GroupMember      // members that can accept another message
	turn int                 // round-robin position in the open list
	last *GroupMember        // the previous result of pick
	keys *keyOrderedDispatch // nil unless dispatch is key-ordered
	// deadLetterHolder is a placeholder member that holds the leases of the messages being
	// dead-lettered.
	deadLetterHolder GroupMember
	throttled        bool     // a member is blocked by maxPendingDeadLetters
	deadLetters      []uint32 // leases of dead letters not yet passed to the sink

	denied deniedMessages

	suspects        map[uint64]suspicion // by offset; may be nil
	pruneSuspectsAt int                  // see suspectAll

	hasLateMembers bool // see Dispatcher.SetSince
	older          olderMessages
	cursor         *uint64 // holds the offset of the fresh message that peekNext has returned

	done [causes][]offsetRange // settled offsets, by cause, that Proposal has not returned yet
}

// update adds m to s.open, the list of members with capacity, if m can accept another message.
// Otherwise it removes m from that list.
func (s *groupDispatchState) update(m *GroupMember) {
	open := !m.blocked && m.leased < m.window
	switch {
	case open && m.openIndex < 0:
		m.openIndex = len(s.open)
		s.open, s.denied.hasOpened = append(s.open, m), true
	case !open && m.openIndex >= 0:
		last := s.open[len(s.open)-1]
		s.open[m.openIndex], last.openIndex = last, m.openIndex
		s.open[len(s.open)-1] = nil
		s.open = s.open[:len(s.open)-1]
		m.openIndex = -1
	}
}

// pickSample is the number of members that LeastInflight compares. The best of a small sample is
// nearly optimal.
const pickSample = 8

// pick returns a member with capacity for the message at offset. There must be at least one.
func (s *groupDispatchState) pick(mode DispatchMode, offset uint64) *GroupMember {
	if mode == Sticky && s.last != nil && s.last.openIndex >= 0 {
		return s.last
	}
	s.turn++
	if mode == Random {
		const multiplier = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio
		h := offset * multiplier
		s.turn = KeyHash((h ^ h>>29) * multiplier).Partition(len(s.open))
	} else if s.turn >= len(s.open) {
		s.turn = 0
	}
	s.last = s.open[s.turn]
	for i := 1; mode == LeastInflight && i < min(pickSample, len(s.open)) && s.last.leased > 0; i++ {
		if m := s.open[(s.turn+i)%len(s.open)]; m.leased < s.last.leased {
			s.last = m
		}
	}
	return s.last
}

// recordSettled records that the message at offset is settled, so that the next call to Proposal
// includes it.
func (s *groupDispatchState) recordSettled(offset uint64, why settleCause) {
	if len(s.denied.by) > 0 {
		delete(s.denied.by, offset)
	}
	if len(s.suspects) > 0 {
		delete(s.suspects, offset)
	}
	spans := s.done[why]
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
	s.done[why] = append(spans, offsetRange{offset, offset + 1})
}

// peekNext returns the next message to deliver, among the offsets in [from, end), without consuming
// it. The result named fresh is true if the message is being considered for this group for the
// first time. ok is false if there is no message.
func (s *groupDispatchState) peekNext(from, end uint64) (it pendingDelivery, fresh, ok bool) {
	for {
		if older := &s.older.ready; len(*older) > 0 && (*older)[0].offset >= from {
			s.ready.push(older.pop())
		}
		if len(s.ready) == 0 {
			break
		}
		switch it = s.ready[0]; {
		case s.contains(it.offset): // purged, or dropped by retention
			delete(s.denied.by, s.ready.pop().offset)
		case it.offset < from:
			s.older.ready.push(s.ready.pop())
		default:
			return it, false, true
		}
	}
	if s.cursor = s.findPassed(from); s.cursor == nil {
		if to := min(from, end); s.next < to {
			s.passOver(to)
		}
		s.next, s.cursor = s.nextFresh(s.next, end), &s.next
	}
	return pendingDelivery{offset: *s.cursor}, true, *s.cursor < end
}

// nextFresh returns the first unsettled offset in [offset, end) that admitReturned has not made
// available, or end.
func (s *groupDispatchState) nextFresh(offset, end uint64) uint64 {
	offset = s.consumerGroup.next(offset, end, false)
	for offset < min(end, s.admittedEnd) && s.returned.firstOffsetOf(offset) != offset {
		offset = s.consumerGroup.next(offset+1, end, false)
	}
	return offset
}

// consumeNext advances past the message that peekNext returned.
func (s *groupDispatchState) consumeNext(fresh bool) {
	if fresh {
		*s.cursor++
	} else {
		s.ready.pop()
	}
}

// restoreNext undoes consumeNext.
func (s *groupDispatchState) restoreNext(it pendingDelivery, fresh bool) {
	if fresh {
		*s.cursor--
	} else {
		s.ready.push(it)
	}
}
