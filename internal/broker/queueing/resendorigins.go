package queueing

import (
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// resendOrigins numbers the QoS 2 messages that pass through no outbox, which are those of clean
// sessions. A partition then stores each once, although this node resends it after a leader's
// failure. It is safe for concurrent use.
type resendOrigins struct {
	lane uint32 // names this node; 0 on a standalone node, which resends nothing

	mu   sync.Mutex
	last uint64
	open []uint64 // the first number of each batch without an outcome, in ascending order
}

// init must be called before next.
func (o *resendOrigins) init(node uint64) {
	const nodeLanes = 1 << 31 // above the lanes of outboxes
	o.lane = nodeLanes | uint32(node)
	// Start at a random number, because partitions still have the last numbers of this node's
	// earlier processes, and would drop a repeated number as a duplicate. The clock cannot provide
	// the start, because it can go back after a power loss.
	o.last = rand.Uint64N(1 << 59)
}

// next returns the origin for a message that is added to b.
func (o *resendOrigins) next(b *publishBatch) partition.DedupOrigin {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.last++
	if b.firstOrigin == 0 {
		b.firstOrigin, o.open = o.last, append(o.open, o.last)
	}
	return partition.DedupOrigin{Lane: o.lane, Seq: o.last, Floor: o.open[0]}
}

// end records that b will not be proposed again.
func (o *resendOrigins) end(b *publishBatch) {
	if b.firstOrigin == 0 {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if i, found := slices.BinarySearch(o.open, b.firstOrigin); found {
		o.open = slices.Delete(o.open, i, i+1)
	}
}
