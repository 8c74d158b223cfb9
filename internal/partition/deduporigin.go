package partition

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/wire"
)

// DedupOrigin identifies a message that its sender stores before it publishes it, and publishes
// again when it does not know the outcome. It is stored once, whatever the window for other repeats
// is. The zero value is none.
type DedupOrigin struct {
	// Lane is the sender's, and Seq, from 1, the place of the message in it: no two messages have
	// both in common.
	Lane uint32
	Seq  uint64
	// Floor is at most Seq. The sender publishes nothing of the lane below it again.
	Floor uint64
}

// key is a partition key for a message that has none, so that a repeat comes to the same partition.
func (o *DedupOrigin) key() KeyHash {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(o.Lane)), o.Seq)
	return KeyOf(b)
}

// PartitionKey gives the key that decides about the partition of a message: its own, or else, where
// a repeat of it must come to the same one, that of what makes it a repeat. 0: any partition will
// do.
func (m *Message) PartitionKey() KeyHash {
	switch {
	case m.Key != 0:
		return m.Key
	case m.Dedup != (DedupID{}):
		return KeyOf(m.Dedup[:])
	case m.Origin.Seq != 0:
		return m.Origin.key()
	}
	return 0
}

// batchDedupOrigin is a DedupOrigin with the position of its message in a batch.
type batchDedupOrigin struct {
	at uint32
	DedupOrigin
}

// appendOrigins writes what follows the messages of a batch with the flag batchOrigins.
func appendOrigins(dst []byte, list []batchDedupOrigin) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	at := uint32(0)
	for i := range list {
		o := &list[i]
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(o.at-at)), uint64(o.Lane))
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, o.Seq), o.Seq-o.Floor)
		at = o.at
	}
	return dst
}

// decodeOrigins reads what appendOrigins wrote, of a batch of so many messages.
func decodeOrigins(b []byte, messages uint32) ([]batchDedupOrigin, bool) {
	d := wire.Decoder{Rest: b}
	list := make([]batchDedupOrigin, 0, d.Count(4))
	at := uint64(0)
	for i := range cap(list) {
		ahead, lane, seq, above := d.Uvarint(), d.Uvarint(), d.Uvarint(), d.Uvarint()
		if d.Bad || i > 0 && ahead == 0 || ahead >= uint64(messages)-at || lane > maxLane || seq == 0 || seq > maxSetting || above > seq {
			return nil, false
		}
		at += ahead
		list = append(list, batchDedupOrigin{uint32(at), DedupOrigin{uint32(lane), seq, seq - above}})
	}
	return list, d.Done() && len(list) > 0
}

const maxLane = 1<<32 - 1

// dedupOriginTable remembers which messages with a DedupOrigin were stored, for as long as they
// may come again.
type dedupOriginTable map[uint32][]storedDedupOrigin

// storedDedupOrigin is a stored message of one lane of an outbox; they are kept in the order of
// seq.
type storedDedupOrigin struct{ seq, offset uint64 }

// find gives the offset of a message that was stored.
func (o dedupOriginTable) find(g *DedupOrigin) (offset uint64, ok bool) {
	lane := o[g.Lane]
	i, ok := placeIn(lane, g.Seq)
	if ok {
		offset = lane[i].offset
	}
	return offset, ok
}

func placeIn(lane []storedDedupOrigin, seq uint64) (int, bool) {
	if n := len(lane); n > 0 && lane[n-1].seq < seq { // as a rule
		return n, false
	}
	return slices.BinarySearchFunc(lane, seq, func(a storedDedupOrigin, seq uint64) int { return cmp.Compare(a.seq, seq) })
}

// add remembers a message that find does not know, and forgets those of its lane that do not come
// again.
func (o dedupOriginTable) add(g *DedupOrigin, offset uint64) {
	lane := o[g.Lane]
	gone := 0
	for gone < len(lane) && lane[gone].seq < g.Floor {
		gone++
	}
	switch {
	case gone == len(lane) && cap(lane) > 1024:
		lane = nil
	case gone > 0:
		lane = lane[:copy(lane, lane[gone:])]
	}
	i, _ := placeIn(lane, g.Seq)
	o[g.Lane] = slices.Insert(lane, i, storedDedupOrigin{g.Seq, offset})
}

// append writes the part of a snapshot.
func (o dedupOriginTable) append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(o)))
	for _, number := range slices.Sorted(maps.Keys(o)) {
		lane := o[number]
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(number)), uint64(len(lane)))
		last := uint64(0)
		for _, a := range lane {
			dst = binary.AppendUvarint(binary.AppendUvarint(dst, a.seq-last), a.offset)
			last = a.seq
		}
	}
	return dst
}

// decode reads what append wrote; end is the offset of the next message.
func (o dedupOriginTable) decode(d *wire.Decoder, end uint64) {
	before := -1
	for n := d.Count(4); n > 0 && !d.Bad; n-- {
		number := d.Uvarint()
		messages := d.Count(2)
		if number > maxLane || int(number) <= before || messages == 0 {
			d.Fail()
			return
		}
		before = int(number)
		lane := make([]storedDedupOrigin, 0, messages)
		last := uint64(0)
		for range messages {
			ahead, offset := d.Uvarint(), d.Uvarint()
			if ahead == 0 || ahead > maxSetting-last || offset >= end {
				d.Fail()
				return
			}
			last += ahead
			lane = append(lane, storedDedupOrigin{last, offset})
		}
		o[uint32(number)] = lane
	}
}
