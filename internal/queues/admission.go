package queues

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A message that a queue captures from an ordinary topic is also delivered to subscribers, and that
// delivery cannot be undone if the queue rejects the message later. The publisher's node must
// therefore decide whether the queue accepts the message before the message reaches the partition's
// log. This decision is called admission.
//
// CheckRoom makes the decision. It starts from the partition's last known free capacity, which
// comes from the local replica or from a query to the leader. It then subtracts the messages that
// this node has sent to the partition since that value was recorded. The estimate can be stale, so
// the partition may be full when an admitted message arrives. A batch of admitted messages is
// therefore exempt from the queue's limits (see ProposeAdmitted).

// Intervals at which a node asks a partition's leader for its free capacity, in milliseconds.
const (
	queryPause      = 100  // while messages are being admitted
	tightQueryPause = 2    // while reservations use at least half of the free capacity
	maxQueryPause   = 1000 // upper limit of the backoff in watchLeader
)

// admission is this node's view of the free capacity of a partition.
type admission struct {
	room     atomicRoom            // free capacity as of the log entry at mu.index
	reserved atomicRoom            // reserved for messages in flight, not yet subtracted from room
	refusal  atomic.Pointer[error] // why the remote leader rejects messages; nil if it accepts them
	needed   atomic.Int64          // size in bytes of the last message that did not fit, or 0

	querying atomic.Bool

	diskReserveUsed atomic.Int64 // in bytes; see UseDiskReserve
	queriedAt       atomic.Int64 // time of the last capacity query to the leader, in milliseconds

	mu struct {
		sync.Mutex
		index     uint64              // index of the newest log entry that room reflects
		committed []committedMessages // reservations to release once index reaches their log entry
		repairs   uint64              // number of quorum repairs that index reflects
		watching  bool                // watchLeader is running
	}
}

type atomicRoom struct{ messages, bytes atomic.Int64 }

// committedMessages is the capacity reserved for messages that have since been committed. Its field
// index identifies the log entry that contains them.
type committedMessages struct {
	index           uint64
	messages, bytes int64
}

// roomResponse is the leader's response to queryKindRoom.
type roomResponse struct {
	Leads, DiskFull, TooFewInSync bool
	Index                         uint64
	Room                          partition.Room
	Share                         ShareState
}

// CheckRoom returns nil if the partition can store m now, according to this node's view. Otherwise
// it returns partition.ErrTooLarge, partition.ErrFull or an error from package replog. It does not
// block and does not reserve capacity. The caller must also check Partition.Share.
func (p *Partition) CheckRoom(m *partition.Message, now int64) error {
	if int64(m.Size()) > p.queue.MaxMessage() {
		return partition.ErrTooLarge
	}
	return p.checkSpace(m, now)
}

// checkSpace is like CheckRoom, but ignores max_message_size.
func (p *Partition) checkSpace(m *partition.Message, now int64) error {
	a, limits, leads := &p.admission, p.queue.limits.Load(), p.Leads()
	switch refusal := a.refusal.Load(); {
	case p.queue.settingsPending.Load():
		return replog.ErrTooFewInSync
	case leads:
		if err := p.log.CheckWritable(); err != nil {
			return err
		}
	case refusal != nil:
		return *refusal
	}
	size := m.StoredSize()
	fits, tight := a.fits(limits, size)
	if since := now - a.queriedAt.Load(); !leads && (since >= queryPause || tight && since >= tightQueryPause) && !a.querying.Swap(true) {
		go func() { // exits when the query returns
			defer a.querying.Store(false)
			p.queryRoom()
		}()
	}
	if fits {
		return nil
	}
	if !leads {
		a.needed.Store(size)
		p.startWatching()
		return partition.ErrFull
	}
	p.settleAhead()
	if p.makeRoom() {
		return nil
	}
	return partition.ErrFull
}

// fits reports whether the partition has room for one more message of size bytes. The second result
// is true if the reserved capacity plus this message would be more than half of the free capacity.
func (a *admission) fits(limits *partition.Settings, size int64) (fits, tight bool) {
	limit := limits.Capacity()
	if limit == partition.Unlimited {
		return true, false
	}
	// Read the reservations before the free capacity. setRoom works in the opposite order: it
	// updates the free capacity and then releases reservations. Even during a concurrent setRoom,
	// every message is therefore counted in at least one of the two values.
	messages, bytes := a.reserved.messages.Load()+1, a.reserved.bytes.Load()+size
	limit.Messages, limit.Bytes = min(limit.Messages, a.room.messages.Load()), min(limit.Bytes, a.room.bytes.Load())
	return messages <= limit.Messages && bytes <= limit.Bytes, messages > limit.Messages/2 || bytes > limit.Bytes/2
}

// Reserve reserves capacity for messages that are in flight to the partition. Negative arguments
// release a reservation.
func (p *Partition) Reserve(messages, bytes int64) {
	p.admission.reserved.messages.Add(messages)
	p.admission.reserved.bytes.Add(bytes)
}

// EndReservation releases the capacity reserved for messages whose proposal completed with outcome
// o. If the messages were committed, the release is delayed until this node's view of the free
// capacity accounts for them.
func (p *Partition) EndReservation(messages, bytes int64, o *replog.Outcome) {
	a := &p.admission
	a.mu.Lock()
	pending := o.Err == nil && o.Index > a.mu.index && p.queue.limits.Load().Capacity() != partition.Unlimited
	if pending {
		a.mu.committed = append(a.mu.committed, committedMessages{o.Index, messages, bytes})
	}
	a.mu.Unlock()
	if !pending {
		p.Reserve(-messages, -bytes)
	} else if !p.Leads() {
		p.startWatching()
	}
}

// setRoom records the free capacity as of the log entry at index, unless a newer state is already
// recorded.
func (p *Partition) setRoom(index uint64, room partition.Room) {
	a := &p.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	if index < a.mu.index {
		return
	}
	a.mu.index = index
	a.room.messages.Store(room.Messages)
	a.room.bytes.Store(room.Bytes)
	a.mu.committed = slices.DeleteFunc(a.mu.committed, func(c committedMessages) bool {
		if c.index <= index {
			p.Reserve(-c.messages, -c.bytes)
		}
		return c.index <= index
	})
}

// resetRoomAfterRepair resets the log index that setRoom has recorded, if the number of quorum
// repairs has risen. A quorum repair rebuilds the Raft group from one replica and can shorten the
// log. Without the reset, setRoom would ignore later updates because their indexes are lower.
func (p *Partition) resetRoomAfterRepair(repairs uint64) {
	a := &p.admission
	a.mu.Lock()
	repaired := repairs > a.mu.repairs
	if repaired {
		a.mu.repairs, a.mu.index = repairs, 0
	}
	a.mu.Unlock()
	if repaired {
		p.releaseCommitted()
	}
}

// RecordRejection records that admitted messages were rejected with err. If the leader is another
// node and the cause is likely to persist, CheckRoom returns err from now on, until the leader
// reports that the partition accepts messages again.
func (p *Partition) RecordRejection(err error) {
	for _, permanent := range [...]error{replog.ErrNotLeader, replog.ErrFull, replog.ErrTooFewInSync, partition.ErrFull} {
		if errors.Is(err, permanent) && !p.Leads() {
			p.admission.refusal.Store(&permanent)
			p.startWatching()
		}
	}
}

// FencesOrigins reports whether the caller should call partition.Batch.FenceOrigins on batches of
// messages from a QoS 2 outbox, so that late retries are detected as duplicates. It returns true if
// the node is in a cluster.
func (p *Partition) FencesOrigins() bool { return p.set.IsClustered() }

// ProposeAdmitted proposes a batch that has passed CheckRoom or UseDiskReserve, or whose messages
// the partition has stored before. The batch is stored even if free disk space is low.
func (p *Partition) ProposeAdmitted(batch []byte, to replog.Proposer) error {
	return p.log.Propose(batch, true, to)
}

// diskReserveShare is how many bytes of wills and events each node may add to a partition while
// disk space is low.
const diskReserveShare = 256 << 10

// UseDiskReserve reports whether a batch of the given size in bytes may be stored although disk
// space is low. It is for messages that exist only in memory, and that no client would resend.
func (p *Partition) UseDiskReserve(size int) bool {
	return p.admission.diskReserveUsed.Add(int64(size)) <= diskReserveShare
}

// RenewDiskReserve records that the partition has stored a batch without using the disk reserve.
func (p *Partition) RenewDiskReserve() {
	if used := &p.admission.diskReserveUsed; used.Load() != 0 {
		used.Store(0)
	}
}

// startWatching starts watchLeader unless it is already running.
func (p *Partition) startWatching() {
	a := &p.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.mu.watching {
		a.mu.watching = true
		go p.watchLeader() // exits at the latest when the queue is deleted or the Set stops
	}
}

// watchLeader polls the leader for the partition's free capacity until isCurrent returns true.
// Without this polling, the next publish could be rejected for a reason that no longer applies.
func (p *Partition) watchLeader() {
	a := &p.admission
	for pause := int64(queryPause); ; pause = min(pause+pause/4, maxQueryPause) {
		if !clock.Sleep(p.set.stopping, time.Duration(pause)*time.Millisecond) {
			return
		}
		if p.queue.IsDeleted() {
			return
		}
		if p.Leads() {
			a.refusal.Store(nil)
			a.needed.Store(0)
		} else if !p.isCurrent() {
			p.queryRoom()
		}
		a.mu.Lock()
		done := p.isCurrentLocked()
		a.mu.watching = !done
		a.mu.Unlock()
		if done {
			return
		}
	}
}

// isCurrent reports whether this node's view of the partition needs no refresh. That is the case if
// both of these conditions hold:
//
//   - The view shows that the partition accepts messages.
//   - The view accounts for all committed messages that this node proposed.
func (p *Partition) isCurrent() bool {
	p.admission.mu.Lock()
	defer p.admission.mu.Unlock()
	return p.isCurrentLocked()
}

// isCurrentLocked is isCurrent for a caller that holds admission.mu.
func (p *Partition) isCurrentLocked() bool {
	a := &p.admission
	if size := a.needed.Load(); size != 0 {
		if fits, _ := a.fits(p.queue.limits.Load(), size); !fits {
			return false
		}
		a.needed.CompareAndSwap(size, 0)
	}
	return a.refusal.Load() == nil && len(a.mu.committed) == 0
}

// queryRoom requests the partition's free capacity from the remote leader. It blocks for up to two
// seconds.
func (p *Partition) queryRoom() {
	a := &p.admission
	defer func() { a.queriedAt.Store(p.set.clock.Now()) }()
	var r roomResponse
	if asked, err := p.query(&r, queryKindRoom); !asked || err != nil {
		return
	}
	if !r.Leads {
		return
	}
	p.setRoom(r.Index, r.Room)
	p.noteLeaderShare(r.Share, r.Index)
	switch {
	case r.DiskFull:
		a.refusal.Store(&replog.ErrFull)
	case r.TooFewInSync:
		a.refusal.Store(&replog.ErrTooFewInSync)
	default:
		a.refusal.Store(nil)
		return
	}
	p.startWatching()
}

// releaseCommitted releases the reservations of committed messages without waiting for setRoom to
// account for them.
func (p *Partition) releaseCommitted() {
	a := &p.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.mu.committed {
		p.Reserve(-c.messages, -c.bytes)
	}
	a.mu.committed = nil
}

// reportRoom builds the response to queryKindRoom.
func (p *Partition) reportRoom() roomResponse {
	if !p.Leads() {
		return roomResponse{}
	}
	p.settleAhead()
	p.mu.Lock()
	log, r := p.log, roomResponse{Leads: true, Index: p.mu.machine.Applied(), Room: p.mu.machine.Room()}
	p.mu.Unlock()
	r.Share = p.Share(p.set.clock.Now())
	if log != nil {
		err := log.CheckWritable()
		r.DiskFull, r.TooFewInSync = errors.Is(err, replog.ErrFull), errors.Is(err, replog.ErrTooFewInSync)
	}
	return r
}
