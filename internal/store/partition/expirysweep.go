package partition

import (
	"cmp"
	"errors"
	"slices"
)

// The dispatcher notices that a message has expired only when it is about to deliver the message.
// Without a consumer, expired messages would therefore fill a work queue [MQTT-3.3.2-5]. The leader
// therefore also scans the backlog for expired messages and removes them with a replicated command.
// This scan is called the sweep.
//
// The sweep reads the backlog once, in blocks of sweepBlockSize offsets, and stores only the
// earliest expiry time of each block. When that time arrives, it reads the block again. The sweep
// is skipped if the backlog is known to contain no message with an expiry time.

const (
	sweepBlockSize = 64
	// sweepDelay is how long the sweep waits before it reads a new message, in milliseconds. If
	// consumers keep up with publishers, messages are settled within this time, so the sweep never
	// reads them.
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
	// These fields track the sweep's first read of the backlog. The field scanned is the offset up
	// to which the backlog has been read. The offsets in [scanned, target) are read next. Newer
	// messages, up to nextTarget, must first wait for sweepDelay: the field target is raised to
	// nextTarget only at the time in advanceAt.
	scanned, target, nextTarget uint64
	advanceAt                   int64

	blocks  heapOf[expiryBlock]
	pruneAt int // len(blocks) at which blocks of dropped messages are pruned

	current  expiryBlock // the block being read, with the earliest expiry time found so far
	next     uint64      // next offset to read in the current block
	location messageLocation

	expired []uint64 // offsets that Proposal has not returned yet
	retryAt int64    // time at which a paused sweep resumes, in Unix milliseconds
}

// noteExpiry updates expiringEnd if any of the messages that were just stored has an expiry time. b
// holds the encoded messages, and count is their number.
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

// findSweepEnd returns the offset at which the sweep can stop, or 0 if the queue needs no sweep.
func (m *Machine) findSweepEnd() uint64 {
	if m.settings.Retention != RetainWork {
		return 0
	}
	return m.expiringEnd
}

// NeedsSweep reports whether the backlog may contain messages that have an expiry time and that the
// sweep has not read yet. If so, the caller must call Pump at the time returned by NextDue, even if
// there are no consumers.
func (d *Dispatcher) NeedsSweep() bool { return d.m.findSweepEnd() > max(d.sweep.scanned, d.m.start) }

// findSweepDue returns the time, in Unix milliseconds, at which sweepExpired should next run. ok is
// false if the sweep has no work left.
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

// sweepExpired collects the offsets of expired messages so that Proposal can remove them. It
// decrements *budget for each message and block that it reads, and stops when the budget is used
// up.
func (d *Dispatcher) sweepExpired(now int64, budget *int) error {
	s := &d.sweep
	if now >= s.advanceAt && d.NeedsSweep() {
		s.target, s.nextTarget, s.advanceAt = s.nextTarget, d.m.findSweepEnd(), now+sweepDelay
	}
	var leased map[uint64]bool
	for *budget > 0 && (s.next < s.current.to || s.beginBlock(d.m, now)) {
		if len(s.expired) >= maxSpans {
			s.retryAt = now + sweepPause
			return nil
		}
		if offset := s.next; offset >= d.m.start && d.m.countPending(offset, offset+1) > 0 {
			*budget--
			msg := &d.delivery.Message
			if _, err := d.read(&s.location, offset, msg); err != nil {
				s.retryAt = now + sweepPause
				if errors.Is(err, ErrLater) {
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
		s.next++
		if s.next == s.current.to {
			*budget--
			s.finishBlock(d.m.start, now)
		}
	}
	return nil
}

// beginBlock selects the next block to read, and reports whether there is one.
func (s *expirySweep) beginBlock(m *Machine, now int64) bool {
	s.scanned = m.Next(s.scanned)
	switch {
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
	s.blocks.push(s.current)
	if len(s.blocks) < s.pruneAt {
		return
	}
	s.blocks = slices.DeleteFunc(s.blocks, func(b expiryBlock) bool { return b.to <= start })
	// Deleting blocks broke the heap order. Restore it by sorting, because a sorted slice is a
	// valid heap.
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

// appendExpiredRemoval appends a command that removes the expired messages that the sweep has
// collected, and counts them as lost. It does not use a settle command, because that would mark the
// consumer groups as active, and an abandoned group would then not expire.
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
