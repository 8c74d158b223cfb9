package partition

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// DedupOrigin identifies a message that may be sent more than once, such as a QoS 2 message from a
// session shard's outbox. The sender retries such a message if it does not know whether the message
// was stored. The partition stores the message only once, regardless of Settings.DedupWindow. The
// zero value means that the message has no origin.
type DedupOrigin struct {
	// Lane identifies the sender, for example one event loop of a session shard. Seq is the
	// sender's sequence number for the message, starting at 1. Lane and Seq together identify a
	// message uniquely.
	Lane uint32
	Seq  uint64
	// Floor is the lowest sequence number that the sender may still retry. It is at most Seq.
	Floor uint64
}

// key derives a partition key from the origin. It is used for a message that has no key of its own,
// so that all retries of the message go to the same partition.
func (o *DedupOrigin) key() KeyHash {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(o.Lane)), o.Seq)
	return KeyOf(b)
}

// PartitionKey returns the key that selects the message's partition. If the message has no key, it
// derives one from the deduplication ID or the origin, so that duplicates reach the same partition.
// It returns 0 if any partition may be used.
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

// appendOrigins encodes the list of origins that follows the messages in a batch with the flag
// batchOrigins.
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

// decodeOrigins decodes the output of appendOrigins. messages is the number of messages in the
// batch.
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

// dedupOriginTable detects retried messages. It maps each sender (DedupOrigin.Lane) to the sender's
// messages that are already stored. An entry is kept for as long as the sender may retry the
// message.
type dedupOriginTable map[uint32][]storedDedupOrigin

// storedDedupOrigin is the sender's sequence number for a stored message, and the message's offset.
// The entries of each sender are sorted by seq.
type storedDedupOrigin struct{ seq, offset uint64 }

// find returns the offset of the stored message with the origin g, if there is one.
func (o dedupOriginTable) find(g *DedupOrigin) (offset uint64, ok bool) {
	lane := o[g.Lane]
	i, ok := searchLane(lane, g.Seq)
	if ok {
		offset = lane[i].offset
	}
	return offset, ok
}

func searchLane(lane []storedDedupOrigin, seq uint64) (int, bool) {
	if n := len(lane); n > 0 && lane[n-1].seq < seq { // fast path: messages usually arrive in order
		return n, false
	}
	return slices.BinarySearchFunc(lane, seq, func(a storedDedupOrigin, seq uint64) int { return cmp.Compare(a.seq, seq) })
}

// add records a message that is not in the table yet. It also removes the sender's entries with a
// sequence number below g.Floor, because they will not be retried.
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
	i, _ := searchLane(lane, g.Seq)
	o[g.Lane] = slices.Insert(lane, i, storedDedupOrigin{g.Seq, offset})
}

// FenceOrigins marks the batch so that the partition detects late retries. A retry can be late if
// the node that runs a sender stalls and another node takes over. The stalled node's retry may then
// arrive after the partition has discarded its record of the message.
//
// For marked batches, the partition therefore stores the highest DedupOrigin.Floor of each sender.
// It treats a message with a sequence number below that floor as a duplicate.
//
// The sender must never reuse a sequence number, and its DedupOrigin.Lane values must be below
// 2^30.
func (b *Batch) FenceOrigins() { b.b[2] |= batchFenced }

// floorLane is a flag bit in the keys of a dedupOriginTable. The key Lane|floorLane has a single
// entry, which holds the highest DedupOrigin.Floor recorded for that sender.
const floorLane = 1 << 30

// floor returns the highest DedupOrigin.Floor recorded for the sender g.Lane, or 0 if there is
// none.
func (o dedupOriginTable) floor(g *DedupOrigin) uint64 {
	if entry := o[g.Lane|floorLane]; len(entry) > 0 {
		return entry[0].seq
	}
	return 0
}

// raiseFloor records g.Floor for the sender g.Lane if it is higher than the recorded value. offset
// is the offset of the message with the origin g.
func (o dedupOriginTable) raiseFloor(g *DedupOrigin, offset uint64) {
	if key := g.Lane | floorLane; g.Floor > o.floor(g) {
		o[key] = append(o[key][:0], storedDedupOrigin{g.Floor, offset})
	}
}

// append encodes the table for a snapshot.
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

// decode decodes the output of append. end is the partition's end offset.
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
