package partition

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// A claim settles its message, so a claimant can give the message back only by appending it again;
// see Batch.AddReturned. The first group records where such a message stood at first, and the
// Dispatcher delivers it ahead of the messages that were stored after that.

// returnedMessage describes a message that a claimant has given back.
type returnedMessage struct {
	firstOffset uint64 // its offset before the first return
	key         KeyHash
}

// returnedMessages holds returned messages by their current offsets. It may be nil.
type returnedMessages map[uint64]returnedMessage

// firstOffsetOf returns the offset at which the message at offset was first stored.
func (r returnedMessages) firstOffsetOf(offset uint64) uint64 {
	if message, ok := r[offset]; ok {
		return message.firstOffset
	}
	return offset
}

func (g *consumerGroup) addReturned(offset uint64, message returnedMessage) {
	if g.returned == nil {
		g.returned = returnedMessages{}
	}
	g.returned[offset], g.returnedEnd = message, max(g.returnedEnd, offset+1)
}

// recordReturn records the message that is being stored at offset. id is its returnID, and encoded
// begins with the message.
func (m *Machine) recordReturn(id DedupID, offset uint64, encoded []byte) {
	// The ID that marks the previous offset as claimed holds the first offset as its value.
	firstOffset, isKnown := m.dedup.find(claimID(^binary.LittleEndian.Uint64(id[:]), 0))
	var message Message
	if _, ok := message.decode(encoded, m.now); ok && isKnown && firstOffset < offset && len(m.groups) > 0 {
		m.groups[0].addReturned(offset, returnedMessage{firstOffset, message.Key})
	}
}

// append encodes a count and the messages, in ascending order of their offsets.
func (r returnedMessages) append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(r)))
	for _, offset := range slices.Sorted(maps.Keys(r)) {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, offset), r[offset].firstOffset)
		dst = binary.AppendUvarint(dst, uint64(r[offset].key))
	}
	return dst
}

// decodeReturned decodes the output of returnedMessages.append. end is the partition's end offset.
func (g *consumerGroup) decodeReturned(d *wire.Decoder, end uint64) {
	for n := d.Count(3); n > 0 && !d.Bad; n-- {
		offset, firstOffset, key := d.Uvarint(), d.Uvarint(), d.Uvarint()
		d.Check(g.returnedEnd <= offset && offset < end && firstOffset < offset)
		g.addReturned(offset, returnedMessage{firstOffset, KeyHash(key)})
	}
}

// admitReturned makes the messages available that were returned since its last call. peekNext skips
// them when it reaches their offsets.
func (s *groupDispatchState) admitReturned() {
	if s.admittedEnd >= s.returnedEnd {
		return
	}
	var offsets []uint64
	for offset := range s.returned {
		if offset >= s.admittedEnd {
			offsets = append(offsets, offset)
		}
	}
	slices.Sort(offsets)
	s.admittedEnd = s.returnedEnd
	for _, offset := range offsets {
		message := s.returned[offset]
		it := pendingDelivery{offset: offset, lead: uint32(min(offset-message.firstOffset, math.MaxUint32))}
		if s.keys == nil || message.key == 0 {
			s.ready.push(it)
			continue
		}
		n := s.keys.lookup(message.key)
		if n == 0 {
			n = s.keys.add(message.key, keyInFlight)
		}
		s.keys.parkInOrder(n, it)
		s.keys.advance(n)
	}
}
