package broker

import (
	"cmp"
	"maps"
	"math/bits"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

const (
	// The sessions are measured at busyShareInterval once they have used busyShare of the disk
	// share or the memory budget, and otherwise at shareInterval.
	shareInterval, busyShareInterval, busyShare = 5 * time.Second, time.Second, 0.5
	// levelInterval is how often the feature level is checked while limits wait for it.
	levelInterval = 100 * time.Millisecond
	// minTrimmedBytes is the size of a node's queued messages below which the disk share drops
	// none.
	minTrimmedBytes = 4 << 20
	// A node whose shards are lightNodeFactor times smaller than the average drops nothing for the
	// disk share, because the heaviest sessions are elsewhere.
	lightNodeFactor = 4
	// creditDivisor limits what the queues may grow back after they have shrunk at their share.
	creditDivisor = 16
	// The sessions that were connected last keep up to maxSpared bytes each, until they add up to
	// the size of all queues divided by sparedDivisor.
	maxSpared, sparedDivisor = 1 << 20, 8
	// The queues may take memoryEighths eighths of the memory limit after a failover.
	memoryEighths = 3
)

// SessionRoom is the disk space that a majority of a session shard's replicas has. The fields are
// those of replicas.Room.
type SessionRoom struct {
	Free, Taken int64
	IsShort     bool
}

// SessionShare keeps the queues of all durable sessions within their share of the disk and their
// memory budget. See "Share of the disk and memory budget" in docs/design/sessions.md.
type SessionShare struct {
	b      *Broker
	roomOf func(shard int) SessionRoom // nil if the disk is not measured
	status atomic.Pointer[ShareStatus]

	// The goroutine of SessionShare.run owns the following fields.
	disk, memory growthMeter
	abandoned    abandonedSessions
}

// ShareStatus describes how close the sessions of a node are to their limits.
type ShareStatus struct {
	// Disk and Memory are the used parts of the share of the disk and of the memory budget.
	Disk, Memory float64
	// HeaviestUser and HeaviestSession name the queue that gives way first. The second is "" if
	// this node has no such queue.
	HeaviestUser, HeaviestSession string
	// Filling holds the persistent sessions that are nearest to a limit of their own, nearest
	// first.
	Filling []FillingSession
	// GivesUpIn is the time until the first session with messages may be ended because the disk is
	// short, and OldestSession is its client ID. That is "" unless the disk is short.
	GivesUpIn     time.Duration
	OldestSession string
}

// UseRoom sets the function that measures the disk. It must be called before Broker.Start.
func (s *SessionShare) UseRoom(roomOf func(shard int) SessionRoom) { s.roomOf = roomOf }

// Status returns the result of the last measurement. It is safe for concurrent use.
func (s *SessionShare) Status() ShareStatus { return *cmp.Or(s.status.Load(), new(ShareStatus)) }

// run measures and limits the sessions until stop is closed.
func (s *SessionShare) run(stop <-chan struct{}) {
	b, tick := s.b, time.NewTicker(busyShareInterval)
	defer tick.Stop()
	defer b.clock.SlowWhenIdle(tick, busyShareInterval)()
	for measuredAt := int64(0); ; {
		b.followFeatureLevel()
		var checkLevel <-chan time.Time
		if b.settings.pending.Load() != nil {
			checkLevel = time.After(levelInterval)
		}
		select {
		case <-stop:
			return
		case <-checkLevel:
			continue
		case <-tick.C:
		}
		disk, now := s.readDisk(), b.clock.Now()
		if now-measuredAt >= shareInterval.Milliseconds() || disk.IsShort || max(disk.used(), s.Status().Memory) >= busyShare {
			s.enforce(disk, s.memoryBudget(), now)
			measuredAt = now
		}
	}
}

// diskShare describes the sessions on this node's disk.
type diskShare struct {
	SessionRoom       // the least room of the shards that this node serves
	size        int64 // of the sessions in all replicas on this node
	isLightNode bool
}

// used returns the used part of the share. The free space falls as the sessions grow, so the two
// meet halfway.
func (d diskShare) used() float64 {
	if d.size == 0 {
		return 0
	}
	return 2 * float64(d.size) / float64(d.size+d.Free+d.Taken)
}

func (s *SessionShare) readDisk() (d diskShare) {
	served := s.b.Shards.ServedShards()
	if s.roomOf == nil || s.b.sessions == nil || served == 0 {
		return d
	}
	store := s.b.sessions.Store()
	d.size, d.SessionRoom = store.Usage().Sessions, s.roomOf(bits.TrailingZeros64(served))
	var own, all, replicas int64
	for i := range sessionstore.Shards {
		bytes, isServed := store.StateBytes(i), served>>i&1 != 0
		if bytes > 0 || isServed {
			all, replicas = all+bytes, replicas+1
		}
		if !isServed {
			continue
		}
		own += bytes
		if room := s.roomOf(i); room.Free+room.Taken < d.Free+d.Taken {
			d.SessionRoom = room
		}
	}
	d.isLightNode = own/int64(bits.OnesCount64(served))*lightNodeFactor < all/replicas
	return d
}

// queueOwner is the user of a session. Each tenant has users of its own.
type queueOwner struct {
	tenant tenant.ID
	user   string
}

// sharedQueue is a queue that follows the share.
type sharedQueue struct {
	c             *Client
	owner         queueOwner
	policy        session.OverflowPolicy
	shard         int
	bytes, memory int64
	seenAt        int64 // when the client was last connected, on the node's clock
	spared        int64 // see spareRecent
}

func bytesOf(q *sharedQueue) int64       { return q.bytes }
func queueMemoryOf(q *sharedQueue) int64 { return q.memory }

// sessionCensus is the result of one pass over the sessions of a node.
type sessionCensus struct {
	queues []sharedQueue
	// settled holds the shards whose queues were all loaded, and nil for the others.
	settled [sessionstore.Shards]*sessionstore.Shard
	filling []FillingSession
}

func (s *SessionShare) takeCensus(now int64) *sessionCensus {
	b, n, loaded := s.b, new(sessionCensus), s.b.Shards.LoadedShards()
	for i := range n.settled {
		if b.sessions != nil && loaded>>i&1 != 0 {
			n.settled[i] = b.sessions.Shard(i)
		}
	}
	visited := 0
	b.clients.each(func(c *Client) {
		if visited++; visited%4096 == 0 {
			runtime.Gosched()
		}
		if c.load() == 0 || b.isOwnClient(c.id()) {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		n.noteIfFilling(c, now)
		if _, bytes := c.sess.Backlog(); c.sess.HasQueued() && c.durable != nil {
			shard := c.durable.shard.Index()
			if !c.sess.Unloaded().IsEmpty() {
				n.settled[shard] = nil
			}
			if c.sess.FollowsShare() {
				q := sharedQueue{
					c: c, owner: queueOwner{c.tenant(), c.user()}, policy: c.sess.Limits().Overflow, shard: shard,
					bytes: int64(bytes), memory: int64(c.sess.QueueMemory()), seenAt: c.durable.lastSeen.At,
				}
				if c.activeConn != nil {
					q.seenAt = now
				}
				n.queues = append(n.queues, q)
			}
		}
	})
	n.keepFullest()
	return n
}

// sum returns the total size of the queues in each shard, and in all of them.
func (n *sessionCensus) sum(sizeOf func(*sharedQueue) int64) (byShard [sessionstore.Shards]int64, total int64) {
	for i := range n.queues {
		q := &n.queues[i]
		byShard[q.shard] += sizeOf(q)
		total += sizeOf(q)
	}
	return byShard, total
}

// growthMeter measures how much the queues have grown since they reached a limit. The sessions of a
// shard that opens or loads are not growth.
type growthMeter struct {
	shards [sessionstore.Shards]*sessionstore.Shard
	sizes  [sessionstore.Shards]int64
	excess int64 // negative if the queues have shrunk
}

// measure adds the change since the previous call, and returns the total size of the queues.
func (m *growthMeter) measure(n *sessionCensus, sizeOf func(*sharedQueue) int64) int64 {
	sizes, total := n.sum(sizeOf)
	for i, shard := range n.settled {
		if shard != nil && shard == m.shards[i] {
			m.excess += sizes[i] - m.sizes[i]
		}
	}
	m.shards, m.sizes, m.excess = n.settled, sizes, max(m.excess, -total/creditDivisor)
	return total
}

// enforce measures the sessions, and drops as much as their queues have grown at a limit. budget
// is the result of memoryBudget.
func (s *SessionShare) enforce(disk diskShare, budget, now int64) {
	n := s.takeCensus(now)
	status := &ShareStatus{Disk: disk.used(), Filling: n.filling}
	wasAtShare := s.Status().Disk >= 1
	if s.disk.measure(n, bytesOf) < minTrimmedBytes || disk.isLightNode {
		status.Disk = 0
	}
	if status.Disk < 1 || !wasAtShare { // the growth so far may all have been within the share
		s.disk.excess = 0
	}
	memory := s.memory.measure(n, queueMemoryOf)
	if budget > 0 {
		status.Memory = float64(memory) / float64(budget)
		s.memory.excess = min(s.memory.excess, max(0, memory-budget))
	} else {
		s.memory.excess = 0
	}
	sizeOf := bytesOf
	if status.Memory > status.Disk {
		sizeOf = queueMemoryOf
	}
	if max(status.Disk, status.Memory) >= busyShare {
		sizeOf = spareRecent(n.queues, sizeOf)
	}
	if q := findHeaviest(n.queues, sizeOf); q != nil {
		status.HeaviestUser, status.HeaviestSession = q.owner.user, q.c.id()
	}
	status.OldestSession, status.GivesUpIn = s.abandoned.check(s.b, disk, now)
	s.status.Store(status)
	// The receivers of one message share its disk space, so the sum of a user's queues can be far
	// above it. If that lets another user fill the disk, the longest queues give way.
	s.giveWay(n.queues, s.disk.excess, bytesOf, !disk.IsShort)
	s.disk.measure(n, bytesOf)
	s.memory.measure(n, queueMemoryOf)
	s.giveWay(n.queues, s.memory.excess, queueMemoryOf, true)
}

// memoryBudget returns the memory that this node's queues may take, in bytes, or 0 for no limit. In
// a cluster, it leaves as much again for the sessions of a node that fails.
func (s *SessionShare) memoryBudget() int64 {
	b := s.b
	if b.o.MemoryLimit == 0 || b.sessions == nil {
		return 0
	}
	budget := b.o.MemoryLimit / 8 * memoryEighths
	budget = max(budget-b.sessions.Store().SharedMessageMemory(), budget/16)
	if b.sessions.Shared() {
		budget /= 2
	}
	return budget
}

// spareRecent returns a function like sizeOf that leaves out a part of the queues whose clients
// were connected last. Among many abandoned sessions, the longest queue can be so short that a few
// commands for a working device would exceed it. spareRecent reorders queues.
func spareRecent(queues []sharedQueue, sizeOf func(*sharedQueue) int64) func(*sharedQueue) int64 {
	slices.SortFunc(queues, func(x, y sharedQueue) int {
		return cmp.Or(cmp.Compare(y.seenAt, x.seenAt), cmp.Compare(x.c.id(), y.c.id()))
	})
	var left int64
	for i := range queues {
		left += sizeOf(&queues[i])
	}
	left /= sparedDivisor
	for i := range queues {
		q := &queues[i]
		q.spared = min(sizeOf(q), maxSpared, left)
		left -= q.spared
	}
	return func(q *sharedQueue) int64 { return max(0, sizeOf(q)-q.spared) }
}

// sumByOwner returns the total size of each user's queues.
func sumByOwner(queues []sharedQueue, sizeOf func(*sharedQueue) int64) map[queueOwner]int64 {
	totals := map[queueOwner]int64{}
	for i := range queues {
		totals[queues[i].owner] += sizeOf(&queues[i])
	}
	return totals
}

// findHeaviest returns the longest queue of the heaviest user, or nil.
func findHeaviest(queues []sharedQueue, sizeOf func(*sharedQueue) int64) (heaviest *sharedQueue) {
	totals := sumByOwner(queues, sizeOf)
	for i := range queues {
		q := &queues[i]
		if heaviest == nil || cmp.Or(cmp.Compare(totals[q.owner], totals[heaviest.owner]), cmp.Compare(sizeOf(q), sizeOf(heaviest))) > 0 {
			heaviest = q
		}
	}
	return heaviest
}

// findLevel returns the highest level at which the sizes, each cut to that level, add up to at most
// allowed. It sorts sizes, which must not be empty.
func findLevel(sizes []int64, allowed int64) int64 {
	slices.Sort(sizes)
	for i, size := range sizes {
		if level := max(0, allowed) / int64(len(sizes)-i); size > level {
			return level
		}
		allowed -= size
	}
	return sizes[len(sizes)-1]
}

// planCuts returns how much to cut from each queue so that their total size falls by excess. It
// levels the heaviest users if byOwner is true, and within each user the longest queues.
func planCuts(queues []sharedQueue, excess int64, sizeOf func(*sharedQueue) int64, byOwner bool) []int64 {
	sizes, totals, total := map[queueOwner][]int64{}, map[queueOwner]int64{}, int64(0)
	ownerOf := func(q *sharedQueue) (owner queueOwner) {
		if byOwner {
			owner = q.owner
		}
		return owner
	}
	for i := range queues {
		owner, size := ownerOf(&queues[i]), sizeOf(&queues[i])
		sizes[owner] = append(sizes[owner], size)
		totals[owner] += size
		total += size
	}
	perOwner, levels := findLevel(slices.Collect(maps.Values(totals)), total-excess), map[queueOwner]int64{}
	for owner, list := range sizes {
		levels[owner] = findLevel(list, perOwner)
	}
	cuts := make([]int64, len(queues))
	for i := range queues {
		cuts[i] = max(0, sizeOf(&queues[i])-levels[ownerOf(&queues[i])])
	}
	return cuts
}

// giveWay drops messages until the total size of the queues has fallen by excess, and updates the
// sizes in queues.
func (s *SessionShare) giveWay(queues []sharedQueue, excess int64, sizeOf func(*sharedQueue) int64, byOwner bool) {
	if excess <= 0 || len(queues) == 0 {
		return
	}
	counted := spareRecent(queues, sizeOf)
	// Each cut is rounded up to whole messages, so the last queues may not need theirs.
	slices.SortFunc(queues, func(x, y sharedQueue) int {
		return cmp.Or(cmp.Compare(counted(&y), counted(&x)), cmp.Compare(x.c.id(), y.c.id()))
	})
	for i, cut := range planCuts(queues, excess, counted, byOwner) {
		q := &queues[i]
		if excess <= 0 || s.b.closing.Load() {
			return
		}
		if cut == 0 {
			continue
		}
		before := sizeOf(q)
		bytes := max(1, int(float64(q.bytes)*float64(min(cut, excess))/float64(before)))
		s.b.trimQueue(q.c, bytes, q.policy, drop.SessionShareFull)
		q.c.mu.Lock()
		_, left := q.c.sess.Backlog()
		q.bytes, q.memory = int64(left), int64(q.c.sess.QueueMemory())
		q.c.mu.Unlock()
		excess -= before - sizeOf(q)
	}
}
