package partition

import "slices"

// LeaseToken names a delivery until it is settled or its lease ends; afterwards it
// names nothing. It is never 0 and fits in TokenBits: whoever has many partitions
// keeps the number of the partition above.
type LeaseToken uint64

// TokenBits is the length of a LeaseToken.
const TokenBits = slotBits + genBits

const (
	slotBits = 20
	genBits  = 24

	// MaxLeases is the most messages that may be out at once in a partition. At
	// the limit nothing is delivered until one is settled.
	MaxLeases = 1<<slotBits - 1
)

type leaseState uint8

const (
	leaseFree    leaseState = iota
	leaseOut                // a member has the message
	leaseDying              // it is becoming a dead letter
	leaseStalled            // the same, after a failure, until it is tried again
)

// lease is a message that is out. Those of a member form a list.
type lease struct {
	pendingDelivery
	deadline int64 // 0: none
	member   *GroupMember
	gen      uint32
	key      uint32 // of keys, 0 for none
	turn     uint32 // when the deadline was given, see leaseExpiryHeapEntry
	next     uint32 // links free slots
	up, down uint32 // of the member
	state    leaseState
	reason   DeadLetterReason
}

// leaseTable holds the leases of a partition. They are numbered from 1; 0 is none.
type leaseTable struct {
	slots []lease // lease n at n-1
	free  uint32
	used  int

	// due are the deadlines. One that its lease has no more stays until it comes to the top, or
	// until there are too many.
	due  heapOf[leaseExpiryHeapEntry]
	gone int    // of due
	turn uint32 // of the last one
}

// leaseExpiryHeapEntry is the deadline of a lease in leaseTable.due, with a sequence number among
// the deadlines that were set.
type leaseExpiryHeapEntry struct {
	deadline int64
	n        uint32
	turn     uint32
}

func (d leaseExpiryHeapEntry) before(o *leaseExpiryHeapEntry) bool {
	return d.deadline < o.deadline || d.deadline == o.deadline && int32(d.turn-o.turn) < 0
}

func (l *leaseTable) at(n uint32) *lease { return &l.slots[n-1] }

// take reserves a slot, 0 if all are in use.
func (l *leaseTable) take() uint32 {
	n := l.free
	switch {
	case n != 0:
		l.free = l.at(n).next
	case len(l.slots) < MaxLeases:
		l.slots = append(l.slots, lease{gen: 1})
		n = uint32(len(l.slots))
	default:
		return 0
	}
	l.used++
	return n
}

// put gives a slot back that is in no list any more.
func (l *leaseTable) put(n uint32) {
	s := l.at(n)
	gen := (s.gen + 1) & (1<<genBits - 1)
	*s = lease{gen: max(1, gen), next: l.free}
	l.free = n
	l.used--
}

func (l *leaseTable) token(n uint32) LeaseToken {
	return LeaseToken(l.at(n).gen)<<slotBits | LeaseToken(n)
}

// lookup gives the slot of a token in a state, 0 if there is none.
func (l *leaseTable) lookup(t LeaseToken, state leaseState) uint32 {
	n := uint32(t & (1<<slotBits - 1))
	if n == 0 || int(n) > len(l.slots) {
		return 0
	}
	if s := l.at(n); s.state != state || LeaseToken(s.gen) != t>>slotBits {
		return 0
	}
	return n
}

// limit gives a lease its deadline. Nearly always it is the latest.
func (l *leaseTable) limit(n uint32, deadline int64) {
	l.turn++
	s := l.at(n)
	s.deadline, s.turn = deadline, l.turn
	l.due.push(leaseExpiryHeapEntry{deadline, n, l.turn})
}

// unlimit takes its deadline from a lease, if it has one.
func (l *leaseTable) unlimit(n uint32) {
	s := l.at(n)
	if s.deadline == 0 {
		return
	}
	s.deadline, s.turn = 0, 0
	if l.gone++; l.gone > 64 && l.gone > len(l.due)/2 {
		l.due = slices.DeleteFunc(l.due, func(d leaseExpiryHeapEntry) bool { return !l.has(&d) })
		l.due.order()
		l.gone = 0
	}
}

// has tells whether a deadline is still that of its lease.
func (l *leaseTable) has(d *leaseExpiryHeapEntry) bool {
	s := l.at(d.n)
	return s.deadline != 0 && s.turn == d.turn
}

// first gives the lease with the earliest deadline; 0 if none has one.
func (l *leaseTable) first() uint32 {
	for len(l.due) > 0 {
		if d := &l.due[0]; l.has(d) {
			return d.n
		}
		l.due.pop()
		l.gone--
	}
	return 0
}

// give puts a lease into a member's list.
func (l *leaseTable) give(n uint32, m *GroupMember) {
	s := l.at(n)
	s.member, s.up, s.down = m, 0, m.first
	if m.first != 0 {
		l.at(m.first).up = n
	}
	m.first = n
	m.leased++
}

// withdraw takes it out again.
func (l *leaseTable) withdraw(n uint32) {
	s := l.at(n)
	if s.up == 0 {
		s.member.first = s.down
	} else {
		l.at(s.up).down = s.down
	}
	if s.down != 0 {
		l.at(s.down).up = s.up
	}
	s.member.leased--
}
