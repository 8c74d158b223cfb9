package routing

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
)

// A tombstone records that a retained topic was cleared. The tombstone must be kept as long as any
// node may have an older value for the topic, however long that node is down.
//
// Tombstones are deleted in periodic rounds. For each round, all nodes compute the same cutoff
// version. They then exchange digests of their tombstones up to that version, one digest per hash
// bucket. If all nodes have the same digest for a bucket, no older value can still be in flight on
// any link, so all nodes delete the tombstones that the digest covers. Otherwise the nodes send
// each other their tombstones for that bucket.

const (
	// tombstoneSyncTime is the interval between rounds. A round covers only versions that were
	// assigned at least settleTime ago, which is long enough for a version to have reached all
	// nodes.
	tombstoneSyncTime = 30 * time.Second
	settleTime        = 10 * time.Second
)

// tombstoneDigests is a node's report for one round: the per-bucket digests of its tombstones up to
// a version. It is immutable.
type tombstoneDigests struct {
	upTo    uint64 // highest version covered
	digests [buckets]uint64
	// sourceLink is the link that delivered this report, if the report is from a peer. The report
	// is valid only for that link.
	sourceLink *mesh.Stream
}

// tombstoneSync is the state of the rounds in which nodes agree to delete tombstones.
type tombstoneSync struct {
	// others returns the numbers of the other nodes in the cluster. It is nil until SetPeerLister
	// is called, and constant afterwards.
	others func() []uint64

	mu   sync.Mutex
	mine *tombstoneDigests // guarded by mu; this node's report; nil before the first round
	over bool              // guarded by mu; all nodes have reported in this round
}

// SetPeerLister sets the function that lists the other nodes in the cluster, whether or not they
// are reachable. It must be called before any link opens.
func (n *PeerNodes) SetPeerLister(others func() []uint64) { n.tombstones.others = others }

// IsOnlyNode implements broker.PeerHealth.
func (n *PeerNodes) IsOnlyNode() bool {
	return n.tombstones.others != nil && len(n.tombstones.others()) == 0
}

// round returns the highest version that the current tombstone round covers. The result is the same
// on all nodes, because their sequencers track each other's clocks.
func (c *connectionSequencer) round() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.clock() + c.ahead - settleTime.Microseconds()
	return uint64(now/tombstoneSyncTime.Microseconds()*tombstoneSyncTime.Microseconds()) << nodeBits
}

// beginRound begins the round for the versions up to upTo, unless that or a later one has begun. It
// returns this node's report for the current round.
func (n *PeerNodes) beginRound(upTo uint64) *tombstoneDigests {
	a := &n.tombstones
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mine == nil || a.mine.upTo < upTo {
		a.mine, a.over = n.retained.clearedBy(upTo), false
		n.retained.forgetRanks(n.lastKnown(upTo, 0))
	}
	return a.mine
}

// ForgetUnsharedTombstones implements broker.RetainedVersions. The links to the peers normally
// start the rounds of tombstone deletion, but the only node of a cluster has no links.
func (n *PeerNodes) ForgetUnsharedTombstones() {
	if n.IsOnlyNode() {
		n.beginRound(n.connects.round())
		n.syncTombstones()
	}
}

// sendTombstones sends a peer the digests of this node's tombstones up to version upTo. It sends
// nothing unless upTo is higher than lastSent, the version that the previous report to this peer
// covered. The result is the value to pass as lastSent in the next call.
func (n *PeerNodes) sendTombstones(to *peerNode, lastSent, upTo uint64) uint64 {
	mine := n.beginRound(upTo)
	if mine.upTo <= lastSent {
		return lastSent
	}
	b := binary.AppendUvarint(nil, mine.upTo)
	for _, d := range mine.digests {
		b = binary.LittleEndian.AppendUint64(b, d)
	}
	to.out.sendFrame(frameCleared, b)
	n.syncTombstones()
	return mine.upTo
}

// receiveTombstones records a peer's tombstone digests.
func (n *PeerNodes) receiveTombstones(o *peerNode, r *frameReader) {
	theirs := &tombstoneDigests{upTo: r.Uvarint(), sourceLink: o.out.current()}
	b := r.Take(8 * buckets)
	if r.Bad {
		return
	}
	for i := range theirs.digests {
		theirs.digests[i] = binary.LittleEndian.Uint64(b[8*i:])
	}
	n.connects.observe(theirs.upTo)
	n.tombstones.mu.Lock()
	o.tombstones = theirs
	n.tombstones.mu.Unlock()
	n.syncTombstones()
}

// syncTombstones completes the current round if all nodes in the cluster have reported.
func (n *PeerNodes) syncTombstones() {
	a := &n.tombstones
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.others == nil || a.mine == nil || a.over {
		return
	}
	var all []*tombstoneDigests
	for _, number := range a.others() {
		o := n.findPeer(number)
		if o == nil || o.tombstones == nil || o.tombstones.upTo != a.mine.upTo || o.tombstones.sourceLink != o.out.current() {
			return
		}
		all = append(all, o.tombstones)
	}
	a.over = true
	go n.forgetTombstones(a.mine, all) // exits after one pass over the buckets
}

// forgetTombstones deletes the tombstones in each bucket on which all nodes agree. For the other
// buckets, it sends this node's tombstones to the peers whose digests differ.
func (n *PeerNodes) forgetTombstones(mine *tombstoneDigests, all []*tombstoneDigests) {
	for i := range n.retained {
		k, agreed := &n.retained[i], true
		topics, digest := k.clearedBy(mine.upTo)
		for _, theirs := range all {
			if theirs.digests[i] != mine.digests[i] {
				agreed = false
				n.sendRetained(theirs.sourceLink, k, topics)
			}
		}
		if !agreed || digest != mine.digests[i] {
			continue // retry in the next round
		}
		for _, topic := range topics {
			n.b.Retained.ForgetCleared([]byte(topic), func() bool { return k.forgetBy(topic, mine.upTo) })
		}
	}
}

// clearedBy returns this node's report of its tombstones up to version upTo.
func (r *retainedVersions) clearedBy(upTo uint64) *tombstoneDigests {
	c := &tombstoneDigests{upTo: upTo}
	for i := range r {
		_, c.digests[i] = r[i].clearedBy(upTo)
	}
	return c
}

// clearedBy returns the topics whose tombstone version is at most upTo, and their digest.
func (b *retainedVersionBucket) clearedBy(upTo uint64) (topics []string, digest uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for topic := range b.cleared {
		if v := b.versions[topic]; v <= upTo {
			topics = append(topics, topic)
			digest ^= hash(hashOf([]byte(topic)) ^ v)
		}
	}
	return topics, digest
}

// forgetBy deletes a topic's tombstone if its version is at most upTo, and reports whether it did.
// It returns false if the topic has a newer value or tombstone.
func (b *retainedVersionBucket) forgetBy(topic string, upTo uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, cleared := b.cleared[topic]
	if !cleared || b.versions[topic] > upTo {
		return false
	}
	b.remove(hashOf([]byte(topic)), topic)
	return true
}
