package partition

// LossCause is the reason why a partition discarded pending messages.
type LossCause uint8

// LossCause values.
const (
	LostToOverflow LossCause = iota // dropped to stay within MaxDepth or MaxBytes
	// LostToMaxAge means that the message exceeded MaxAge before the dispatcher reached it.
	LostToMaxAge
	LostToExpiry        // the dispatcher found the message expired or too old
	LostToPurge         // dropped by a purge command
	LostToGroupDeletion // a group was deleted with a backlog
	// A seek or a new group's start position skipped the message.
	LostToSeek
	// Delivery failed permanently and there is no dead-letter queue.
	LostUndeliverable
	LostToFilter // every group excluded the message
	LostToShare  // a batch has taken its place; see Batch.Displace
	LossCauses   // the number of causes
)

// Losses holds the number of discarded messages for each cause.
type Losses [LossCauses]uint64

// TakeLosses returns and resets the counts of discarded pending messages. Every replica counts the
// same losses, including while it replays its log, so the caller reports them only on the leader.
// Expired messages that the sweep removes are counted only on the replica that ran the sweep.
// Losses are not part of a snapshot.
func (m *Machine) TakeLosses() Losses {
	l := m.losses
	m.losses = Losses{}
	return l
}

// countSettleLoss counts n messages that a group has settled without processing them.
func (m *Machine) countSettleLoss(c settleCause, n uint64) {
	switch {
	case c == causeExpired:
		m.losses[LostToExpiry] += n
	case c == causeDeadLetter && !m.settings.DeadLetters:
		m.losses[LostUndeliverable] += n
	}
}

// accountFor updates Machine.accounted before group g settles the range s.
func (m *Machine) accountFor(g *consumerGroup, c settleCause, s offsetRange) {
	if g.stream || !m.tracksPending() {
		return
	}
	if c != causeExcluded {
		m.account(s)
		return
	}
	for at := g.next(s.lo, s.hi, false); at < s.hi; at = g.next(at+1, s.hi, false) {
		m.countExcluded(g, at)
	}
}

// countExcluded counts the message at offset as lost if no group other than g, which may be nil,
// still needs it, no group has settled it for another cause, and the queue does not keep it.
func (m *Machine) countExcluded(g *consumerGroup, offset uint64) {
	if m.tracksPending() && !m.keepsUnmatched() && !m.heldByOther(g, offset) {
		m.losses[LostToFilter] += m.accounted.set(offsetRange{offset, offset + 1}, &m.pool)
	}
}

// heldByOther reports whether the message at an offset is pending for a group other than g.
func (m *Machine) heldByOther(g *consumerGroup, offset uint64) bool {
	for _, other := range m.groups {
		if other != g && m.holds(other) && !other.contains(offset) {
			return true
		}
	}
	return false
}
