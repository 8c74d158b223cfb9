package routing

import (
	"encoding/binary"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// Every connection to a durable session is served by the node that owns the session's shard. When
// such a client connects, the owner needs to send a takeover request (see clienttakeover.go)
// only if a non-durable session on another node may be using the same identifier.
//
// The owner can check this locally. Before a node accepts a client with a non-durable session, it
// sends a takeover request to every peer. Each node records the takeover requests that it receives
// in one Bloom filter per peer, and so can tell whether an identifier may be in use on that peer. A
// false positive only causes an unnecessary takeover request.
//
// A node sends its complete filter on each new link. It also rebuilds the filter from time to time,
// to remove the clients that have left.

const (
	// takeoverFilterBits is the number of bits in a takeoverFilter. The filter takes 128 KiB. Its
	// false positive rate grows by about 1% for every 10,000 identifiers.
	takeoverFilterBits = 1 << 20
	// filterRebuildInterval is the minimum time between rebuilds of the takeover filter. A
	// requested identifier stays in the filter for at least this long, which is enough for the
	// client to finish connecting. Once the client has connected, its identifier is in use, so
	// later rebuilds keep it.
	filterRebuildInterval = time.Minute
	// filterRebuildFrom is the minimum number of bits that must have been newly set in the filter
	// before it is rebuilt.
	filterRebuildFrom = 1000
	// newOwnerRequestTime is how long a node ignores the takeover filters after it takes over a
	// shard. During that time it sends a takeover request for every CONNECT to that shard and waits
	// for the responses. The wait preserves message order: the previous owner's response arrives
	// after the messages and wills that it published for the client, so the client's new messages
	// cannot overtake them.
	newOwnerRequestTime = 3 * takeoverTimeout
)

// takeoverFilter is a Bloom filter of client identifiers with one hash function. It is safe for
// concurrent use.
type takeoverFilter [takeoverFilterBits / 64]atomic.Uint64

func hashClientID(clientID string) uint64 { return hashOf([]byte(clientID)) % takeoverFilterBits }

// setBit sets a bit and reports whether it was clear.
func (f *takeoverFilter) setBit(bit uint64) bool { return f[bit/64].Or(1<<(bit%64))>>(bit%64)&1 == 0 }

// hasBit reports whether a bit is set. A nil filter is empty.
func (f *takeoverFilter) hasBit(bit uint64) bool {
	return f != nil && f[bit/64].Load()>>(bit%64)&1 != 0
}

// encodeBits returns one uvarint per set bit: the distance from the previous set bit, or from bit 0
// for the first set bit.
func (f *takeoverFilter) encodeBits() (b []byte) {
	previous := 0
	for i := range f {
		for word := f[i].Load(); word != 0; word &= word - 1 {
			bit := 64*i + bits.TrailingZeros64(word)
			b, previous = binary.AppendUvarint(b, uint64(bit-previous)), bit
		}
	}
	return b
}

// readTakeoverFilter decodes the rest of the frame; see encodeBits. It returns nil if the frame is
// malformed.
func (r *frameReader) readTakeoverFilter() *takeoverFilter {
	f := new(takeoverFilter)
	for bit := uint64(0); len(r.Rest) > 0; f.setBit(bit) {
		bit += r.Uvarint()
		if r.Bad || bit >= takeoverFilterBits {
			r.Fail()
			return nil
		}
	}
	return f
}

// localTakeovers holds the identifiers that this node has taken over and may still use.
type localTakeovers struct {
	// mu guards the fields below. It is held while the filter is sent, so that the filter includes
	// every takeover request that was sent earlier on the stream. mu is acquired before
	// peerStream.mu.
	mu      sync.Mutex
	all     takeoverFilter // may be read without mu
	recent  takeoverFilter // takeover requests since the last rebuild began
	added   int            // number of bits in the all filter that a rebuild may remove
	rebuilt time.Time
}

// record adds a client identifier to the filter. It must be called before the takeover request is
// sent, and even if there is no peer to send the takeover request to.
func (c *localTakeovers) record(clientID string) {
	bit := hashClientID(clientID)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent.setBit(bit)
	if c.all.setBit(bit) {
		c.added++
	}
}

// sendFilter sends the filter to each given peer.
func (c *localTakeovers) sendFilter(peers ...*peerNode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	body := c.all.encodeBits()
	for _, o := range peers {
		o.out.sendFrame(frameTakeoverFilter, body)
	}
}

// rebuildIfDue rebuilds the filter so that it contains only the recent takeover requests and the
// client identifiers that are in use. It calls eachInUse to enumerate those identifiers. It returns
// false if no rebuild is due.
func (c *localTakeovers) rebuildIfDue(now time.Time, eachInUse func(visit func(clientID string))) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.added < filterRebuildFrom || now.Sub(c.rebuilt) < filterRebuildInterval {
		return false
	}
	kept, recentBits := new(takeoverFilter), 0
	for i := range kept {
		kept[i].Store(c.recent[i].Swap(0))
		recentBits += bits.OnesCount64(kept[i].Load())
	}
	c.rebuilt, c.added = now, recentBits // only the next rebuild can remove these
	c.mu.Unlock()
	eachInUse(func(clientID string) { kept.setBit(hashClientID(clientID)) })
	c.mu.Lock()
	if !c.rebuilt.Equal(now) {
		return false // a later rebuild has begun
	}
	for i := range kept {
		c.all[i].Store(kept[i].Load() | c.recent[i].Load())
	}
	return true
}

// needsTakeoverRequest reports whether a client with a durable session, whose shard this node owns,
// may have a connection or a will on another node.
func (n *PeerNodes) needsTakeoverRequest(clientID string) bool {
	opened := time.Duration(n.shards[sessionstore.ShardOf(clientID)].openedAt.Load())
	if time.Since(n.connects.began)-opened < newOwnerRequestTime {
		return true
	}
	bit := hashClientID(clientID)
	for _, o := range *n.all.Load() {
		if f := o.takenOver.Load(); f.hasBit(bit) || f == nil && o.responds() {
			return true
		}
	}
	// No peer has taken over the identifier, but peers may still hold a will for it. That will can
	// belong to a non-durable session on this node (the first check), or to one on a node that has
	// failed (the second check).
	return n.takenOver.all.hasBit(bit) || n.wills.hasWill(clientID)
}
