package routing

import (
	"encoding/binary"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster"
)

// Nodes of version 5 answer for messages in the order in which they came, and hear of answers so.
// They look for members of groups themselves, and what is on its way when a link ends is lost to
// clients whose sessions are not durable.

// oldProtocolAcks tells a node of version 5 how many of its messages were taken, without a gap: a
// later one may be on disk before an earlier one.
type oldProtocolAcks struct {
	link *cluster.Stream

	mu    sync.Mutex
	whole uint64 // guarded by mu, as are the others: all up to here were taken
	told  uint64
	after map[uint64]struct{} // those behind it that were
	// that were not, or may not have been, and were not told: number uvarint | shards uvarint, none
	// for others
	lost []byte
}

func (t *oldProtocolAcks) end(number uint64, a *forwardResult) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.left != 0 {
		t.lost = binary.AppendUvarint(binary.AppendUvarint(t.lost, number), a.left)
	}
	if a.unknown {
		t.lost = append(binary.AppendUvarint(t.lost, number), 0)
	}
	if number != t.whole+1 {
		if t.after == nil {
			t.after = map[uint64]struct{}{}
		}
		t.after[number] = struct{}{}
		return
	}
	for next := true; next; _, next = t.after[t.whole+1] {
		t.whole++
		delete(t.after, t.whole)
	}
}

func (t *oldProtocolAcks) report() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.told != t.whole {
		t.told = t.whole
		t.link.Add(frameTaken, binary.AppendUvarint(nil, t.told), t.lost)
		t.link.Flush()
		t.lost = nil
	}
}

// taken hears from a node of version 5 how many messages it has taken, and which of these, or of
// those that follow, it has not, or may not have.
func (n *PeerNodes) taken(o *peerNode, r *frameReader) {
	count := r.Uvarint()
	for len(r.Rest) > 0 {
		number, shards := r.Uvarint(), r.Uvarint()
		if o.lacks == nil {
			o.lacks = map[uint64]forwardResult{}
		}
		a := o.lacks[number]
		a.left, a.unknown = a.left|shards, a.unknown || shards == 0
		o.lacks[number] = a
	}
	for o.taken < count && !r.Bad {
		o.taken++
		n.done(o, o.taken, o.lacks[o.taken])
		delete(o.lacks, o.taken)
	}
}
