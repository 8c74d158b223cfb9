package partition

import "slices"

// LeaseToken identifies a delivery. It becomes invalid when the message is settled or the lease
// ends. A token is never 0 and fits in TokenBits bits, so callers can store a partition number in
// the higher bits.
type LeaseToken uint64

// TokenBits is the number of low bits that a LeaseToken uses.
const TokenBits = slotBits + genBits

const (
	slotBits = 20
	genBits  = 24

	// MaxLeases is the maximum number of messages in flight per partition. At the limit, deliveries
	// pause until a lease ends.
	MaxLeases = 1<<slotBits - 1
)

type leaseState uint8

const (
	leaseFree          leaseState = iota
	leaseInFlight                 // the message is in flight to a member
	leaseDeadLettering            // the message is being dead-lettered
	leaseStalled                  // storing the dead letter failed and will be retried
)

// lease tracks one message in flight. The leases of a member form a doubly linked list.
type lease struct {
	pendingDelivery
	deadline    int64 // in milliseconds on the lease clock; 0 means no deadline
	member      *GroupMember
	gen         uint32
	key         uint32 // key number in keyOrderedDispatch; 0 if key ordering does not apply
	deadlineSeq uint32 // sequence number of the deadline; see leaseExpiryHeapEntry
	next        uint32 // number of the next unused lease in the free list
	up, down    uint32 // previous and next lease in the member's list
	state       leaseState
	reason      DeadLetterReason
}

// leaseTable holds the leases of a partition. Lease numbers start at 1; 0 means no lease.
type leaseTable struct {
	slots []lease // lease number n is at index n-1
	free  uint32
	used  int

	// due is a min-heap of deadlines. Entries are deleted lazily: a stale entry stays until it
	// reaches the top or until too many entries are stale.
	due         heapOf[leaseExpiryHeapEntry]
	stale       int    // number of stale entries in due
	deadlineSeq uint32 // sequence number of the latest deadline
}

// leaseExpiryHeapEntry is an entry of leaseTable.due. It holds the deadline of lease number n, and
// a sequence number. The sequence number breaks ties between equal deadlines, and is used to detect
// that the entry is stale.
type leaseExpiryHeapEntry struct {
	deadline int64
	n        uint32
	seq      uint32
}

func (e leaseExpiryHeapEntry) before(o *leaseExpiryHeapEntry) bool {
	return e.deadline < o.deadline || e.deadline == o.deadline && int32(e.seq-o.seq) < 0
}

func (l *leaseTable) at(n uint32) *lease { return &l.slots[n-1] }

// allocate reserves an unused lease and returns its number, or 0 if MaxLeases are in use.
func (l *leaseTable) allocate() uint32 {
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

// put returns lease n to the free list and invalidates its token. The lease must already be
// unlinked from its member.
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

// lookup returns the lease number for a token, or 0 if the token is invalid or the lease is not in
// the given state.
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

// setDeadline sets the deadline of lease n. The new deadline is almost always the latest, so the
// heap insertion is cheap.
func (l *leaseTable) setDeadline(n uint32, deadline int64) {
	l.deadlineSeq++
	s := l.at(n)
	s.deadline, s.deadlineSeq = deadline, l.deadlineSeq
	l.due.push(leaseExpiryHeapEntry{deadline, n, l.deadlineSeq})
}

// clearDeadline removes the deadline of lease n, if it has one.
func (l *leaseTable) clearDeadline(n uint32) {
	s := l.at(n)
	if s.deadline == 0 {
		return
	}
	s.deadline, s.deadlineSeq = 0, 0
	l.stale++
	if l.stale > 64 && l.stale > len(l.due)/2 {
		l.due = slices.DeleteFunc(l.due, func(d leaseExpiryHeapEntry) bool { return !l.isCurrent(&d) })
		l.due.heapify()
		l.stale = 0
	}
}

// isCurrent reports whether a heap entry is still the deadline of its lease.
func (l *leaseTable) isCurrent(d *leaseExpiryHeapEntry) bool {
	s := l.at(d.n)
	return s.deadline != 0 && s.deadlineSeq == d.seq
}

// first returns the number of the lease with the earliest deadline, or 0 if no lease has a
// deadline.
func (l *leaseTable) first() uint32 {
	for len(l.due) > 0 {
		if d := &l.due[0]; l.isCurrent(d) {
			return d.n
		}
		l.due.pop()
		l.stale--
	}
	return 0
}

// link adds lease n to the list of member m.
func (l *leaseTable) link(n uint32, m *GroupMember) {
	s := l.at(n)
	s.member = m
	s.up = 0
	s.down = m.first
	if m.first != 0 {
		l.at(m.first).up = n
	}
	m.first = n
	m.leased++
}

// unlink removes lease n from the list of its member.
func (l *leaseTable) unlink(n uint32) {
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
