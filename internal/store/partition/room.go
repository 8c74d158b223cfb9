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
// messages are never rejected as Full. Call it after Begin. Versions that predate this flag cannot
// apply such a batch.
func (b *Batch) ExemptFromLimits() { b.b[2] |= batchExempt }
