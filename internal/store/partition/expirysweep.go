package partition

import (
	"cmp"
	"errors"
	"slices"
)

// The dispatcher notices that a message has expired when it is about to deliver it. Without a
// consumer, expired messages would therefore fill a work queue [MQTT-3.3.2-5]. In a queue with a
// size limit, the leader also sweeps the backlog, and removes them with a replicated command.
//
// The sweep reads the backlog once, and remembers only the earliest expiry time of each block of
// offsets. It reads a block again at that time. It skips a backlog that is known to have no
// expiring message.

const (
	sweepBlockSize = 64
	// sweepDelay is how long a new message is left to the consumers, in milliseconds. A queue that
	// keeps up is therefore never swept.
	sweepDelay = 1000
	// sweepPause is the minimum time between two reads of a block, in milliseconds.
	sweepPause = 250
)

// expiryBlock is a range of offsets that is read when a message in it may have expired.
type expiryBlock struct {
	due      int64 // earliest expiry time; 0 if no message expires
	from, to uint64
}

func (b expiryBlock) before(o *expiryBlock) bool { return b.due < o.due }

// expirySweep is the state of a Dispatcher's sweep.
type expirySweep struct {
	// The offsets below scanned have been read once, and those below target are read next. At
	// advanceAt, target moves up to nextTarget.
	scanned, target, nextTarget uint64
	advanceAt                   int64

	blocks  heapOf[expiryBlock]
	pruneAt int // length of blocks at which those of dropped messages are removed

	current  expiryBlock // the block being read, with the earliest expiry time found so far
	next     uint64      // offset within current
	location messageLocation

	expired []uint64 // offsets that Proposal has not returned yet
	retryAt int64    // when to continue after the sweep had to wait
}

// noteExpiry records whether the last stored batch, whose messages are in b, has one that expires.
func (m *Machine) noteExpiry(b []byte, count uint32) {
	for range count {
		flags, _, n, ok := frame(b)
		if !ok {
			return
		}
		if flags&messageExpires != 0 {
			m.expiringEnd = m.end
			return
		}
		b = b[n:]
	}
}

// findSweepEnd returns the offset below which the backlog may have messages that expire, or 0 if
// the queue needs no sweep. A snapshot does not say whether its messages expire, so they are swept
// only when space gets scarce.
func (m *Machine) findSweepEnd() uint64 {
	s := &m.settings
	switch {
	case s.Retention != RetainWork || s.MaxDepth == 0 && s.MaxBytes == 0:
		return 0
	case m.restoredEnd > max(m.start, m.expiringEnd) && m.HalfFull():
		return m.restoredEnd
	}
	return m.expiringEnd
}

// NeedsSweep reports whether the partition may have expiring messages that the Dispatcher has not
// scheduled yet. Its owner must then use NextDue even if there are no consumers.
func (d *Dispatcher) NeedsSweep() bool { return d.m.findSweepEnd() > max(d.sweep.scanned, d.m.start) }

// findSweepDue returns when sweepExpired has work to do. ok is false if it has none.
func (d *Dispatcher) findSweepDue() (due int64, ok bool) {
	s := &d.sweep
	switch {
	case s.next < s.current.to || max(s.scanned, d.m.start) < s.target:
		return s.retryAt, true
	case d.NeedsSweep() && (len(s.blocks) == 0 || s.advanceAt < s.blocks[0].due):
		return max(s.advanceAt, s.retryAt), true
	case len(s.blocks) > 0:
		return max(s.blocks[0].due, s.retryAt), true
	}
	return 0, false
}

// sweepExpired collects expired messages for Proposal, within the budget.
func (d *Dispatcher) sweepExpired(now int64, budget *int) error {
	s := &d.sweep
	if now >= s.advanceAt && d.NeedsSweep() {
		s.target, s.nextTarget, s.advanceAt = s.nextTarget, d.m.findSweepEnd(), now+sweepDelay
	}
	var leased map[uint64]bool
	for *budget > 0 && (s.next < s.current.to || s.beginBlock(d.m.start, now)) {
		if len(s.expired) >= maxSpans {
			s.retryAt = now + sweepPause
			return nil
		}
		if offset := s.next; offset >= d.m.start && d.m.countPending(offset, offset+1) > 0 {
			*budget--
			msg := &d.delivery.Message
			if _, err := d.read(&s.location, offset, msg); err != nil {
				if s.retryAt = now + sweepPause; errors.Is(err, ErrLater) {
					return nil
				}
				return err
			}
			if msg.Expires != 0 && msg.Expires <= now && leased == nil {
				leased = d.listLeasedOffsets()
			}
			switch {
			case msg.Expires == 0:
			case msg.Expires <= now && !leased[offset]:
				s.expired = append(s.expired, offset)
			default: // a message in flight is left to its consumer
				s.current.due = min(cmp.Or(s.current.due, msg.Expires), msg.Expires)
			}
		}
		if s.next++; s.next == s.current.to {
			*budget--
			s.finishBlock(d.m.start, now)
		}
	}
	return nil
}

// beginBlock selects the next block to read, and reports whether there is one. start is the offset
// of the oldest stored message.
func (s *expirySweep) beginBlock(start uint64, now int64) bool {
	switch s.scanned = max(s.scanned, start); {
	case len(s.blocks) > 0 && s.blocks[0].due <= now:
		s.current = s.blocks.pop()
	case s.scanned < s.target:
		s.current = expiryBlock{from: s.scanned, to: min(s.scanned+sweepBlockSize, s.target)}
		s.scanned = s.current.to
	default:
		return false
	}
	s.current.due, s.next = 0, s.current.from
	return true
}

// finishBlock schedules the next read of the current block, if it needs one.
func (s *expirySweep) finishBlock(start uint64, now int64) {
	if s.current.due == 0 {
		return
	}
	s.current.due = max(s.current.due, now+sweepPause)
	if s.blocks.push(s.current); len(s.blocks) < s.pruneAt {
		return
	}
	s.blocks = slices.DeleteFunc(s.blocks, func(b expiryBlock) bool { return b.to <= start })
	// A sorted slice is a valid heap.
	slices.SortFunc(s.blocks, func(a, b expiryBlock) int { return cmp.Compare(a.due, b.due) })
	s.pruneAt = 2 * len(s.blocks)
}

// listLeasedOffsets returns the offsets that are in flight or being dead-lettered in any group.
func (d *Dispatcher) listLeasedOffsets() map[uint64]bool {
	leased := map[uint64]bool{}
	for _, c := range d.groups {
		for _, m := range append(c.members[:len(c.members):len(c.members)], &c.deadLetterHolder) {
			for n := m.first; n != 0; n = d.leases.at(n).down {
				leased[d.leases.at(n).offset] = true
			}
		}
	}
	return leased
}

// appendExpiredRemoval appends a command that removes the messages that the sweep has collected,
// and counts them as lost. A settle command would also mark their groups as active, and so keep an
// abandoned group from expiring.
func (d *Dispatcher) appendExpiredRemoval(dst []byte) []byte {
	s := &d.sweep
	slices.Sort(s.expired)
	s.expired = slices.Compact(s.expired)
	for _, offset := range s.expired {
		if offset >= d.m.start {
			d.m.losses[LostToExpiry] += d.m.countPending(offset, offset+1)
		}
	}
	dst = AppendRemove(dst, s.expired)
	s.expired = nil
	return dst
}
