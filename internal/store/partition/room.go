package partition

import "math"

// Room is the free capacity of a partition, in messages and in encoded bytes. A field is negative
// if the partition exceeds that limit.
type Room struct{ Messages, Bytes int64 }

// Unlimited is the capacity of a partition that never rejects a message as full.
var Unlimited = Room{math.MaxInt64, math.MaxInt64}

// Capacity returns the free capacity of an empty partition with these settings.
func (s *Settings) Capacity() Room {
	room := Unlimited
	if s.Retention == RetainLog || s.Overflow == DropOldest {
		return room
	}
	if s.MaxDepth > 0 {
		room.Messages = s.MaxDepth
	}
	if s.MaxBytes > 0 {
		room.Bytes = s.MaxBytes
	}
	return room
}

// Room returns how much more the partition can store before it rejects messages as full.
func (m *Machine) Room() Room {
	room := m.settings.Capacity()
	if room != Unlimited {
		room.Messages -= int64(m.depth())
		room.Bytes = m.freeBytes()
	}
	return room
}

// maxMessageHeader is the maximum encoding overhead of a message in bytes: flags, three lengths,
// the key, two timestamps and the deduplication ID.
const maxMessageHeader = 1 + 3*4 + 8 + 2*9 + 16

// StoredSize returns an upper bound for the number of bytes that the message counts against
// MaxBytes.
func (m *Message) StoredSize() int64 { return int64(m.Size()) + maxMessageHeader }

// ExemptFromLimits marks the batch as already admitted by the publisher's node, so that its
// messages are never rejected as Full. Call it after Begin.
func (b *Batch) ExemptFromLimits() { b.b[2] |= batchExempt }

// UseSpareRoom makes the batch yield to other messages. Its messages are stored, in order, only
// while the backlog stays within half of MaxDepth and MaxBytes. The rest are rejected as Full under
// every overflow policy, so the batch never displaces a pending message. Call it after Begin.
func (b *Batch) UseSpareRoom() { b.b[2] |= batchSpare }

// spareRoom is the room that is left for a batch with the flag batchSpare.
type spareRoom struct {
	Room
	empty bool // there is no backlog, so one message of any size fits
}

// findSpareRoom returns the room for a batch with the given flags.
func (m *Machine) findSpareRoom(flags byte) spareRoom {
	room := spareRoom{Room: Unlimited}
	if flags&batchSpare == 0 {
		return room
	}
	s, depth, free := &m.settings, m.depth(), m.freeBytes()
	if s.Retention == RetainLog { // the log is always full, but its settled messages may be dropped
		first := m.end
		for _, g := range m.groups {
			first = min(first, max(g.floor, m.start))
		}
		depth, free = m.end-first, s.MaxBytes
		if s.MaxBytes > 0 && first < m.end {
			for c, more := m.index.find(first), true; more && free > 0; more = m.index.next(&c) {
				free -= int64(c.run.bytes)
			}
		}
	}
	room.empty = depth == 0
	if s.MaxDepth > 0 {
		room.Messages = s.MaxDepth/2 - int64(depth)
	}
	if s.MaxBytes > 0 {
		room.Bytes = free - s.MaxBytes/2
	}
	return room
}

// take uses up the room for a message of the given size, and reports whether the message fits.
// After one message does not fit, no later message does.
func (r *spareRoom) take(bytes int) bool {
	r.Messages, r.Bytes = r.Messages-1, r.Bytes-int64(bytes)
	fits := r.empty || r.Messages >= 0 && r.Bytes >= 0
	r.empty = false
	return fits
}
