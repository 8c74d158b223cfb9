package routing

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// On each new link, both nodes pull the retained messages that they lack:
//
//	frameDigest        -> a digest for each bucket
//	frameDiffering     <- the buckets that differ; frameComplete instead if there are none
//	frameSliceDigests  -> for each of those buckets, a digest for each slice of a few topics
//	frameRetained      <- the topics of the slices that differ, and then frameComplete
//
// A node pulls from one peer at a time, so a joining node receives each message about once. The
// exchange is repeated when a node fails, because its last messages may have reached only some of
// its peers.

const (
	topicsPerSlice = 8
	// retainedBatch is the number of messages that are sent before the peer must confirm them.
	// Client messages on the link wait behind at most one batch.
	retainedBatch = 512
	// maxRetainedPause limits the pause after a batch, which otherwise lasts as long as the batch.
	maxRetainedPause = 20 * time.Millisecond
)

// sliceDigests divides the bucket's topics into count slices, and returns the digest of each. The
// caller must hold b.mu.
func (b *retainedVersionBucket) sliceDigests(count int) []uint64 {
	digests := make([]uint64, count)
	for topic, version := range b.versions {
		h := hashOf([]byte(topic))
		digests[h/buckets%uint64(count)] ^= hash(h ^ version)
	}
	return digests
}

// encodeSliceDigests returns the digests of the bucket's slices, as u64 each.
func (b *retainedVersionBucket) encodeSliceDigests() (encoded []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, digest := range b.sliceDigests(1 + len(b.versions)/topicsPerSlice) {
		encoded = binary.LittleEndian.AppendUint64(encoded, digest)
	}
	return encoded
}

// listDiffering returns the topics of the slices whose digests differ from a peer's result of
// encodeSliceDigests.
func (b *retainedVersionBucket) listDiffering(theirs []byte) (topics []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	mine := b.sliceDigests(len(theirs) / 8)
	for topic := range b.versions {
		if i := hashOf([]byte(topic)) / buckets % uint64(len(mine)); mine[i] != binary.LittleEndian.Uint64(theirs[8*i:]) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// beginRetainedSync sends the link's frameDigest if that is due. The peer's clients depend on this
// node's responses from then on, so a starting node first applies the peer's filters.
func (n *PeerNodes) beginRetainedSync(o *peerNode) {
	if !o.isPulling.Load() && (n.serves.Load() || o.filters.Load() != nil && o.requested == 0) && o.owesDigest.CompareAndSwap(true, false) {
		o.isPulling.Store(true)
		o.out.sendFrame(frameDigest, n.retained.digest())
	}
}

// handleSyncFrame handles the frames of the exchange, except frameRetained.
func (n *PeerNodes) handleSyncFrame(o *peerNode, kind byte, r *frameReader) {
	switch link := o.out.current(); kind {
	case frameDigest:
		o.silent.Store(false)
		theirs, mine := r.Take(8*buckets), n.retained.digest()
		var differing []byte
		for i := range len(theirs) / 8 {
			if [8]byte(theirs[8*i:]) != [8]byte(mine[8*i:]) {
				differing = append(differing, byte(i))
			}
		}
		if len(differing) == 0 {
			o.out.sendFrame(frameComplete, nil)
		} else {
			o.out.sendFrame(frameDiffering, differing)
		}
	case frameDiffering:
		o.pulled = make(chan struct{}, 1)
		go n.pullRetained(link, slices.Clone(r.Rest), o.pulled) // exits with the pull or the link
	case frameSliceDigests:
		go n.sendDiffering(o, link, wire.Decoder{Rest: slices.Clone(r.Rest)}) // exits likewise
	case frameComplete:
		o.isPulling.Store(false)
		wake.Signal(o.pulled)
		o.markSynced()
	}
}

// pullRetained requests the differing parts of the given buckets, after any other pull has ended.
func (n *PeerNodes) pullRetained(link *mesh.Stream, differing []byte, pulled <-chan struct{}) {
	select {
	case n.pulling <- struct{}{}:
		defer func() { <-n.pulling }()
	case <-link.Ended():
		return
	}
	var body []byte
	for _, i := range differing {
		began := time.Now()
		body = wire.AppendBytes(append(body, i), n.retained[i].encodeSliceDigests())
		pauseAfterWork(began)
	}
	link.Add(frameSliceDigests, body)
	link.Flush()
	select {
	case <-pulled:
	case <-link.Ended():
	}
}

// sendDiffering responds to a frameSliceDigests.
func (n *PeerNodes) sendDiffering(o *peerNode, link *mesh.Stream, request wire.Decoder) {
	for unconfirmed := 0; len(request.Rest) > 0; {
		bucket, digests := &n.retained[request.Byte()], request.Bytes()
		if len(digests) < 8 {
			n.log.Error("received a malformed frame from a peer", "node", o.number, "kind", frameSliceDigests)
			return
		}
		began := time.Now()
		for topics := range slices.Chunk(bucket.listDiffering(digests), retainedBatch) {
			if !n.sendRetained(link, bucket, topics) {
				return
			}
			unconfirmed += len(topics)
			if unconfirmed >= retainedBatch {
				if !o.out.sendFrame(frameAskReceipt, nil) || !n.WaitFiltersKnown(context.Background(), o.number) || o.out.current() != link {
					return
				}
				pauseAfterWork(began)
				began, unconfirmed = time.Now(), 0
			}
		}
		pauseAfterWork(began)
	}
	link.Add(frameComplete)
	link.Flush()
}

// pauseAfterWork sleeps for as long as the work since began has taken, unless that is very short.
func pauseAfterWork(began time.Time) {
	if took := time.Since(began); took > 200*time.Microsecond {
		time.Sleep(min(took, maxRetainedPause))
	}
}

// HasAllRetained reports whether this node has stored every retained message that the cluster has
// acknowledged. isAlive reports whether a node's epoch is active.
func (n *PeerNodes) HasAllRetained(isAlive func(node uint64) bool) bool {
	n.unsaved.mu.Lock()
	hasUnsaved := n.unsaved.saving
	n.unsaved.mu.Unlock()
	if !n.serves.Load() || hasUnsaved || n.IsInMinority() {
		return false
	}
	for _, o := range *n.all.Load() {
		if !o.out.linked.Load() {
			if isAlive(o.number) {
				return false
			}
		} else if !o.silent.Load() && (o.owesDigest.Load() || o.isPulling.Load()) {
			return false
		}
	}
	return true
}
