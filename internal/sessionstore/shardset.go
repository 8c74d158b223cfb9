package sessionstore

import (
	"context"
	"log/slog"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"
)

// ShardSet is the shards of a node. Its methods may be called by any goroutine.
type ShardSet struct {
	store  *Store
	log    *slog.Logger
	logs   func(shard int) ShardLog
	first  int             // machine of the first shard
	shared bool            // see NewShared
	lost   func(shard int) // of a shared one
	// messages of an outbox may come in any order, and again at any time: from other nodes
	exact  bool
	shards [Logs]atomic.Pointer[Shard]   // the last is the log of the blobs; nil: not open here
	latest [Shards]atomic.Pointer[Shard] // the last that Prepare gave, open or not

	dirty   atomic.Uint64 // shards with something in their open proposals, a bit each
	due     atomic.Uint64 // those of them where it does not rest
	resting atomic.Bool   // what rests is proposed soon
	blocked atomic.Uint64 // shards that wait for a blob
	loading loadedMessageBlobs
	pending atomic.Int64 // bytes that are closed and not decided
	full    atomic.Bool
	// of proposals, in bytes: see LimitProposals; longest is 0 where any length will do
	longest, sealSize int
	scarce            func() bool  // see LimitGrowth
	growth            int64        // likewise
	grown             atomic.Int64 // bytes that were added since it was scarce
	// when a message was last let through to find out whether the disk is still full, in
	// milliseconds
	fullAt atomic.Int64
}

// NewShardSet makes the shards of a store, all of which must have applied their logs, and been
// synced. logs gives the log of a shard, and that of the blobs for Shards.
func NewShardSet(store *Store, log *slog.Logger, logs func(shard int) ShardLog) *ShardSet {
	t := &ShardSet{store: store, log: log, logs: logs, sealSize: mostSealSize}
	store.countBlobs()
	for i := range t.shards {
		t.open(i)
	}
	return t
}

// NewLocal makes the shards of the retained messages that a node of a cluster has for itself,
// beside a shared set. The machines of their logs are those from LocalMachine on.
func NewLocal(store *Store, log *slog.Logger, logs func(shard int) ShardLog) *ShardSet {
	t := &ShardSet{store: store, log: log, logs: logs, first: LocalMachine, exact: true, sealSize: mostSealSize}
	for i := range topicShards {
		t.open(i)
	}
	return t
}

// NewShared makes the shards of a node of a cluster, none of which is open: each is served by the
// node that leads its log. lost hears of a shard that was closed because an outcome is unknown,
// before anybody who waits for that; it must not block.
func NewShared(store *Store, log *slog.Logger, logs func(shard int) ShardLog, lost func(shard int)) *ShardSet {
	return &ShardSet{store: store, log: log, logs: logs, shared: true, exact: true, lost: lost, sealSize: mostSealSize}
}

// Prepare begins with shards of a shared set whose logs this node leads, and has applied.
// Shard.Load follows, and then Shard.Open. Where one was closed a moment ago its log may still have
// something of that time, which belongs to what is loaded: Prepare waits until it has answered for
// all of it. One goroutine at a time calls it.
func (t *ShardSet) Prepare(ctx context.Context, numbers []int) ([]*Shard, error) {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for slices.ContainsFunc(numbers, func(i int) bool { return !t.latest[i].Load().Ended() }) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	if err := t.store.Sync(); err != nil {
		return nil, err
	}
	shards := make([]*Shard, len(numbers))
	for k, i := range numbers {
		shards[k] = t.make(i)
		t.latest[i].Store(shards[k])
	}
	return shards, nil
}

// Open lets ShardSet.Shard find a shard that Prepare has given; false: it was closed meanwhile.
func (s *Shard) Open() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.lost {
		return false
	}
	s.set.shards[s.index].Store(s)
	s.push() // what Load has led to
	return true
}

func (t *ShardSet) open(i int) { t.shards[i].Store(t.make(i)) }

func (t *ShardSet) make(i int) *Shard {
	m := t.store.machines[t.first+i]
	s := &Shard{set: t, index: i, machine: t.first + i, log: t.logs(i)}
	t.store.flush.Lock()
	s.mu.next, s.mu.lanes, s.mu.arrived = m.highest+1, map[uint16]*outboxLane{}, dedupByLane{}
	t.store.flush.Unlock()
	s.begin(1, 0)
	return s
}

// Shard gives a shard by its number, which ShardOf or TopicShard finds; nil: it is not open on this
// node.
func (t *ShardSet) Shard(i int) *Shard { return t.shards[i].Load() }

// Latest gives a shard that is open on this node, or just opening, or was; nil: it never was.
func (t *ShardSet) Latest(i int) *Shard { return t.latest[i].Load() }

// Shards gives those that are open.
func (t *ShardSet) Shards() (list []*Shard) {
	for i := range Shards {
		if s := t.Shard(i); s != nil {
			list = append(list, s)
		}
	}
	return list
}

// Restored ends what is only of use while messages of outboxes are routed that may have been routed
// before. In a cluster that is always so.
func (t *ShardSet) Restored() {
	for i := range t.shards {
		if s := t.Shard(i); s != nil && !t.exact {
			s.mu.Lock()
			s.mu.arrived = nil
			s.mu.Unlock()
		}
	}
}

// Shared tells whether the set is one of NewShared.
func (t *ShardSet) Shared() bool { return t.shared }

// restTime is how long a command may rest, see CommitWaiters. Enough for a client that comes, takes
// what waits and leaves to make one proposal in place of three.
const restTime = 50 * time.Millisecond

// touch notes that a shard has something to propose, which may rest or not.
func (t *ShardSet) touch(shard int, rests bool) {
	bit := uint64(1) << shard
	if t.dirty.Load()&bit == 0 {
		t.dirty.Or(bit)
	}
	if !rests {
		if t.due.Load()&bit == 0 {
			t.due.Or(bit)
		}
	} else if !t.resting.Load() && !t.resting.Swap(true) {
		time.AfterFunc(restTime, func() { // ends by itself
			t.resting.Store(false)
			t.FlushDirty()
		})
	}
}

// FlushDue proposes what was appended to the shards where not all of it rests.
func (t *ShardSet) FlushDue() {
	if t.due.Load() == 0 {
		return
	}
	mask := t.due.Swap(0)
	t.dirty.And(^mask)
	t.flush(mask)
}

// FlushDirty proposes what was appended to any shard.
func (t *ShardSet) FlushDirty() {
	if t.dirty.Load() != 0 {
		t.flush(t.dirty.Swap(0))
	}
}

func (t *ShardSet) flush(mask uint64) {
	for ; mask != 0; mask &= mask - 1 {
		if s := t.Shard(bits.TrailingZeros64(mask)); s != nil {
			s.flush()
		}
	}
}

// unblock goes on with the shards that wait for a blob.
func (t *ShardSet) unblock() {
	for mask := t.blocked.Swap(0); mask != 0; mask &= mask - 1 {
		t.Shard(bits.TrailingZeros64(mask)).flush()
	}
}

// Pending is the number of bytes of commands that are on their way to the disk.
func (t *ShardSet) Pending() int64 { return t.pending.Load() }

// LimitProposals tells how many bytes the logs take at once. Before the set is used.
func (t *ShardSet) LimitProposals(most int) {
	t.longest = most - most/300 // what a message has beside itself
	t.sealSize = min(mostSealSize, most/2)
}

// Takes tells whether a message of so many bytes can be stored.
func (t *ShardSet) Takes(size int) bool {
	return t.longest == 0 || size <= t.longest
}

// LimitGrowth has Grow refuse, from when scarce says that what room the disk has is left to those
// who make more, what goes beyond so many bytes. Before the set is used.
func (t *ShardSet) LimitGrowth(scarce func() bool, most int) {
	t.scarce, t.growth = scarce, int64(most)
}

// Grow tells whether another session or subscription, of about so many bytes, can be kept. On a
// full disk some can, as it is consumers who make room; but not so many that nothing is left for
// settling, deleting and ending.
func (t *ShardSet) Grow(bytes int) bool {
	if t.scarce == nil || !t.scarce() {
		if t.grown.Load() != 0 {
			t.grown.Store(0)
		}
		return true
	}
	return t.grown.Add(int64(bytes)+recordOverhead) <= t.growth
}

// recordOverhead is roughly what a session or subscription takes in the log beside its names.
const recordOverhead = 200

// fullFor is how long a disk counts as full after a refusal, before it is tried again.
const fullFor = 1000

// Full tells whether the disk was full a moment ago, or tables cannot be written for long, so that
// new messages are refused before anything is done with them. Every second one is let through to
// find out.
func (t *ShardSet) Full(now int64) bool {
	if !t.full.Load() {
		return t.store.behind()
	}
	at := t.fullAt.Load()
	return now < at+fullFor || !t.fullAt.CompareAndSwap(at, now)
}

func (t *ShardSet) noteFull(full bool) {
	if full == t.full.Load() {
		return
	}
	t.fullAt.Store(0)
	t.full.Store(full)
	if full {
		t.log.Error("state: the disk is full, messages for sessions are refused")
	} else {
		t.log.Info("state: the disk has room again")
	}
}

// Failed is closed when the state cannot go on: the node must stop. Err says why.
func (t *ShardSet) Failed() <-chan struct{} { return t.store.Failed() }

// Err is why Failed was closed, nil before.
func (t *ShardSet) Err() error { return t.store.Err() }

func (t *ShardSet) fail(err error) { t.store.fail(err) }

// Idle tells whether everything that was appended has been decided.
func (t *ShardSet) Idle() bool {
	for i := range t.shards {
		s := t.Shard(i)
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
