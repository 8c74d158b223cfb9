package partition

import (
	"math"
	"slices"
)

// A message is pending until every consumer group has settled it. Settled messages behind a pending
// one stay in the log until a relocation forgets them. The code in this file excludes them from
// MaxBytes.

// pendingState tracks the messages that are stored but no longer pending. It is derived from the
// groups and the index, so it is not part of a snapshot.
type pendingState struct {
	settled      settledOffsets // offsets that are not pending; its floor is at least Machine.start
	settledBytes uint64         // size of the settled messages that are still stored
	location     messageLocation
	unmatched    unmatchedState
}

// tracksPending reports whether only pending messages count against MaxBytes. That is the case
// under RetainWork.
func (m *Machine) tracksPending() bool { return m.settings.Retention == RetainWork }

// PendingBytes returns the size in bytes that counts against MaxBytes. It equals Bytes under
// RetainLog.
func (m *Machine) PendingBytes() uint64 { return m.bytes - m.pending.settledBytes }

// Pending returns the number of pending and unmatched messages. Its cost is proportional to the
// number of stored messages.
func (m *Machine) Pending() uint64 { return m.countPending(m.start, m.end) }

// freeBytes returns how many more bytes fit under MaxBytes. The result is negative if the limit is
// exceeded. Settling a message never reduces the result; Machine.Succeeds relies on this.
func (m *Machine) freeBytes() int64 {
	limit := m.settings.MaxBytes
	if limit == 0 {
		return math.MaxInt64
	}
	free := limit - int64(m.PendingBytes())
	if stored := m.settings.MaxStoredBytes; stored > 0 {
		return min(free, stored-int64(m.bytes))
	}
	return free
}

// holds reports whether g keeps messages pending until it has settled them. A consumer group always
// does. A stream cursor does so only under RetainLog, where streams are the usual way to read
// messages.
func (m *Machine) holds(g *consumerGroup) bool { return !g.stream || m.settings.Retention == RetainLog }

// hasHolder reports whether any group keeps messages pending; see holds.
func (m *Machine) hasHolder() bool {
	return slices.ContainsFunc(m.groups, m.holds)
}

// nextSettled returns the first contiguous range of offsets in [lo, hi) that are not pending, or an
// empty range if there is none. To bound the work per call, the range is cut off after blockBits
// offsets if any group keeps messages pending.
func (m *Machine) nextSettled(lo, hi uint64) offsetRange {
	if !m.hasHolder() {
		lo = m.removed.next(lo, hi, true)
		return offsetRange{lo, m.removed.next(lo, hi, false)}
	}
	for from := hi; from != lo && lo < hi; {
		from = lo
		for _, g := range m.groups {
			if m.holds(g) {
				lo = g.next(lo, hi, true)
			}
		}
	}
	hi = min(hi, lo+blockBits)
	for _, g := range m.groups {
		if m.holds(g) {
			hi = g.next(lo, hi, false)
		}
	}
	return offsetRange{lo, hi}
}

// countPending returns the number of pending and unmatched messages in [lo, hi). Without a group,
// all messages are pending under RetainWork and none are under RetainLog.
func (m *Machine) countPending(lo, hi uint64) uint64 {
	if m.settings.Retention == RetainLog && !m.hasHolder() {
		return 0
	}
	n := hi - lo
	for lo < hi {
		s := m.nextSettled(lo, hi)
		n, lo = n-(s.hi-s.lo), s.hi
		if m.keepsUnmatched() {
			m.eachUnaccounted(s, func(s offsetRange) { n += s.hi - s.lo })
		}
	}
	return n
}

// markSettled updates the pending bytes after a group has settled offsets in [lo, hi).
func (m *Machine) markSettled(lo, hi uint64) {
	if !m.tracksPending() {
		return
	}
	p := &m.pending
	for lo = max(lo, m.start); lo < hi; {
		s := m.nextSettled(lo, hi)
		for at := p.settled.next(s.lo, s.hi, false); at < s.hi; {
			to := p.settled.next(at, s.hi, true)
			p.settledBytes += m.sizeOf(at, to)
			p.settled.set(offsetRange{at, to}, &m.pool)
			m.noteUnmatched(offsetRange{at, to})
			at = p.settled.next(to, s.hi, false)
		}
		lo = s.hi
	}
}

// forgetSettled updates m.pending when the messages at the start of the partition are about to be
// dropped. The parameter to is the new start offset. Call forgetSettled before advancing m.start.
func (m *Machine) forgetSettled(to uint64) {
	p := &m.pending
	m.uncountUnmatched(offsetRange{m.start, to})
	for at := m.start; at < to && p.settledBytes > 0; {
		lo := p.settled.next(at, to, true)
		at = p.settled.next(lo, to, false)
		p.settledBytes -= m.sizeOf(lo, at)
	}
	p.settled.raise(to, &m.pool)
}

// recountPending recomputes the pending state after the groups or the settings have changed.
func (m *Machine) recountPending() {
	m.pending.settled, m.pending.settledBytes, m.pending.unmatched = settledOffsets{floor: m.start}, 0, unmatchedState{}
	if m.tracksPending() && m.start < m.end {
		m.head.run.trim(m.start) // match Snapshot, so that restored replicas compute the same sizes
		m.markSettled(m.start, m.end)
	}
}

// sizeOf returns the size in bytes of the stored messages in [lo, hi).
func (m *Machine) sizeOf(lo, hi uint64) (bytes uint64) {
	for lo < hi {
		r := &m.head.run
		if lo >= r.end() {
			r = m.locate(&m.pending.location, lo)
		}
		to := min(hi, r.end())
		if lo = max(lo, r.first); lo >= to {
			break // the rest is a gap
		}
		bytes += r.bytesBefore(to) - r.bytesBefore(lo)
		lo = to
	}
	return bytes
}

// bytesBefore estimates the total size in bytes of the run's messages below offset. The index
// stores only the size of the whole run, so the estimate divides that size equally among the
// messages. Any remainder is given to the first messages, one byte each. A message's estimate does
// not change when earlier messages and their bytes are removed from the run.
func (r *offsetRun) bytesBefore(offset uint64) uint64 {
	n, count := offset-r.first, uint64(r.count)
	return r.bytes/count*n + min(n, r.bytes%count)
}

// trim removes the start of the run, so that the run begins at the given offset. The run must
// contain that offset. trim does not change the bytes field.
func (r *offsetRun) trim(first uint64) {
	gone := uint32(first - r.first)
	r.first = first
	r.count = r.count - gone
	r.pos = r.pos + gone
}

// These constants keep size estimates accurate; see storeBySize. The sizes of the messages in one
// offsetRun may differ by at most min(MaxBytes>>sizeSpreadShift, maxSizeSpread) bytes. One
// offsetRun per message would give exact sizes, but would cost 8 bytes of memory per message.
const (
	sizeSpreadShift = 20
	maxSizeSpread   = 256
)

// storeBySize adds the messages of the run r to the index. b holds the encoded messages, starting
// with the first message of r. If only pending messages count against MaxBytes, storeBySize splits
// r into runs of similarly sized messages. This keeps the estimates of bytesBefore accurate.
func (m *Machine) storeBySize(r offsetRun, b []byte) {
	if m.tracksPending() && m.settings.MaxBytes > 0 && r.count > 1 {
		spread := int(min(m.settings.MaxBytes>>sizeSpreadShift, maxSizeSpread))
		part, least, limit := r, math.MaxInt, 0
		part.count, part.bytes = 0, 0
		for part.count < r.count {
			_, _, n, ok := frame(b)
			if !ok {
				break // the dispatcher reports the malformed message
			}
			least, limit = min(least, n), max(limit, n)
			if limit-least > spread {
				m.store(&part)
				r.trim(part.end())
				r.bytes -= part.bytes
				part = r
				least = n
				limit = n
				part.count, part.bytes = 0, 0
			}
			part.count, part.bytes, b = part.count+1, part.bytes+uint64(n), b[n:]
		}
	}
	m.store(&r)
}

// dropPendingBytes drops the oldest messages below the offset keepFrom, until the pending messages
// take at most limit bytes.
func (m *Machine) dropPendingBytes(limit, keepFrom uint64, why LossCause) {
	for m.PendingBytes() > limit && m.start < keepFrom {
		r := &m.head.run
		needed := max(1, (m.PendingBytes()-limit)/max(1, r.bytesBefore(m.start+1)))
		m.discard(min(m.start+needed, r.end(), keepFrom), why)
	}
}
