package partition

import "math"

// advance raises the start offset to the given offset, and drops the earlier messages from the
// index. If the message at that offset has been removed, the start offset moves on to the next
// message that has not been removed. advance never lowers the start offset.
func (m *Machine) advance(to uint64) {
	m.removed.raise(to, &m.pool)
	to = m.removed.floor
	if to <= m.start {
		return
	}
	m.retire(to)
	m.forgetSettled(to)
	m.accounted.raise(to, &m.pool)
	m.start = to
	if to == m.end {
		m.bytes = 0
		m.index.clear()
		return
	}
	page := m.head.page
	for m.head.run.end() <= to {
		m.bytes -= m.head.run.bytes
		m.index.next(&m.head)
	}
	if r := &m.head.run; m.tracksPending() && r.first < to {
		gone := r.bytesBefore(to)
		m.bytes, r.bytes = m.bytes-gone, r.bytes-gone
		r.trim(to)
	}
	if m.head.page != page {
		m.index.dropTo(m.head.page)
	}
}

// discard drops all messages below the given offset, for every group. It counts the dropped
// messages that were still pending as lost.
func (m *Machine) discard(before uint64, why LossCause) {
	if before <= m.start {
		return
	}
	lost := m.countPending(m.start, before)
	m.losses[why] += lost
	if m.tracksPending() {
		m.dropped += lost
	} else {
		m.dropped += before - m.start - m.removed.count(m.start, before)
	}
	for _, g := range m.groups {
		g.forget(offsetRange{min(g.floor, before), before})
		g.raise(before, &m.pool)
	}
	m.advance(before)
	m.collect() // the messages that follow may already be settled
}

// collect drops the oldest messages that every consumer group has settled, except unmatched ones.
// It does nothing unless retention is RetainWork.
func (m *Machine) collect() {
	if m.settings.Retention != RetainWork {
		return
	}
	floor, any := uint64(math.MaxUint64), false
	for _, g := range m.groups {
		if !g.stream {
			floor, any = min(floor, g.floor), true
		}
	}
	if !any || floor <= m.start {
		return
	}
	if m.keepsUnmatched() && m.accounted.floor < floor {
		defer m.removeSpent(min(floor, m.retainFrom()))
		floor = m.accounted.floor
	}
	for _, g := range m.groups {
		if g.stream {
			g.raise(floor, &m.pool)
		}
	}
	m.advance(floor)
}

// expire drops the messages older than MaxAge and the deduplication IDs older than DedupWindow.
func (m *Machine) expire() {
	m.dedup.expire(m.now - m.settings.DedupWindow)
	if m.settings.MaxAge == 0 {
		return
	}
	oldest := m.now - m.settings.MaxAge
	for m.start < m.end && m.head.run.time < oldest {
		m.discard(m.head.run.end(), LostToMaxAge)
	}
}

// retentionDue returns the time at which the oldest message exceeds MaxAge. ok is false if the
// partition is empty or MaxAge is not set.
func (m *Machine) retentionDue() (due int64, ok bool) {
	if m.settings.MaxAge == 0 || m.start == m.end {
		return 0, false
	}
	return m.head.run.time + m.settings.MaxAge + 1, true
}

// trimAfterAppend runs after a batch is stored. It drops messages that no group needs and enforces
// the size limits.
func (m *Machine) trimAfterAppend(info *decodedBatchHeader) {
	if m.filters > 0 || info.group != nil {
		m.collect()
	}
	m.enforceLimits()
}

// enforceLimits drops messages until the partition is within MaxDepth and MaxBytes: first unmatched
// ones, and under RetainLog or DropOldest the oldest. MaxBytes never drops the newest of those.
func (m *Machine) enforceLimits() {
	m.fitUnmatched()
	s := &m.settings
	if s.Retention != RetainLog && s.Overflow != DropOldest {
		return
	}
	if s.MaxDepth > 0 {
		if limit := uint64(s.MaxDepth); m.depth() > limit {
			m.discard(m.startForDepth(limit), LostToOverflow)
		}
	}
	stored := s.MaxBytes
	if s.MaxBytes > 0 && m.tracksPending() {
		m.dropPendingBytes(uint64(s.MaxBytes), max(m.end, 1)-1, LostToOverflow)
		stored = s.MaxStoredBytes
	}
	for stored > 0 && m.bytes > uint64(stored) && m.head.run.end() < m.index.last.end() {
		m.discard(m.head.run.end(), LostToOverflow)
	}
}

// startForDepth returns the lowest start offset at which the partition's depth does not exceed the
// given limit.
func (m *Machine) startForDepth(limit uint64) uint64 {
	start, any := m.start, false
	if m.settings.Retention == RetainWork {
		for _, g := range m.groups {
			if !g.stream {
				any = true
				if n := g.unsettled(m.end); n > limit {
					start = max(start, g.nth(n-limit, m.end))
				}
			}
		}
	}
	if !any {
		return m.removed.nth(m.Messages()-limit, m.end)
	}
	return start
}
