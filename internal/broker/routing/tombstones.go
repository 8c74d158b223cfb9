package routing

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
)

// That a topic was cleared has to be known for as long as any node of the cluster may have an older
// value of it, however long it is away. Now and then all nodes say what they know to be cleared, by
// digests of the buckets, up to the same version. Where all say the same of a bucket, each has
// heard on each of its links whatever could be older, and all forget it. Else each sends the others
// what it has.

const (
	// tombstoneSyncTime is the time between two such rounds, and settleTime how old a version is
	// before it counts: it has come everywhere by then.
	tombstoneSyncTime = 30 * time.Second
	settleTime        = 10 * time.Second
)

// tombstoneDigests is what a node reports in a round of tombstoneSync: digests of its retained
// topics up to a version. It is not changed any more.
type tombstoneDigests struct {
	upTo    uint64 // the version
	digests [buckets]uint64
	on      *cluster.Stream // of another node: it counts as long as there is this link
}

// tombstoneSync is the state of the rounds in which nodes agree that cleared topics may be
// forgotten.
type tombstoneSync struct {
	// constant after Among: the numbers of the nodes of the cluster without this one; nil: not
	// known
	others func() []uint64

	mu   sync.Mutex
	mine *tombstoneDigests // guarded by mu; nil: there was no round
	over bool              // guarded by mu: all have said what they know
}

// Among says how to learn which other nodes the cluster has, whether there are links to them or
// not. It is called before there are any.
func (n *PeerNodes) Among(others func() []uint64) { n.tombstones.others = others }

// alone tells whether the cluster has no other node.
func (n *PeerNodes) alone() bool {
	return n.tombstones.others != nil && len(n.tombstones.others()) == 0
}

// round gives the version that counts now: the same on all nodes, as their clocks follow each
// other.
func (c *connectionSequencer) round() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.clock() + c.ahead - settleTime.Microseconds()
	return uint64(now/tombstoneSyncTime.Microseconds()*tombstoneSyncTime.Microseconds()) << nodeBits
}

// sendTombstones tells a node what was cleared here up to a version, unless it has heard that.
func (n *PeerNodes) sendTombstones(to *peerNode, told, upTo uint64) uint64 {
	a := &n.tombstones
	a.mu.Lock()
	if a.mine == nil || a.mine.upTo < upTo {
		a.mine, a.over = n.retained.clearedBy(upTo), false
	}
	mine := a.mine
	a.mu.Unlock()
	if mine.upTo <= told {
		return told
	}
	b := binary.AppendUvarint(nil, mine.upTo)
	for _, d := range mine.digests {
		b = binary.LittleEndian.AppendUint64(b, d)
	}
	to.out.tell(frameCleared, b)
	n.syncTombstones()
	return mine.upTo
}

// receiveTombstones hears the same from another node.
func (n *PeerNodes) receiveTombstones(o *peerNode, r *frameReader) {
	theirs := &tombstoneDigests{upTo: r.Uvarint(), on: o.out.current()}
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

// syncTombstones ends the round when all nodes of the cluster have spoken.
func (n *PeerNodes) syncTombstones() {
	a := &n.tombstones
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.others == nil || a.mine == nil || a.over {
		return
	}
	var all []*tombstoneDigests
	for _, number := range a.others() {
		o := n.known(number)
		if o == nil || o.tombstones == nil || o.tombstones.upTo != a.mine.upTo || o.tombstones.on != o.out.current() {
			return
		}
		all = append(all, o.tombstones)
	}
	a.over = true
	go n.forgetTombstones(a.mine, all) // ends by itself
}

// forgetTombstones forgets what all nodes know to be cleared, and sends those who say something
// else what this one has.
func (n *PeerNodes) forgetTombstones(mine *tombstoneDigests, all []*tombstoneDigests) {
	for i := range n.retained {
		k, agreed := &n.retained[i], true
		topics, digest := k.clearedBy(mine.upTo)
		for _, theirs := range all {
			if theirs.digests[i] != mine.digests[i] {
				agreed = false
				n.resend(theirs.on, k, topics)
			}
		}
		if !agreed || digest != mine.digests[i] {
			continue // the next round will
		}
		for _, topic := range topics {
			n.b.ForgetCleared([]byte(topic), func() bool { return k.forgetBy(topic, mine.upTo) })
		}
	}
}

// clearedBy gives what a node says.
func (r *retainedVersions) clearedBy(upTo uint64) *tombstoneDigests {
	c := &tombstoneDigests{upTo: upTo}
	for i := range r {
		_, c.digests[i] = r[i].clearedBy(upTo)
	}
	return c
}

// clearedBy gives the topics that were cleared by a version, and their digest.
func (k *retainedVersionBucket) clearedBy(upTo uint64) (topics []string, digest uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for topic := range k.cleared {
		if v := k.of[topic]; v <= upTo {
			topics = append(topics, topic)
			digest ^= hash(hashOf([]byte(topic)) ^ v)
		}
	}
	return topics, digest
}

// forgetBy forgets that a topic was cleared, if it was by a version; false: there is something
// newer.
func (k *retainedVersionBucket) forgetBy(topic string, upTo uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	_, cleared := k.cleared[topic]
	if !cleared || k.of[topic] > upTo {
		return false
	}
	k.forget(hashOf([]byte(topic)), topic)
	return true
}
