package queues

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file limits the queues whose max_bytes is auto. See docs/design/disk-shares.md.

// ShareState says whether a partition may grow. Later values are stricter.
type ShareState uint8

const (
	// ShareOpen means that the partition accepts messages.
	ShareOpen ShareState = iota
	// ShareShrunk means that the holder is at its share only because another program has just taken
	// disk space. A message that would displace others is stored in addition to them.
	ShareShrunk
	// ShareReached means that a message is rejected, or takes the place of the oldest ones.
	ShareReached
	// ShareClosed is like ShareShrunk, but too little space is left to store any message.
	ShareClosed
)

// SharePolicy says what a queue does with a message when it is at its share.
type SharePolicy uint8

const (
	// RejectAtShare rejects the message.
	RejectAtShare SharePolicy = iota
	// DisplaceForOthers drops the oldest messages if a rejection would keep the new one from
	// another receiver.
	DisplaceForOthers
	// DisplaceAlways drops the oldest messages.
	DisplaceAlways
)

// SharePolicy returns the queue's policy.
func (q *Queue) SharePolicy() SharePolicy {
	switch s := q.Settings(); {
	case s.Retention == "log" || catalog.IsDeadLetterBacklog(q.Name):
		return RejectAtShare
	case q.IsBacklog() || s.Overflow == "auto":
		return DisplaceForOthers
	case s.Overflow == "drop_oldest":
		return DisplaceAlways
	}
	return RejectAtShare
}

// HasShare reports whether the disk limits the queue's size, instead of an explicit max_bytes.
func (q *Queue) HasShare() bool { return q.Settings().MaxBytes == config.Auto }

// A holder is what has one share of the disk: all queues of one user or tenant, or one other queue.
type holder struct {
	owner                   string // such as "user alice"; "" for a single queue
	disk, unmatched, memory atomic.Int64
	partitions              atomic.Int64
	spared                  atomic.Int64 // the sum of partitionShare.spared
	largest                 atomic.Pointer[Queue]
	step                    atomic.Int32 // quarters of the share in use when it was last checked
}

// findHolder returns the holder of a queue that is being opened. Only reconcile calls it.
func (qs *Set) findHolder(r *catalog.QueueRecord) *holder {
	owner := r.Creator
	if source := qs.o.Replicas.Table().FindQueue(catalog.SourceOf(r.Name)); owner == "" && source != nil {
		owner = source.Creator
	}
	t, _ := tenant.SplitQueue(r.Name)
	if catalog.IsBacklog(r.Name) {
		t = catalog.TenantOfBacklog(r.Name)
	}
	if t != "" {
		owner = "tenant " + string(t)
	}
	h := qs.holders[owner]
	if h == nil {
		h = &holder{owner: owner}
	}
	if h.partitions.Add(int64(len(r.Groups))); owner != "" {
		qs.holders[owner] = h
	}
	return h
}

// leaveHolder reverses findHolder for a deleted queue.
func (qs *Set) leaveHolder(q *Queue) {
	if q.holder.partitions.Add(-int64(len(q.Partitions()))) == 0 {
		delete(qs.holders, q.holder.owner)
	}
}

// partitionShare is the part of a Partition that is about its holder's share.
type partitionShare struct {
	disk, unmatched, memory atomic.Int64 // the last partition.Footprint; written under Partition.mu
	active                  atomic.Int64 // likewise
	isSpared                atomic.Bool  // the partition is open only because it is small
	spared                  int64        // the bytes it took meanwhile; needs Partition.mu
	place                   atomic.Pointer[catalog.Placement]
	room                    atomic.Pointer[measuredRoom]
	// reported is the leader's state, which counts until reportedUntil. It is set only if the local
	// replica is missing or far behind.
	reported      atomic.Uint32
	reportedUntil atomic.Int64
}

type measuredRoom struct {
	replicas.Room
	at         int64 // node time
	shortSince int64 // node time; 0 unless IsShort
	holderSize int64 // when it was measured
}

// findFree returns the free space for h, less what h has taken since the measurement. Unmatched
// messages give way, so their space counts as free.
func (r *measuredRoom) findFree(h *holder) int64 {
	unmatched := h.unmatched.Load()
	return max(0, r.Free-max(0, h.disk.Load()+unmatched-r.holderSize)+unmatched)
}

// updateFootprint passes the partition's size to its holder. The caller must hold p.mu.
func (p *Partition) updateFootprint() {
	var f partition.Footprint
	if !p.mu.closed {
		f = p.mu.machine.Footprint()
	}
	s, h := &p.share, p.queue.holder
	grown := f.Disk - s.disk.Swap(f.Disk)
	h.disk.Add(grown)
	size := p.queue.disk.Add(grown)
	if largest := h.largest.Load(); largest == nil || largest != p.queue && size > largest.disk.Load() {
		h.largest.Store(p.queue)
	}
	if grown < 0 && s.spared > 0 || s.isSpared.Load() {
		change := max(grown, -s.spared)
		s.spared += change
		h.spared.Add(change)
	}
	s.active.Store(f.Active)
	if change := f.Unmatched - s.unmatched.Load(); change != 0 {
		s.unmatched.Store(f.Unmatched)
		h.unmatched.Add(change)
		p.set.unmatchedBytes.Add(change)
	}
	if change := f.Memory - s.memory.Load(); change != 0 {
		s.memory.Store(f.Memory)
		h.memory.Add(change)
		p.set.indexMemory.Add(change)
	}
}

// The room is measured again after roomMillis, or after tightRoomMillis if the holder is large.
const roomMillis, tightRoomMillis = 1000, 50

func (p *Partition) measureRoom(now int64) *measuredRoom {
	old, h := p.share.room.Load(), p.queue.holder
	if old != nil && (now < old.at+tightRoomMillis || now < old.at+roomMillis && h.disk.Load() < old.Free/8) {
		return old
	}
	room := &measuredRoom{Room: p.set.o.Replicas.RoomOf(p.share.place.Load()), at: now, holderSize: h.disk.Load() + h.unmatched.Load()}
	if room.IsShort {
		room.shortSince = now
		if old != nil && old.IsShort {
			room.shortSince = old.shortSince
		}
	}
	p.share.room.Store(room)
	return room
}

// IsSpaceShort reports whether Millrace's own data has nearly used up the disks of the replicas.
func (p *Partition) IsSpaceShort() bool { return p.measureRoom(p.set.clock.Now()).IsShort }

// freeIndexMemory returns the memory that offset indexes may still take, in bytes.
func (qs *Set) freeIndexMemory() int64 {
	if qs.o.IndexMemory == 0 {
		return replicas.MaxRoom
	}
	// Queues with explicit limits can exceed the budget, and must not stop the others.
	return max(qs.o.IndexMemory-qs.indexMemory.Load(), qs.o.IndexMemory/16)
}

// A dead consumer must not stop the others of the same user, so some partitions stay open when
// their holder is at its share. Those that were consumed within activeMillis, or whose holder one
// other queue has filled, can grow until the holder is half as large again as the free space. The
// small ones together may take the free space divided by smallDivisor, or half of it if they are
// consumed. What they take is counted, because one burst can far exceed a small partition's size.
const smallDivisor, activeMillis = 8, 60_000

// Share returns the partition's state at the node time now. It does not block.
func (p *Partition) Share(now int64) ShareState {
	if !p.queue.HasShare() {
		return ShareOpen
	}
	state := p.judgeShare(now)
	if s := &p.share; now < s.reportedUntil.Load() {
		return max(state, ShareState(s.reported.Load()))
	}
	return state
}

func (p *Partition) judgeShare(now int64) ShareState {
	h, room := p.queue.holder, p.measureRoom(now)
	if room.Free == 0 { // the log rejects messages itself, and has rules for its reserve
		return ShareOpen
	}
	size, free := h.disk.Load(), room.findFree(h)
	memory, freeMemory := h.memory.Load(), p.set.freeIndexMemory()
	if size > free/8 || memory > freeMemory/8 || h.step.Load() != 0 {
		h.noteUse(max(fractionOfShare(size, free), fractionOfShare(memory, freeMemory)), p.set.grown)
	}
	s, small := &p.share, smallDivisor*h.partitions.Load()
	isActive, spared := now < s.active.Load()+activeMillis, h.spared.Load()
	switch {
	case memory >= freeMemory && s.memory.Load() > freeMemory/max(1, small):
		return ShareReached
	case size < free || h.owner != "" && size < free+free/2 && (isActive && s.disk.Load() < free/2 || h.isFilledByOther(p.queue, free/2)):
		if s.isSpared.Load() { // a store for each message would contend between the event loops
			s.isSpared.Store(false)
		}
		return ShareOpen
	case s.disk.Load() <= free/max(1, small) && spared < free/smallDivisor,
		h.owner != "" && isActive && s.disk.Load() <= free/smallDivisor && spared < free/2:
		s.isSpared.Store(true)
		return ShareOpen
	case size >= free+room.Taken:
		return ShareReached
	case size < smallDivisor*free:
		return ShareShrunk
	}
	return ShareClosed
}

// isFilledByOther reports whether the holder's largest queue is not q, and the others together are
// smaller than limit.
func (h *holder) isFilledByOther(q *Queue, limit int64) bool {
	largest := h.largest.Load()
	return largest != nil && largest != q && h.disk.Load()-largest.disk.Load() < limit
}

// noteUse signals grown if the holder has taken another quarter of its share. A size that wavers
// around one of these steps signals only once.
func (h *holder) noteUse(used float64, grown chan struct{}) {
	switch step, old := int32(4*used), h.step.Load(); {
	case step > old && h.step.CompareAndSwap(old, step):
		wake.Signal(grown)
	case 4*used < float64(old)-0.5:
		h.step.Store(step)
	}
}

// fractionOfShare returns how much of its share a holder uses. It reaches the share when it has
// grown into half of the difference between the two sizes.
func fractionOfShare(size, free int64) float64 {
	return min(1, 2*float64(size)/float64(max(1, size+free)))
}

// noteLeaderShare records the state that the leader has reported as of the log entry at index.
func (p *Partition) noteLeaderShare(state ShareState, index uint64) {
	const maxLag, validMillis = 1000, 1000
	if applied := p.applied(); applied > 0 && applied+maxLag > index {
		state = ShareOpen
	}
	p.share.reported.Store(uint32(state))
	p.share.reportedUntil.Store(p.set.clock.Now() + validMillis)
}

// rejectsForShare reports whether the partition's share keeps out a batch that was not admitted.
func (p *Partition) rejectsForShare(batch []byte) bool {
	state := p.Share(p.set.clock.Now())
	if state == ShareOpen || state != ShareClosed && p.queue.SharePolicy() == DisplaceAlways {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.dispatcher != nil && p.mu.machine.IsAllNew(batch)
}

// Grown returns a channel that is signaled when a holder has taken another quarter of its share.
// It supports only one receiver.
func (qs *Set) Grown() <-chan struct{} { return qs.grown }

// ShareUse describes the share of a holder, as this node's replicas see it.
type ShareUse struct {
	Queue       *Queue // the holder's largest queue
	Owner       string // such as "user alice", or "" if the holder has no other queue
	Size, Share int64  // in bytes
	Used        float64
	IsMemory    bool // the holder is closer to its share of the memory than to that of the disk
}

// ShareUse returns the share of the queue's holder. ok is false if the queue has an explicit
// max_bytes, or the disk is full.
func (q *Queue) ShareUse() (u ShareUse, ok bool) {
	h, room := q.holder, q.Partitions()[0].measureRoom(q.set.clock.Now())
	if !q.HasShare() || room.Free == 0 {
		return u, false
	}
	u = ShareUse{Queue: q, Size: h.disk.Load()}
	free := room.findFree(h)
	if memory, freeMemory := h.memory.Load(), q.set.freeIndexMemory(); fractionOfShare(memory, freeMemory) > fractionOfShare(u.Size, free) {
		u.Size, free, u.IsMemory = memory, freeMemory, true
	}
	u.Share, u.Used = (u.Size+free)/2, fractionOfShare(u.Size, free)
	if h.partitions.Load() > int64(len(q.Partitions())) {
		u.Owner = h.owner
	}
	return u, true
}

// DiskShare returns the size in bytes that the queue's holder can now reach on the disk, or 0 if
// the queue has an explicit max_bytes.
func (q *Queue) DiskShare() int64 {
	if !q.HasShare() {
		return 0
	}
	size, free := q.holder.disk.Load(), q.Partitions()[0].measureRoom(q.set.clock.Now()).findFree(q.holder)
	return max(size, (size+free)/2)
}

// HolderBytes returns the disk space that the queue's holder takes, with its unmatched messages.
func (q *Queue) HolderBytes() int64 { return q.holder.disk.Load() + q.holder.unmatched.Load() }

// CrowdsShare reports whether the queue has a share, and is near it if the settled messages that a
// checkpoint retains are counted. Each partition is taken to be as large as this one.
func (p *Partition) CrowdsShare() bool {
	q := p.queue
	return q.HasShare() && p.LiveBytes()*int64(len(q.Partitions())) > p.measureRoom(p.set.clock.Now()).Free/2
}

// ListShares returns the use of each share that is not empty, fullest first.
func (qs *Set) ListShares() (list []ShareUse) {
	largest, sizes := map[*holder]*Queue{}, map[*holder]int64{}
	for _, q := range qs.all() {
		var size int64
		for _, p := range q.Partitions() {
			size += p.share.disk.Load()
		}
		if q.HasShare() && size > sizes[q.holder] {
			largest[q.holder], sizes[q.holder] = q, size
		}
	}
	for _, q := range largest {
		if u, ok := q.ShareUse(); ok {
			list = append(list, u)
		}
	}
	slices.SortFunc(list, func(a, b ShareUse) int {
		return cmp.Or(cmp.Compare(b.Used, a.Used), cmp.Compare(a.Queue.Name, b.Queue.Name))
	})
	return list
}
