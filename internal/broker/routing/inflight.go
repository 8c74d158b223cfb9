package routing

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// unackedForward is a message that was forwarded to another node and is not acknowledged yet.
type unackedForward struct {
	outgoingMessage // its m field is nil once the peer has acknowledged the message
	// The clean field is set if the message is for the peer's non-durable sessions. It is cleared
	// once the peer has confirmed receipt.
	clean bool
	// needsResult is set if the peer will send a result for this particular message (frameDone).
	// The peer does so if it must store the message or find a member of a shared subscription group
	// for it.
	needsResult bool
	shards      uint64 // bit mask of the destination session shards
	// Shared subscription groups for which the peer must pick a member.
	sharedGroups []broker.SharedGroupKey
	memberSearch *unassignedShareMessage // the member search that sent this message; usually nil
}

// forwardResult is the result of a message on the node that it was forwarded to. The zero value
// means success.
type forwardResult struct {
	// The left field is a bit mask of the shards that did not store the message, or may not have
	// stored it.
	left uint64
	// The unknown field is set if some other destination, apart from the shards in the left field,
	// may have missed the message.
	unknown bool
	missed  []int // see broker.PeerDeliveryResult
	// The refused field is set if the peer's storage rejected the message. The unknown field is
	// then set too. An immediate retry on that peer would fail again.
	refused     bool
	notRetained bool // the peer's retained message store was full
}

// Flags of an encoded forwardResult.
const (
	resultUnknown = 1 << iota
	resultRefused
	resultNotRetained
)

// append appends the encoded result to b. For success it appends nothing. Any other result is
// encoded as follows:
//
//	bit mask of the shards in r.left (uvarint) | flags (u8)
//	for each group without a member: index (uvarint)
func (r *forwardResult) append(b []byte) []byte {
	flags := byte(0)
	if r.unknown {
		flags |= resultUnknown
	}
	if r.refused {
		flags |= resultRefused
	}
	if r.notRetained {
		flags |= resultNotRetained
	}
	if r.left == 0 && flags == 0 && len(r.missed) == 0 {
		return b
	}
	b = append(binary.AppendUvarint(b, r.left), flags)
	for _, m := range r.missed {
		b = binary.AppendUvarint(b, uint64(m))
	}
	return b
}

func appendBool(b []byte, yes bool) []byte {
	if yes {
		return append(b, 1)
	}
	return append(b, 0)
}

// readResult decodes the rest of the frame as a forwardResult.
func (r *frameReader) readResult() (a forwardResult) {
	if len(r.Rest) == 0 {
		return a
	}
	a.left = r.Uvarint()
	flags := r.Byte()
	a.unknown = flags&resultUnknown != 0
	a.refused = flags&resultRefused != 0
	a.notRetained = flags&resultNotRetained != 0
	for len(r.Rest) > 0 {
		a.missed = append(a.missed, int(r.Uvarint()))
	}
	return a
}

// inflightForwards holds the unacknowledged messages of a link in the order they were sent. Both
// ends number a link's messages from 1. The slice is compacted and reused, because a busy link
// always has messages in flight.
type inflightForwards struct {
	all       []unackedForward
	from      int    // index of the first live entry in all
	number    uint64 // message number of all[from]
	confirmed uint64 // highest message number that the peer has confirmed receiving
	// The leaving field has one counter per shard. For a shard that the peer no longer serves, it
	// counts the messages that still await a result from the peer.
	leaving [sessionstore.Shards]int32
}

// list returns the current entries. The slice is valid until the entries are next modified.
func (f *inflightForwards) list() []unackedForward { return f.all[f.from:] }

func (f *inflightForwards) add(s unackedForward) {
	if len(f.all) == cap(f.all) && f.from > len(f.all)/2 {
		n := copy(f.all, f.all[f.from:])
		clear(f.all[n:])
		f.all, f.from = f.all[:n], 0
	}
	f.all = append(f.all, s)
}

// at returns the message with the given number, or nil if it is not in flight.
func (f *inflightForwards) at(number uint64) *unackedForward {
	if number < f.number || number-f.number >= uint64(len(f.all)-f.from) {
		return nil
	}
	if s := &f.all[f.from+int(number-f.number)]; s.m != nil {
		return s
	}
	return nil
}

// trim removes the acknowledged entries that precede the first unacknowledged one.
func (f *inflightForwards) trim() {
	const limit = 4096 // largest capacity to keep when the list is empty
	for f.from < len(f.all) && f.all[f.from].m == nil {
		f.from++
		f.number++
	}
	if f.from < len(f.all) {
		return
	}
	f.all, f.from = f.all[:0], 0
	if cap(f.all) > limit {
		f.all = nil
	}
}

// reset discards all entries and restarts the numbering for a new link.
func (f *inflightForwards) reset() { *f = inflightForwards{number: 1} }
