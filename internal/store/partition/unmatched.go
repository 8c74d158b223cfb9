package partition

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// A message is unmatched if every consumer group has settled it, but only by excluding it. With
// Settings.KeepsUnmatched, a work queue keeps such a message for a later group or filter. It is not
// pending, so it never causes a rejection, and it gives way first at every limit.

// unmatchedState tracks the offsets that are in pendingState.settled but not in Machine.accounted.
// It is derived from them, so it is not part of a snapshot.
type unmatchedState struct {
	count, bytes uint64
	// Two cursors shorten searches. No unmatched message is below from, and removeSpent has no work
	// below spentEnd.
	from, spentEnd uint64
}

func (m *Machine) keepsUnmatched() bool { return m.settings.KeepsUnmatched != 0 && m.tracksPending() }

// Unmatched returns the number and the encoded size of the messages that no group matches.
func (m *Machine) Unmatched() (messages, bytes uint64) {
	return m.pending.unmatched.count, m.pending.unmatched.bytes
}

// nextUnmatched returns the first range of unmatched offsets in [lo, hi), or an empty range. The
// range has at most blockBits offsets.
func (m *Machine) nextUnmatched(lo, hi uint64) offsetRange {
	u, settled := &m.pending.unmatched, &m.pending.settled
	if u.count == 0 {
		return offsetRange{hi, hi}
	}
	lo = min(max(lo, u.from, m.start), hi)
	for from := hi; from != lo && lo < hi; {
		from = lo
		lo = settled.next(m.accounted.next(lo, hi, false), hi, true)
	}
	return offsetRange{lo, settled.next(lo, m.accounted.next(lo, min(hi, lo+blockBits), true), false)}
}

// eachUnaccounted calls f for each range in s that is not in Machine.accounted.
func (m *Machine) eachUnaccounted(s offsetRange, f func(offsetRange)) {
	for at := m.accounted.next(s.lo, s.hi, false); at < s.hi; {
		to := m.accounted.next(at, s.hi, true)
		f(offsetRange{at, to})
		at = m.accounted.next(to, s.hi, false)
	}
}

// noteUnmatched counts the unmatched messages in a range that has just ceased to be pending.
func (m *Machine) noteUnmatched(s offsetRange) {
	if !m.keepsUnmatched() {
		return
	}
	u := &m.pending.unmatched
	m.eachUnaccounted(s, func(s offsetRange) {
		if u.count == 0 || s.lo < u.from {
			u.from = s.lo
		}
		u.count, u.bytes = u.count+s.hi-s.lo, u.bytes+m.sizeOf(s.lo, s.hi)
	})
}

// uncountUnmatched reverses noteUnmatched for a range that is about to be accounted for.
func (m *Machine) uncountUnmatched(within offsetRange) {
	u := &m.pending.unmatched
	for s := m.nextUnmatched(within.lo, within.hi); s.lo < s.hi; s = m.nextUnmatched(s.hi, within.hi) {
		u.count, u.bytes = u.count-(s.hi-s.lo), u.bytes-m.sizeOf(s.lo, s.hi)
	}
}

// account adds a range to Machine.accounted.
func (m *Machine) account(s offsetRange) {
	m.uncountUnmatched(s)
	m.accounted.set(s, &m.pool)
	m.pending.unmatched.spentEnd = min(m.pending.unmatched.spentEnd, s.lo)
}

// accountSkipped accounts for the messages below the offset to that g skips on request.
func (m *Machine) accountSkipped(g *consumerGroup, to uint64) {
	for at := g.floor; at < to && m.keepsUnmatched(); at = g.next(at, to, false) {
		s := offsetRange{at, g.next(at, to, true)}
		m.account(s)
		at = s.hi
	}
}

// accountSettled accounts for all messages that are not pending. A queue that begins to keep
// unmatched messages cannot tell why its earlier messages were settled.
func (m *Machine) accountSettled() {
	for s := m.nextSettled(m.start, m.end); s.lo < s.hi; s = m.nextSettled(s.hi, m.end) {
		m.account(s)
	}
}

// removeSpent removes the messages below the given offset that would have left the partition if no
// unmatched message preceded them. A later group must not receive them.
func (m *Machine) removeSpent(before uint64) {
	u := &m.pending.unmatched
	for at := m.accounted.next(max(u.spentEnd, m.start), before, true); at < before; {
		s := offsetRange{at, m.accounted.next(at, before, false)}
		m.removed.set(s, &m.pool)
		for _, g := range m.groups {
			g.set(s, &m.pool) // only stream cursors may not have settled the range yet
		}
		at = m.accounted.next(s.hi, before, true)
	}
	u.spentEnd = max(u.spentEnd, before)
}

// isOnlyHolder reports whether the message at offset becomes unmatched if g excludes it.
func (m *Machine) isOnlyHolder(g *consumerGroup, offset uint64) bool {
	return m.keepsUnmatched() && !m.accounted.contains(offset) && !m.heldByOther(g, offset)
}

// reopenExcluded makes the messages that g has excluded unsettled again, unless another group has
// processed them. Its filter is about to change. The group gets a new ID, so that exclusions under
// the old filter are ignored if they arrive late.
func (m *Machine) reopenExcluded(g *consumerGroup) {
	if g.reopened == nil {
		g.reopened = &settledOffsets{floor: m.start}
	}
	settled := settledOffsets{floor: m.start}
	for at := g.next(m.start, m.end, true); at < m.end; {
		to := g.next(at, m.end, false)
		m.eachUnaccounted(offsetRange{at, to}, func(s offsetRange) {
			settled.set(offsetRange{at, s.lo}, &m.pool)
			g.reopened.set(s, &m.pool)
			g.done[causeSettled] -= min(g.done[causeSettled], s.hi-s.lo)
			at = s.hi
		})
		settled.set(offsetRange{at, to}, &m.pool)
		at = g.next(to, m.end, true)
	}
	g.settledOffsets = settled
	m.unregisterGroup(g)
	m.registerGroup(g)
	m.groupChanged(g)
}

// dropUnmatched drops the oldest unmatched messages, until it has dropped at least the given number
// and size, or none is left. It returns their number.
func (m *Machine) dropUnmatched(messages, bytes int64, why LossCause) (n uint64) {
	for u := &m.pending.unmatched; u.count > 0 && (messages > 0 || bytes > 0); {
		s := m.nextUnmatched(m.start, m.end)
		size := max(1, int64(m.sizeOf(s.lo, s.lo+1)))
		s.hi = s.lo + min(s.hi-s.lo, uint64(max(1, messages, bytes/size)))
		messages, bytes = messages-int64(s.hi-s.lo), bytes-int64(m.sizeOf(s.lo, s.hi))
		n += m.removeRange(s)
		u.from = s.hi
	}
	if n > 0 {
		m.losses[why] += n
		m.advance(m.start)
		m.collect()
	}
	return n
}

// fitUnmatched drops the unmatched messages for which MaxDepth and MaxBytes leave no room.
func (m *Machine) fitUnmatched() {
	u, messages := &m.pending.unmatched, int64(0)
	if u.count == 0 {
		return
	}
	if limit := m.settings.MaxDepth; limit > 0 {
		messages = int64(m.depth()+u.count) - limit
	}
	m.dropUnmatched(messages, int64(u.bytes)-max(0, m.freeBytes()), LostToFilter)
}

// AppendDropUnmatched appends a command that drops the oldest unmatched messages, of at least the
// given size in bytes. isPurge says that an operator has asked for that. CommandResult.Value is the
// number of messages. The command needs feature.Keep.
func AppendDropUnmatched(dst []byte, bytes uint64, isPurge bool) []byte {
	dst = binary.AppendUvarint(append(dst, commandVersion, kindDropUnmatched), bytes)
	if isPurge {
		return append(dst, 1)
	}
	return append(dst, 0)
}

func (m *Machine) applyDropUnmatched(d *wire.Decoder) CommandResult {
	bytes, cause := d.Number(), [...]LossCause{LostToFilter, LostToPurge}[d.Limited(1)]
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	return CommandResult{Value: m.dropUnmatched(0, bytes, cause)}
}
