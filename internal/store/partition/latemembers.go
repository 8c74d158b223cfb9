package partition

import (
	"math"
	"slices"
)

// A member that acknowledges nothing would empty a work queue at once, and could lose all of it. It
// is therefore a late member, which receives only the messages from a certain offset on. While only
// late members have capacity, the Dispatcher passes over the older messages without reading them.

// Never is the time, for SetSince, of a member that receives no message.
const Never = math.MaxInt64

// olderMessages holds the messages of a group that were too old for the members with capacity.
type olderMessages struct {
	// passed holds the offsets below groupDispatchState.next that have not been examined, in
	// ascending order. Each late member adds at most one range.
	passed []offsetRange
	ready  offsetHeap // examined messages that are deliverable
}

// SetSince limits a member of a work queue to the messages that were stored at or after a time, in
// Unix milliseconds. A time of 0 removes the limit.
func (d *Dispatcher) SetSince(m *GroupMember, since int64) {
	c := m.groupState
	if m.since == since || c == nil {
		return
	}
	m.since, m.from = since, math.MaxUint64
	if since != Never {
		m.from = d.m.Resolve(StartPosition{Kind: AtTime, Value: uint64(since)})
	}
	if since == 0 {
		m.from = 0
	}
	c.noteLateMembers()
	c.forgetDenials()
}

func (s *groupDispatchState) noteLateMembers() {
	s.hasLateMembers = slices.ContainsFunc(s.members, func(m *GroupMember) bool { return m.from > 0 })
}

// firstOffsetFor returns the lowest offset that member m may receive.
func (d *Dispatcher) firstOffsetFor(m *GroupMember) uint64 {
	if d.m.settings.Retention != RetainWork {
		return 0
	}
	return m.from
}

// firstOffsetOfAny returns the lowest offset that a connected one of the members may receive.
func (d *Dispatcher) firstOffsetOfAny(members []*GroupMember) uint64 {
	from := uint64(math.MaxUint64)
	for i := 0; i < len(members) && from > 0; i++ {
		if m := members[i]; !m.suspended || m.openIndex >= 0 {
			from = min(from, d.firstOffsetFor(m))
		}
	}
	return from
}

// hasOnlyLateMembers reports whether a group has a late member, and no other one is connected.
func (d *Dispatcher) hasOnlyLateMembers(c *groupDispatchState) bool {
	return c.hasLateMembers && !slices.ContainsFunc(c.members, func(m *GroupMember) bool { return m.since == 0 && !m.suspended })
}

// peekDeliverable is like peekNext, for the members that have capacity. Key-ordered dispatch passes
// over no message that a connected member may receive, because later ones would overtake it.
func (d *Dispatcher) peekDeliverable(c *groupDispatchState) (it pendingDelivery, fresh, ok bool) {
	if !c.hasLateMembers {
		return c.peekNext(0, d.m.end)
	}
	from := d.firstOffsetOfAny(c.open)
	if c.keys == nil {
		return c.peekNext(from, d.m.end)
	}
	it, fresh, ok = c.peekNext(d.firstOffsetOfAny(c.members), d.m.end)
	return it, fresh, ok && it.offset >= from
}

// pickEligible is like pick, but avoids a member for which the message is too old.
func (d *Dispatcher) pickEligible(c *groupDispatchState, offset uint64) *GroupMember {
	m := c.pick(d.m.settings.Dispatch, offset)
	for i := 1; offset < d.firstOffsetFor(m) && i <= len(c.open); i++ {
		m = c.open[(c.turn+i)%len(c.open)]
	}
	return m
}

// findPassed returns the cursor of the first passed range with a message at or after the offset
// from, or nil. The cursor is at that message.
func (s *groupDispatchState) findPassed(from uint64) *uint64 {
	for i := 0; i < len(s.older.passed); {
		r := &s.older.passed[i]
		switch {
		case r.hi <= from:
			i++
		case r.lo < from:
			below := offsetRange{r.lo, from}
			r.lo = from
			s.older.passed = slices.Insert(s.older.passed, i, below)
		default:
			if r.lo = s.nextFresh(r.lo, r.hi); r.lo < r.hi {
				return &r.lo
			}
			s.older.passed = slices.Delete(s.older.passed, i, i+1)
		}
	}
	return nil
}

// passOver advances the group's cursor to the given offset, and keeps the offsets before it for
// other members. It merges the ranges between which all messages are settled.
func (s *groupDispatchState) passOver(to uint64) {
	all := append(s.older.passed, offsetRange{s.next, to})
	kept := all[:0]
	for _, r := range all {
		r.lo = s.consumerGroup.next(r.lo, r.hi, false)
		switch n := len(kept); {
		case r.lo >= r.hi:
		case n > 0 && s.consumerGroup.next(kept[n-1].hi, r.lo, false) == r.lo:
			kept[n-1].hi = r.hi
		default:
			kept = append(kept, r)
		}
	}
	s.older.passed, s.next = kept, to
}

// countUnsettledIn returns the number of offsets in [lo, hi) that the group has not settled.
func (s *groupDispatchState) countUnsettledIn(lo, hi uint64) uint64 {
	if lo = max(lo, s.floor); lo >= hi {
		return 0
	}
	return hi - lo - s.count(lo, hi)
}

// countWithheld returns the number of messages that are too old for all connected members, or 0 if
// no member is connected.
func (d *Dispatcher) countWithheld(c *groupDispatchState) uint64 {
	if !c.hasLateMembers || len(c.keyOwners()) == 0 {
		return 0
	}
	return c.countUnsettledIn(0, min(d.firstOffsetOfAny(c.members), d.m.end))
}
