package partition

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Leases are not replicated, but failed deliveries are. Otherwise each new leader would give a
// message a new set of attempts, without a backoff. Successful deliveries cost nothing extra.

// failure is the last failed delivery of a message to a group.
type failure struct {
	count   uint32 // its delivery count
	retryAt int64  // end of the backoff, in Unix milliseconds; 0 if there is none
}

// failures holds a group's failures by offset. It may be nil.
type failures map[uint64]failure

func (f *failures) put(offset uint64, x failure) {
	if *f == nil {
		*f = failures{}
	}
	(*f)[offset] = x
}

// forget deletes the failures in the range s.
func (f *failures) forget(s offsetRange) { deleteRange(f, s) }

// deleteRange deletes the entries for the range s from a map whose keys are offsets.
func deleteRange[M ~map[uint64]V, V any](byOffset *M, s offsetRange) {
	if uint64(len(*byOffset)) < s.hi-s.lo {
		maps.DeleteFunc(*byOffset, func(offset uint64, _ V) bool { return s.lo <= offset && offset < s.hi })
	} else {
		for offset := s.lo; offset < s.hi; offset++ {
			delete(*byOffset, offset)
		}
	}
	if len(*byOffset) == 0 {
		*byOffset = nil // an empty map keeps its memory
	}
}

// append encodes a count and the failures at the given ascending offsets.
func (f failures) append(dst []byte, offsets []uint64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(offsets)))
	next := uint64(0)
	for _, offset := range offsets {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, offset-next), uint64(f[offset].count))
		dst, next = binary.AppendUvarint(dst, uint64(f[offset].retryAt)), offset+1
	}
	return dst
}

// eachFailure decodes the output of failures.append.
func eachFailure(d *wire.Decoder, visit func(offset uint64, f failure)) {
	next := uint64(0)
	for n := d.Count(3); n > 0 && !d.Bad; n-- {
		offset := next + d.Limited(maxSetting)
		f := failure{count: uint32(d.Limited(math.MaxUint32)), retryAt: d.Number()}
		d.Check(offset < maxSetting)
		visit(offset, f)
		next = offset + 1
	}
}

// eachGroupFailure decodes the failures with which a command of kindFailAndSettle begins.
func eachGroupFailure(d *wire.Decoder, visit func(group, offset uint64, f failure)) {
	for n := d.Count(2); n > 0 && !d.Bad; n-- {
		group := d.Uvarint()
		eachFailure(d, func(offset uint64, f failure) { visit(group, offset, f) })
	}
}

// HasFailures reports whether a result of Dispatcher.Proposal records a failed delivery.
func HasFailures(command []byte) bool { return len(command) > 1 && command[1] == kindFailAndSettle }

// skipFailures returns d after the failures of a command, where the fields of a settle command
// follow.
func skipFailures(d wire.Decoder) wire.Decoder {
	eachGroupFailure(&d, func(uint64, uint64, failure) {})
	return d
}

func (m *Machine) failAndSettle(d wire.Decoder) CommandResult {
	r := m.settle(skipFailures(d))
	if r.Err != nil {
		return r
	}
	eachGroupFailure(&d, func(group, offset uint64, f failure) {
		if g := m.byID(group); g != nil && !g.stream && offset < m.end && !g.contains(offset) && f.count > g.failures[offset].count {
			g.failures.put(offset, f)
		}
	})
	return r
}

// recordFailure records that a delivery has failed, so that the next call to Proposal includes it.
func (s *groupDispatchState) recordFailure(it pendingDelivery, retryAt int64) {
	if !s.stream {
		s.unproposedFailures.put(it.offset, failure{it.count, retryAt})
	}
}

// countFailingGroups returns the number of groups with failures that wait to be proposed.
func (d *Dispatcher) countFailingGroups() (n int) {
	for _, c := range d.groups {
		n += min(1, len(c.unproposedFailures))
	}
	return n
}

// appendProposalHead is like appendSettleHead, and includes up to maxSpans failures.
func (d *Dispatcher) appendProposalHead(dst []byte, now int64, sections int) []byte {
	groups := d.countFailingGroups()
	if groups == 0 {
		return appendSettleHead(dst, now, sections)
	}
	dst = binary.AppendUvarint(append(dst, commandVersion, kindFailAndSettle), uint64(groups))
	for _, c := range d.groups {
		if len(c.unproposedFailures) == 0 {
			continue
		}
		offsets := slices.Sorted(maps.Keys(c.unproposedFailures))
		offsets = offsets[:min(len(offsets), max(1, maxSpans/groups))]
		dst = c.unproposedFailures.append(binary.AppendUvarint(dst, c.number), offsets)
		c.unproposedFailures.forget(offsetRange{0, offsets[len(offsets)-1] + 1})
	}
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(now)), uint64(sections))
}

// resumeFailure handles a message whose delivery failed under an earlier leader, instead of
// offering it to member m. It dead-letters the message if f was the last allowed attempt. Otherwise
// the message waits for the rest of its backoff.
func (d *Dispatcher) resumeFailure(c *groupDispatchState, m *GroupMember, it pendingDelivery, key uint32, f failure) {
	n := d.leases.allocate()
	d.beginLease(c, m, n, it, key)
	if d.exhausted(f.count) {
		d.makeDeadLetter(c, n, MaxDeliveries)
	} else {
		d.postpone(c, n, f.retryAt)
	}
}
