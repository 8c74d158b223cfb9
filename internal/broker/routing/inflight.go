package routing

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// unackedForward is a message of QoS 1 or 2 that was forwarded to another node and is not
// acknowledged yet.
type unackedForward struct {
	outgoingMessage // its message is nil when the node has answered
	// clients whose sessions are not durable are to have it, and may not yet
	clean bool
	// the node answers for it alone, as it has to store it, or to find a member
	stored bool
	shards uint64                  // of the durable sessions that are to have it, a bit each
	shares []broker.SharedGroupKey // the groups whose member there is to have it
	seeks  *unassignedShareMessage // it was sent for want of a member elsewhere; nil for most
}

// forwardResult is what has become of a message on the node that it went to. The zero value: all is
// well.
type forwardResult struct {
	left    uint64                    // shards that have not got it, or may not
	unknown bool                      // nobody knows whether all others have it
	missed  []broker.EmptySharedGroup // groups that have no member there
}

// append appends nothing if all is well, else shards uvarint | unknown u8 | for each group its
// place uvarint, and whether there may be a member in a moment u8.
func (a *forwardResult) append(b []byte) []byte {
	if a.left == 0 && !a.unknown && len(a.missed) == 0 {
		return b
	}
	b = appendBool(binary.AppendUvarint(b, a.left), a.unknown)
	for _, m := range a.missed {
		b = appendBool(binary.AppendUvarint(b, uint64(m.Group)), m.Later)
	}
	return b
}

func appendBool(b []byte, yes bool) []byte {
	if yes {
		return append(b, 1)
	}
	return append(b, 0)
}

// answer reads the rest of a frame.
func (r *frameReader) answer() (a forwardResult) {
	if len(r.Rest) == 0 {
		return a
	}
	a.left, a.unknown = r.Uvarint(), r.Byte() != 0
	for len(r.Rest) > 0 {
		a.missed = append(a.missed, broker.EmptySharedGroup{Group: int(r.Uvarint()), Later: r.Byte() != 0})
	}
	return a
}

// inflightForwards are the unacknowledged messages of a link, in the order of sending. The messages
// of a link are numbered from 1 on both sides. Room is used again, since some are always on their
// way.
type inflightForwards struct {
	all    []unackedForward
	from   int    // of the first in all that counts
	number uint64 // of that one
	heard  uint64 // up to this one they have come to the node
	// messages for shards that the node did serve, which it has still to answer for
	leaving [sessionstore.Shards]int32
}

// list gives what is there, until the next change.
func (f *inflightForwards) list() []unackedForward { return f.all[f.from:] }

func (f *inflightForwards) add(s unackedForward) {
	if len(f.all) == cap(f.all) && f.from > len(f.all)/2 {
		n := copy(f.all, f.all[f.from:])
		clear(f.all[n:])
		f.all, f.from = f.all[:n], 0
	}
	f.all = append(f.all, s)
}

// at gives a message by its number, nil when it is answered.
func (f *inflightForwards) at(number uint64) *unackedForward {
	if number < f.number || number-f.number >= uint64(len(f.all)-f.from) {
		return nil
	}
	if s := &f.all[f.from+int(number-f.number)]; s.m != nil {
		return s
	}
	return nil
}

// trim forgets what is answered, up to the first that is not.
func (f *inflightForwards) trim() {
	const most = 4096 // that room is kept for while there are none
	for f.from < len(f.all) && f.all[f.from].m == nil {
		f.from++
		f.number++
	}
	if f.from < len(f.all) {
		return
	}
	if f.all, f.from = f.all[:0], 0; cap(f.all) > most {
		f.all = nil
	}
}

// begin forgets all, as there is another link.
func (f *inflightForwards) begin() { *f = inflightForwards{number: 1} }
