package sessionstore

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// In a cluster, each shard's log must be self-contained, so a shard gets its own copy of a blob.
//
//   - The chunks of a copy are proposals of their own. One blobWriter paces them for all shards.
//   - A proposal that refers to a copy waits until all its chunks are committed.
//   - A copy is held from its first chunk until opReleaseCopy, so that it outlasts sessions that
//     acknowledge the message while others have yet to get it. A new owner releases the holds of
//     the previous one.

// blobCopy is one shard's copy of a blob.
type blobCopy struct {
	shard  *Shard
	number uint64 // from the shard's counter
	record []byte // the encoded message, which all copies share
	left   int    // bytes whose chunks have no outcome yet; guarded by shard.mu
}

// copyFor returns the copy for shard s, and starts to write it on first use. The caller must hold
// s.mu.
func (b *MessageBlob) copyFor(s *Shard) *blobCopy {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.copies {
		if c.shard == s {
			return c
		}
	}
	c := &blobCopy{shard: s, number: s.mu.next, record: b.record, left: len(b.record)}
	s.mu.next++
	b.copies = append(b.copies, c)
	b.set.pending.Add(int64(len(c.record)))
	b.set.blobWriter.add(c)
	return c
}

// releaseCopy ends the hold on a copy, which is then deleted with its last message.
func (s *Shard) releaseCopy(number uint64) {
	s.appendCommand(CommitWaiters{}, func(p *proposal) { p.data = appendOp(p.data, opReleaseCopy, number) })
}

// awaitsCopy reports whether p refers to an incomplete copy. The caller must hold the shard's mu.
func (p *proposal) awaitsCopy() bool {
	return slices.ContainsFunc(p.copies, func(c *blobCopy) bool { return c.left > 0 })
}

const (
	// maxBytesInFlight limits the unreplicated chunks of a node. Other Raft traffic shares their
	// links and disk, and waits behind at most this much.
	maxBytesInFlight = 2 << 20
	// tablePollInterval is how often a paused blobWriter checks the progress of the table writer.
	tablePollInterval = 5 * time.Millisecond
)

// blobWriter writes the copies of a ShardSet, in the order of their creation.
type blobWriter struct {
	window *semaphore.Weighted // counts the bytes in flight

	mu      sync.Mutex
	queue   []*blobCopy
	running bool
}

// HasManyWaitingCopies reports whether so many copies wait that a shard which closes now may not
// get its own in time.
func (ss *ShardSet) HasManyWaitingCopies() bool {
	const minPending = 8 << 20
	ss.blobWriter.mu.Lock()
	defer ss.blobWriter.mu.Unlock()
	return ss.blobWriter.running && ss.Pending() >= minPending
}

func (w *blobWriter) add(c *blobCopy) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, c)
	if !w.running {
		w.running = true
		go w.run() // exits when the queue is empty
	}
}

// next returns the next copy to write, or nil if run must exit.
func (w *blobWriter) next() *blobCopy {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 {
		w.running = false
		return nil
	}
	c := w.queue[0]
	w.queue[0] = nil
	w.queue = w.queue[1:]
	return c
}

func (w *blobWriter) run() {
	for c := w.next(); c != nil; c = w.next() {
		set := c.shard.set
		var part uint64
		for body := range slices.Chunk(c.record, min(chunkSize, set.sealSize)) {
			// A full buffer would block the Raft workers, and with them all groups.
			for set.store.isHalfFull() && !c.shard.Closed() {
				time.Sleep(tablePollInterval)
			}
			_ = w.window.Acquire(context.Background(), int64(len(body))) // cannot fail
			chunk := &blobChunk{of: c, part: part, body: body}
			chunk.propose()
			part++
		}
	}
}

// ReplicatedLog is a ShardLog that can have followers.
type ReplicatedLog interface {
	// AwaitFollowers blocks until the in-sync followers have all committed entries, or for at most
	// a few seconds.
	AwaitFollowers()
}

// release admits further chunks once all followers have a committed one. At the pace of the
// majority, the slowest node would fall behind until it lost its own leaderships.
func (w *blobWriter) release(log ShardLog, bytes int) {
	if replicated, ok := log.(ReplicatedLog); ok {
		replicated.AwaitFollowers()
	}
	w.window.Release(int64(bytes))
}

// blobChunk is a proposal with one chunk of a copy. It implements ProposalWaiter.
type blobChunk struct {
	of   *blobCopy
	part uint64
	body []byte
}

func (c *blobChunk) propose() {
	s := c.of.shard
	s.mu.Lock()
	s.mu.chunks++
	closed := s.mu.lost
	s.mu.Unlock()
	if closed {
		c.Proposed(ErrLost)
		return
	}
	data := make([]byte, 0, len(c.body)+3*binary.MaxVarintLen64)
	data = append(data, commandVersion)
	data = appendOp(data, opCopyChunk, c.of.number, c.part)
	data = appendSized(data, func(dst []byte) []byte { return append(dst, c.body...) })
	// The message is admitted, so the chunk is essential.
	if err := s.log.Propose(data, true, c); err != nil {
		c.Proposed(err)
	}
}

// MayDeferSync implements ProposalWaiter.
func (*blobChunk) MayDeferSync() bool { return false }

// Proposed implements ProposalWaiter.
func (c *blobChunk) Proposed(err error) {
	s := c.of.shard
	lost := errors.Is(err, ErrLost)
	if lost && !s.Closed() {
		s.Abandon()
	}
	s.mu.Lock()
	s.mu.chunks--
	if s.mu.lost {
		s.discard()
	}
	if err != nil && !lost {
		s.mu.Unlock()
		time.AfterFunc(retryAfter, c.propose) // retries once, then returns
		return
	}
	c.of.left -= len(c.body)
	s.advanceAndUnlock()
	s.set.pending.Add(-int64(len(c.body)))
	go s.set.blobWriter.release(s.log, len(c.body)) // exits when the followers have it, or lag
}
