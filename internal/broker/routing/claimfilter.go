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
// such a client connects, the owner needs to claim the client identifier (see clienttakeover.go)
// only if a non-durable session on another node may be using the same identifier.
//
// The owner can check this locally. Before a node accepts a client with a non-durable session, it
// sends a claim to every peer. Each node records the claims that it receives in one Bloom filter
// per peer, and so can tell whether an identifier may be in use on that peer. A false positive only
// causes an unnecessary claim.
//
// A node sends its complete filter on each new link. It also rebuilds the filter from time to time,
// to remove the clients that have left.

const (
	// claimFilterBits is the number of bits in a claimFilter. The filter takes 128 KiB. Its false
	// positive rate grows by about 1% for every 10,000 identifiers.
	claimFilterBits = 1 << 20
	// claimRebuildInterval is the minimum time between rebuilds of the claim filter. A claimed
	// identifier stays in the filter for at least this long, which is enough for the client to
	// finish connecting. Once the client has connected, its identifier is in use, so later rebuilds
	// keep it.
	claimRebuildInterval = time.Minute
	// claimRebuildFrom is the minimum number of bits that must have been newly set in the filter
	// before it is rebuilt.
	claimRebuildFrom = 1000
	// newOwnerClaimTime is how long a node ignores the claim filters after it takes over a shard.
	// During that time it sends a claim for every CONNECT to that shard and waits for the
	// responses. The wait preserves message order: the previous owner's response arrives after the
	// messages and wills that it published for the client, so the client's new messages cannot
	// overtake them.
	newOwnerClaimTime = 3 * claimTime
)

// claimFilter is a Bloom filter of client identifiers with one hash function. It is safe for
// concurrent use.
type claimFilter [claimFilterBits / 64]atomic.Uint64

func hashClientID(clientID string) uint64 { return hashOf([]byte(clientID)) % claimFilterBits }

// setBit sets a bit and reports whether it was clear.
func (f *claimFilter) setBit(bit uint64) bool { return f[bit/64].Or(1<<(bit%64))>>(bit%64)&1 == 0 }

// hasBit reports whether a bit is set. A nil filter is empty.
func (f *claimFilter) hasBit(bit uint64) bool { return f != nil && f[bit/64].Load()>>(bit%64)&1 != 0 }

// encodeBits returns one uvarint per set bit: the distance from the previous set bit, or from bit 0
// for the first set bit.
func (f *claimFilter) encodeBits() (b []byte) {
	previous := 0
	for i := range f {
		for word := f[i].Load(); word != 0; word &= word - 1 {
			bit := 64*i + bits.TrailingZeros64(word)
			b, previous = binary.AppendUvarint(b, uint64(bit-previous)), bit
		}
	}
	return b
}

// readClaimFilter decodes the rest of the frame; see encodeBits. It returns nil if the frame is
// malformed.
func (r *frameReader) readClaimFilter() *claimFilter {
	f := new(claimFilter)
	for bit := uint64(0); len(r.Rest) > 0; f.setBit(bit) {
		bit += r.Uvarint()
		if r.Bad || bit >= claimFilterBits {
			r.Fail()
			return nil
		}
	}
	return f
}

// localClaims holds the identifiers that this node has claimed and may still use.
type localClaims struct {
	// mu guards the fields below. It is held while the filter is sent, so that the filter includes
	// every claim that was sent earlier on the stream. mu is acquired before peerStream.mu.
	mu      sync.Mutex
	all     claimFilter // may be read without mu
	recent  claimFilter // claims since the last rebuild began
	added   int         // number of bits in the all filter that a rebuild may remove
	rebuilt time.Time
}

// recordClaim adds a client identifier to the filter. It must be called before the claim is sent,
// and even if there is no peer to send the claim to.
func (c *localClaims) recordClaim(clientID string) {
	bit := hashClientID(clientID)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent.setBit(bit)
	if c.all.setBit(bit) {
		c.added++
	}
}

// sendFilter sends the filter to each given peer.
func (c *localClaims) sendFilter(peers ...*peerNode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	body := c.all.encodeBits()
	for _, o := range peers {
		o.out.sendFrame(frameClaimFilter, body)
	}
}

// rebuildIfDue rebuilds the filter so that it contains only the recent claims and the client
// identifiers that are in use. It calls eachInUse to enumerate those identifiers. It returns false
// if no rebuild is due.
func (c *localClaims) rebuildIfDue(now time.Time, eachInUse func(visit func(clientID string))) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.added < claimRebuildFrom || now.Sub(c.rebuilt) < claimRebuildInterval {
		return false
	}
	kept, recentBits := new(claimFilter), 0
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

// needsClaim reports whether a client with a durable session, whose shard this node owns, may have
// a connection or a will on another node.
func (n *PeerNodes) needsClaim(clientID string) bool {
	opened := time.Duration(n.shards[sessionstore.ShardOf(clientID)].openedAt.Load())
	if time.Since(n.connects.began)-opened < newOwnerClaimTime {
		return true
	}
	bit := hashClientID(clientID)
	for _, o := range *n.all.Load() {
		if f := o.claimed.Load(); f.hasBit(bit) || f == nil && o.responds() {
			return true
		}
	}
	// No peer has claimed the identifier, but peers may still hold a will for it. That will can
	// belong to a non-durable session on this node (the first check), or to one on a node that has
	// failed (the second check).
	return n.claimed.all.hasBit(bit) || n.wills.hasWill(clientID)
}
