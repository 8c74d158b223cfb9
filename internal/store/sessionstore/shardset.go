package sessionstore

import (
	"context"
	"log/slog"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// ShardSet holds the shards of a node. It is safe for concurrent use.
type ShardSet struct {
	store  *Store
	log    *slog.Logger
	logs   func(shard int) ShardLog
	first  int             // index of the Machine of shard 0
	shared bool            // the shards are replicated in a cluster; see NewShared
	lost   func(shard int) // called when a shard closes because a proposal's outcome is unknown
	// exact is true if outbox messages can arrive from other nodes, out of order or repeatedly.
	// Shards then record every sequence number that they have seen, not only the highest.
	exact  bool
	shards [Logs]atomic.Pointer[Shard] // nil if not open on this node; the last is the blob log
	// latest holds the most recent result of Prepare for each shard, whether or not it is open.
	latest [Shards]atomic.Pointer[Shard]

	dirty      atomic.Uint64 // bit mask of the shards with commands in their open proposal
	due        atomic.Uint64 // bit mask of the dirty shards that must be flushed without delay
	aged       atomic.Uint64 // bit mask of the shards that have been dirty since the last flushAged
	lingering  atomic.Bool   // the timer for flushAged is running
	blocked    atomic.Uint64 // bit mask of the shards that wait for a blob
	blobWriter blobWriter
	loading    loadedMessageBlobs
	pending    atomic.Int64 // bytes in sealed proposals and blob copies that have not completed
	full       func() bool  // see WatchDisk; nil if the disk is not watched
	// longest is the maximum proposal size, or 0 for no limit. sealSize is the size at which a
	// proposal is sealed. Both are in bytes; see LimitProposals.
	longest, sealSize int
	scarce            func() bool  // reports whether disk space is low; see LimitGrowth
	growth            int64        // bytes that Grow allows while disk space is low
	grown             atomic.Int64 // bytes requested from Grow since disk space became low

	window retainedWindow
	retry  retainedRetry
}

// NewShardSet returns the shards of a standalone node. All logs must have been applied, and the
// store must have been synced. The function logs must return the log of the given shard, or the
// blob log if its argument is Shards.
func NewShardSet(store *Store, log *slog.Logger, logs func(shard int) ShardLog) *ShardSet {
	t := &ShardSet{store: store, log: log, logs: logs, sealSize: maxSealSize}
	store.countBlobs()
	for i := range t.shards {
		t.open(i)
	}
	return t
}

// NewLocal returns the shards for the retained messages that a cluster node stores only locally, in
// addition to the replicated shards from NewShared. They use the state machines starting at
// LocalMachine.
func NewLocal(store *Store, log *slog.Logger, logs func(shard int) ShardLog) *ShardSet {
	t := &ShardSet{store: store, log: log, logs: logs, first: LocalMachine, exact: true, sealSize: maxSealSize}
	for i := range topicShards {
		t.open(i)
	}
	return t
}

// NewShared returns the shard set of a cluster node. No shard is open initially, because a shard is
// served only by the node that leads its log. If the outcome of a proposal is unknown, its shard is
// closed, and the callback named lost is called with the shard's number. The callback runs before
// that proposal's waiters are notified, and must not block.
func NewShared(store *Store, log *slog.Logger, logs func(shard int) ShardLog, lost func(shard int)) *ShardSet {
	ss := &ShardSet{store: store, log: log, logs: logs, shared: true, exact: true, lost: lost, sealSize: maxSealSize}
	ss.blobWriter.window = semaphore.NewWeighted(maxBytesInFlight)
	return ss
}

// Prepare creates the shards with the given numbers. The ShardSet must have been created by
// NewShared. This node must be the leader of each shard's log, and must have applied the log's
// entries. The caller then calls Shard.BeginLoad and Shard.Open on each shard.
//
// If one of the shards was closed recently, its log may still commit proposals that were submitted
// before the shard was closed. Shard.Load must see the effects of those proposals, so Prepare waits
// until they have completed. Prepare must not be called concurrently.
func (ss *ShardSet) Prepare(ctx context.Context, numbers []int) ([]*Shard, error) {
	for slices.ContainsFunc(numbers, func(i int) bool { return !ss.latest[i].Load().Ended() }) {
		if !clock.Sleep(ctx, time.Millisecond) {
			return nil, context.Cause(ctx)
		}
	}
	if err := ss.store.writeShards(numbers); err != nil {
		return nil, err
	}
	shards := make([]*Shard, len(numbers))
	for k, i := range numbers {
		shards[k] = ss.newShard(i)
		ss.latest[i].Store(shards[k])
	}
	return shards, nil
}

// Open makes a shard that Prepare created available through ShardSet.Shard. It returns false if the
// shard has been closed in the meantime.
func (s *Shard) Open() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.lost {
		return false
	}
	s.set.shards[s.index].Store(s)
	s.flushLocked() // propose the commands appended during Load
	return true
}

func (ss *ShardSet) open(i int) { ss.shards[i].Store(ss.newShard(i)) }

func (ss *ShardSet) newShard(i int) *Shard {
	m := ss.store.machines[ss.first+i]
	s := &Shard{set: ss, index: i, machine: ss.first + i, log: ss.logs(i)}
	ss.store.write.lock()
	s.mu.next, s.mu.lanes, s.mu.arrived = m.highest+1, map[uint16]*outboxLane{}, dedupByLane{}
	ss.store.write.unlock()
	s.openProposal(1, 0)
	return s
}

// Shard returns shard number i, or nil if it is not open on this node. Use ShardOf or TopicShard to
// compute the number.
func (ss *ShardSet) Shard(i int) *Shard { return ss.shards[i].Load() }

// Latest returns the instance of shard i that Prepare created most recently, whether it is loading,
// open or closed. It returns nil if the shard was never prepared.
func (ss *ShardSet) Latest(i int) *Shard { return ss.latest[i].Load() }

// Shards returns the shards that are open on this node.
func (ss *ShardSet) Shards() (list []*Shard) {
	for i := range Shards {
		if s := ss.Shard(i); s != nil {
			list = append(list, s)
		}
	}
	return list
}

// Restored frees the deduplication state once the outbox messages recovered at startup have been
// routed. It does nothing in a cluster, where duplicates can arrive at any time.
func (ss *ShardSet) Restored() {
	for i := range ss.shards {
		if s := ss.Shard(i); s != nil && !ss.exact {
			s.mu.Lock()
			s.mu.arrived = nil
			s.mu.Unlock()
		}
	}
}

// Shared reports whether the shards are replicated in a cluster; see NewShared.
func (ss *ShardSet) Shared() bool { return ss.shared }

// lingerTime is the maximum delay of a command with CommitWaiters.MayDelay set. It is long enough
// that a client that connects, receives its queued messages and disconnects causes one proposal
// instead of three.
const lingerTime = 50 * time.Millisecond

// markDirty records that a shard has commands to propose. The parameter rests is true if the
// commands may be delayed; they are then flushed within lingerTime. Otherwise the next FlushDue
// flushes them.
func (ss *ShardSet) markDirty(shard int, rests bool) {
	bit := uint64(1) << shard
	if ss.dirty.Load()&bit == 0 {
		ss.dirty.Or(bit)
	}
	if !rests {
		if ss.due.Load()&bit == 0 {
			ss.due.Or(bit)
		}
	} else {
		ss.startLingerTimer()
	}
}

// startLingerTimer schedules a call to flushAged, unless one is already scheduled.
func (ss *ShardSet) startLingerTimer() {
	if !ss.lingering.Load() && !ss.lingering.Swap(true) {
		time.AfterFunc(lingerTime/2, func() { // flushes once, then returns
			ss.flushAged()
			ss.lingering.Store(false)
			if ss.dirty.Load() != 0 {
				ss.startLingerTimer()
			}
		})
	}
}

// flushAged flushes the shards that already had commands to propose at the previous call of
// flushAged, and have not been flushed since. Shards that got their commands more recently are left
// for the next call. A shard with regular traffic is flushed before then anyway, so its delayed
// commands need no proposal of their own.
func (ss *ShardSet) flushAged() {
	mask := ss.aged.Load()
	ss.aged.Store(ss.dirty.And(^mask) &^ mask)
	ss.flush(mask)
}

// FlushDue proposes the commands of every shard that has at least one command that must not be
// delayed.
func (ss *ShardSet) FlushDue() {
	if ss.due.Load() == 0 {
		return
	}
	mask := ss.due.Swap(0)
	ss.dirty.And(^mask)
	ss.aged.And(^mask)
	ss.flush(mask)
}

// FlushDirty proposes the appended commands of all shards, including commands that may be delayed.
func (ss *ShardSet) FlushDirty() {
	if ss.dirty.Load() != 0 {
		ss.flush(ss.dirty.Swap(0))
	}
}

func (ss *ShardSet) flush(mask uint64) {
	for ; mask != 0; mask &= mask - 1 {
		if s := ss.Shard(bits.TrailingZeros64(mask)); s != nil {
			s.flush()
		}
	}
}

// unblock flushes the shards that were waiting for a blob to reach the disk.
func (ss *ShardSet) unblock() {
	for mask := ss.blocked.Swap(0); mask != 0; mask &= mask - 1 {
		ss.Shard(bits.TrailingZeros64(mask)).flush()
	}
}

// Pending returns the size in bytes of the sealed proposals and blob copies that are not on disk.
func (ss *ShardSet) Pending() int64 { return ss.pending.Load() }

// IsCongested returns Store.IsCongested.
func (ss *ShardSet) IsCongested() bool { return ss.store.IsCongested() }

// LimitProposals sets the maximum size in bytes of a proposal that the logs accept. It must be
// called before the set is used.
func (ss *ShardSet) LimitProposals(limit int) {
	ss.longest = limit - limit/300 // leave a margin for encoding overhead
	ss.sealSize = min(maxSealSize, limit/2)
}

// Headroom returns how many bytes of messages can always be added to an open proposal.
func (ss *ShardSet) Headroom() int { return ss.sealSize / 2 }

// Fits reports whether a message of the given size in bytes fits in one proposal.
func (ss *ShardSet) Fits(size int) bool {
	return ss.longest == 0 || size <= ss.longest
}

// LimitGrowth limits the new data that Grow allows while disk space is low, that is, while the
// remaining space is reserved for operations that free space. The callback scarce must report
// whether disk space is low. The parameter limit is the total limit in bytes. LimitGrowth must be
// called before the ShardSet is used.
func (ss *ShardSet) LimitGrowth(scarce func() bool, limit int) {
	ss.scarce, ss.growth = scarce, int64(limit)
}

// Grow reports whether a new session, subscription or admitted message may be stored. bytes is the
// approximate size of the new data. While disk space is low, Grow counts that size against the
// limit set by LimitGrowth.
//
// Some growth is allowed even on a full disk, because space is freed only if consumers can connect
// and consume messages. The limit leaves enough space for acknowledgements and deletions.
func (ss *ShardSet) Grow(bytes int) bool {
	if ss.scarce == nil || !ss.scarce() {
		if ss.grown.Load() != 0 {
			ss.grown.Store(0)
		}
		return true
	}
	return ss.grown.Add(int64(bytes)+recordOverhead) <= ss.growth
}

// HasRoomForLeased reports whether a message with CommitWaiters.IsLeased may be stored now. Such
// messages are soon dead, so they may use the disk reserve, but no faster than it is freed again.
func (ss *ShardSet) HasRoomForLeased() bool {
	bytes, limit := ss.pending.Load(), ss.store.flushThreshold
	if ss.Full() {
		limit /= fullFlushDivisor
	}
	if ss.scarce != nil && ss.scarce() {
		bytes += ss.store.unflushed.Load()
	}
	return bytes < limit
}

// recordOverhead is the approximate size in bytes of a session or subscription in the log,
// excluding its client ID or filter.
const recordOverhead = 200

// WatchDisk sets the function that reports whether the disk is below its reserve. It must be called
// before the set is used.
func (ss *ShardSet) WatchDisk(full func() bool) { ss.full = full }

// Full reports whether new messages must be rejected, because the disk is below its reserve or
// tables could not be written for a long time. Messages that were admitted before are still stored.
func (ss *ShardSet) Full() bool { return ss.full != nil && ss.full() || ss.store.isCongested() }

// Failed returns a channel that is closed when the store fails permanently. The node must then
// stop. Err returns the cause.
func (ss *ShardSet) Failed() <-chan struct{} { return ss.store.Failed() }

// Err returns the error that made the store fail, or nil if it has not failed.
func (ss *ShardSet) Err() error { return ss.store.Err() }

func (ss *ShardSet) fail(err error) { ss.store.fail(err) }

// Idle reports whether all appended commands have completed.
func (ss *ShardSet) Idle() bool {
	for i := range ss.shards {
		s := ss.Shard(i)
		if s == nil {
			continue
		}
		s.mu.Lock()
		idle := s.mu.open.empty() && len(s.mu.ready) == 0 && s.mu.flying == nil
		s.mu.Unlock()
		if !idle {
			return false
		}
	}
	return true
}

// Store returns the store that holds the shards.
func (ss *ShardSet) Store() *Store { return ss.store }
