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
	LostToFilter // a pending message matched no group's filter
	LossCauses   // the number of causes
)

// Losses holds the number of discarded messages for each cause.
type Losses [LossCauses]uint64

// TakeLosses returns and resets the counts of discarded pending messages. Every replica counts the
// same losses, including while it replays its log, so the caller reports them only on the leader.
// Two kinds of loss are not counted on every replica. LostToFilter is counted only on the replica
// that dispatched the message, and expired messages that the sweep removes are counted only on the
// replica that ran the sweep. Losses are not part of a snapshot.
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

// recordExcluded records that consumer group g is about to skip the pending message msg, because g
// does not accept it. If no other group accepts the message, countExcluded counts it as lost once
// the settle command is committed.
func (m *Machine) recordExcluded(g *consumerGroup, offset uint64, msg *Message) {
	if g.stream || m.settings.Retention != RetainWork {
		return
	}
	for _, other := range m.groups {
		if other != g && !other.stream && other.accepts(msg) {
			return
		}
	}
	if g.excluded == nil {
		g.excluded = &settledOffsets{floor: g.floor}
	}
	g.excluded.set(offsetRange{offset, offset + 1}, &m.pool)
}

// countExcluded counts the messages in the range s that are lost because no consumer group accepted
// them. A message counts if g has skipped it and no other group still needs it. countExcluded must
// be called before g settles the range. Each message is then counted only once, by the last group
// that settles it.
func (m *Machine) countExcluded(g *consumerGroup, s offsetRange) {
	x := g.excluded
	if x == nil {
		return
	}
	x.raise(g.floor, &m.pool)
	if x.n == 0 && x.floor == g.floor {
		g.excluded = nil
		return
	}
	for at := x.next(max(s.lo, g.floor), s.hi, true); at < s.hi; at = x.next(at+1, s.hi, true) {
		if !g.contains(at) && !m.heldByOther(g, at) {
			m.losses[LostToFilter]++
		}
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
