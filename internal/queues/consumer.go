package queues

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Consumer receives messages from all partitions of a queue as a member of a consumer group. Its
// exported fields do not change after creation, and it is safe for concurrent use.
type Consumer struct {
	Queue  *Queue
	Group  string
	filter string // the consumer is a member only while its group has this filter
	// Name is the client ID, for dead letters. It may be set before Attach.
	Name string
	// Owner is the value that was passed to NewConsumer. It identifies the receiver of deliveries.
	Owner any
	// window is the maximum number of messages in flight to the consumer. explicitWindow is true if
	// the consumer requested that number itself. If explicitWindow is false, the number is also
	// capped by the prefetch setting.
	window         atomic.Int32
	explicitWindow atomic.Bool
	subscribed     atomic.Bool  // Attach is allowed
	settledAt      atomic.Int64 // node time of the last acknowledgement or rejection
	since          atomic.Int64 // see SetSince

	state subscriptionState // guarded by the mutex of subscriberCounts

	mu         sync.Mutex // guards the fields below; lock it before a partition
	isAttached bool       // Attach was called after the last Detach
	// slots holds, by partition number, the consumer's index in that partition's list of consumers,
	// or -1 if it is not attached.
	slots []int
}

// SetWindow sets the maximum number of messages in flight to the consumer to n. Call it before
// Attach or AnnounceWindow. The parameter own is true if the consumer requested n explicitly. If it
// is false, the prefetch setting of the queue or consumer group caps n.
func (c *Consumer) SetWindow(n int, own bool) {
	c.window.Store(int32(n))
	c.explicitWindow.Store(own)
}

// SetSince limits a consumer of a work queue to the messages that were stored at or after a node
// time; see partition.Dispatcher.SetSince. Call it before Attach.
func (c *Consumer) SetSince(time int64) { c.since.Store(time) }

// Since returns the time that was passed to SetSince, or 0.
func (c *Consumer) Since() int64 { return c.since.Load() }

// Window returns the maximum number of messages in flight to the consumer. The limit applies to
// each partition and to all partitions together.
func (c *Consumer) Window() int {
	n := int(c.window.Load())
	if s := c.Queue.Settings(); s != nil && !c.explicitWindow.Load() {
		n = min(n, s.PrefetchOf(c.Group))
	}
	return n
}

// AnnounceWindow passes the consumer's window to the leaders of the partitions to which it is
// attached. The caller must arrange for Pump to run afterwards.
func (c *Consumer) AnnounceWindow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for number, i := range c.slots {
		p := c.Queue.Partitions()[number]
		p.mu.Lock()
		if i >= 0 && p.mu.slots[i].consumer == c {
			p.applyWindow(i)
		}
		p.mu.Unlock()
	}
}

// RecordSettlement records that the consumer acknowledged or rejected a message at the given time.
//
// The time is used when the partition's leader is another node and sends a message for which the
// consumer has no room. This node holds such a message for a while before returning it to the
// leader. It holds the message longer if the consumer has settled a message recently; see
// holdDeadline.
func (c *Consumer) RecordSettlement(now int64) { c.settledAt.Store(now) }

// Attach starts delivery to the consumer, or resumes it after Detach(true). It also schedules a
// Pump of each partition. It returns false if the consumer's group is missing from a partition or
// has a different filter (see Queue.EnsureGroup); that partition then delivers nothing to it.
//
// The caller should check Queue.IsDeleted afterwards. If the queue was deleted before Attach, there
// is no guarantee that PumpScheduler.ConsumerLost is called. After Detach(false), Attach does
// nothing and returns false.
func (c *Consumer) Attach() (complete bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.subscribed.Load() {
		return false
	}
	c.isAttached = true
	return c.attachFrom(0)
}

// attachToAdded attaches an attached consumer to the partitions that its backlog has got since. Its
// result is like that of Attach.
func (c *Consumer) attachToAdded() (complete bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.isAttached || c.attachFrom(len(c.slots))
}

// attachFrom attaches the consumer to the partitions from a number on. The caller must hold c.mu.
func (c *Consumer) attachFrom(first int) (complete bool) {
	complete = true
	// Queue.grow finds the consumer only once it is in the first partition, so read the list anew.
	for i := first; i < len(c.Queue.Partitions()); i++ {
		if i == len(c.slots) {
			c.slots = append(c.slots, -1)
		}
		var ok bool
		c.slots[i], ok = c.Queue.Partitions()[i].attach(c, c.slots[i])
		complete = complete && ok
	}
	return complete
}

// localConsumers returns the partition's consumers on this node.
func (p *Partition) localConsumers() (list []*Consumer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range p.mu.slots {
		if s := &p.mu.slots[i]; s.consumer != nil && !s.isRemote() {
			list = append(list, s.consumer)
		}
	}
	return list
}

// Detach stops delivery to the consumer. If keep is false, its unsettled messages are released for
// redelivery immediately. If keep is true, the consumer may still settle them until Detach(false)
// is called.
func (c *Consumer) Detach(keep bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !keep {
		defer c.Unsubscribe()
	}
	c.isAttached = false
	for i, slot := range c.slots {
		if slot >= 0 && c.Queue.Partitions()[i].detach(slot, keep) {
			c.slots[i] = -1
		}
	}
}

// NotifyRoom resumes delivery from p after the consumer declined a message with partition.NoRoom.
// The caller must arrange for Pump to run afterwards, unless isRequested reports that the messages
// must first return from a leader on another node.
func (c *Consumer) NotifyRoom(p *Partition) (isRequested bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.Number >= len(c.slots) || c.slots[p.Number] < 0 {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.mu.slots[c.slots[p.Number]]
	switch {
	case s.consumer != c || s.leaving:
	case s.member != nil && p.mu.dispatcher != nil:
		p.mu.dispatcher.Unblock(s.member)
	case s.remote.full:
		p.remoteJoin(c.slots[p.Number])
		return true
	default:
		s.remote.blocked = false
	}
	return false
}

// Resume is like NotifyRoom for all partitions, and wakes them.
func (c *Consumer) Resume() {
	for _, p := range c.Queue.Partitions() {
		c.NotifyRoom(p)
		p.Wake()
	}
}

// attach starts or resumes delivery to c. If c already has a slot in the partition, i is the index
// of that slot. If i is negative, attach allocates a new slot. It returns the slot's index. ok is
// false if the consumer's group does not exist.
func (p *Partition) attach(c *Consumer, i int) (slotOf int, ok bool) {
	p.mu.Lock()
	switch n := len(p.mu.free); {
	case i >= 0:
	case n > 0:
		i = p.mu.free[n-1]
		p.mu.free = p.mu.free[:n-1]
		p.mu.slots[i] = consumerSlot{consumer: c}
		p.slotUsed()
	default:
		i = len(p.mu.slots)
		p.mu.slots = append(p.mu.slots, consumerSlot{consumer: c})
		p.slotUsed()
	}
	ok = p.join(i)
	p.mu.Unlock()
	p.Wake()
	return i, ok
}

// slotUsed increments the partition's consumer count. The first consumer registers the partition
// with the cache budget. The caller must hold p.mu.
func (p *Partition) slotUsed() {
	p.mu.used++
	if p.mu.used == 1 {
		p.set.caches.join(p)
	}
}

// detach detaches the consumer in slot i and reports whether the slot was freed.
func (p *Partition) detach(i int, keep bool) bool {
	p.mu.Lock()
	s := &p.mu.slots[i]
	if m := s.member; m != nil && p.mu.dispatcher != nil {
		if keep && m.Leased() > 0 {
			p.mu.dispatcher.Resize(m, 0)
			p.mu.dispatcher.SetSuspended(m, true)
			s.leaving = true
			p.mu.Unlock()
			return false
		}
		p.mu.dispatcher.Leave(m)
	} else if p.remoteDetach(i, keep) {
		p.mu.Unlock()
		return false
	}
	p.freeSlot(i)
	p.mu.Unlock()
	p.Wake()
	return true
}

// freeSlot marks consumer slot i as free, and drops the caches if no consumer is left. The caller
// must hold p.mu.
func (p *Partition) freeSlot(i int) {
	p.mu.slots[i] = consumerSlot{}
	p.mu.free = append(p.mu.free, i)
	p.mu.used--
	if p.mu.used == 0 {
		p.dropCaches()
	}
}

// epochBits is the width of the delivery epoch in the tokens that are passed to consumers. Such a
// token consists of the dispatcher's lease token in the low bits, and the partition's delivery
// epoch in the bits above.
//
// The delivery epoch is a counter that advances when the leader, or the link to the leader,
// changes. Tokens from earlier epochs are ignored, so they cannot settle a message that was
// delivered in the current epoch.
const epochBits = 6

const stampedBits = partition.TokenBits + epochBits

// stampToken adds the current delivery epoch (see epochBits) to a lease token. Every token that is
// passed to a consumer has an epoch. The caller must hold p.mu.
func (p *Partition) stampToken(t partition.LeaseToken) partition.LeaseToken {
	return t | partition.LeaseToken(p.mu.epoch%(1<<epochBits))<<partition.TokenBits
}

// unstampToken removes the delivery epoch from a token. ok is false if the token is from an earlier
// epoch. The caller must hold p.mu.
func (p *Partition) unstampToken(t partition.LeaseToken) (raw partition.LeaseToken, ok bool) {
	return t & (1<<partition.TokenBits - 1), uint64(t>>partition.TokenBits) == p.mu.epoch%(1<<epochBits)
}

// PackToken combines a partition number and a lease token into one value for session.Lease.
func PackToken(p *Partition, t partition.LeaseToken) uint64 {
	return uint64(p.Number)<<stampedBits | uint64(t)
}

// UnpackToken reverses PackToken. It returns the partition's number within its queue and the lease
// token.
func UnpackToken(n uint64) (number int, t partition.LeaseToken) {
	return int(n >> stampedBits), partition.LeaseToken(n & (1<<stampedBits - 1))
}
