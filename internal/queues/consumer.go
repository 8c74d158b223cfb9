package queues

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/partition"
)

// Consumer is somebody who takes messages from all partitions of a queue, as a member of a group.
// Its exported fields are constant.
type Consumer struct {
	Queue *Queue
	Group string
	// Owner is the one who made it.
	Owner any
	// window is how many messages it takes at a time; own says that it chose so itself.
	window  atomic.Int32
	own     atomic.Bool
	follows atomic.Bool  // see groupSubscriberCounts
	settled atomic.Int64 // see Settled
	// slots are the numbers of its places, by partition. Owned by whoever calls Attach and Detach,
	// one at a time.
	slots []int
}

// SetWindow says how many messages c takes at a time, before Attach. The prefetch of the queue or
// the group bounds them, unless the consumer chose the number itself.
func (c *Consumer) SetWindow(n int, own bool) {
	c.window.Store(int32(n))
	c.own.Store(own)
}

// Window is how many messages c may have at a time, from all partitions together. A partition alone
// never gives it more.
func (c *Consumer) Window() int {
	n := int(c.window.Load())
	if s := c.Queue.Settings(); s != nil && !c.own.Load() {
		n = min(n, s.PrefetchOf(c.Group))
	}
	return n
}

// Settled says that c has settled a message: it goes on, so what waits for its room has its turn.
func (c *Consumer) Settled(now int64) { c.settled.Store(now) }

// Attach begins to deliver to c, or goes on after Detach has kept places. It gives false when some
// partition does not have c's group (Queue.Group): nothing is delivered from there. Whoever finds
// the queue gone afterwards (Queue.Gone) may not hear of it by PumpScheduler.Lost. Pump runs soon.
func (c *Consumer) Attach() (complete bool) {
	parts := c.Queue.Partitions
	if c.slots == nil {
		c.slots = make([]int, len(parts))
		for i := range c.slots {
			c.slots[i] = -1
		}
	}
	complete = true
	for i, p := range parts {
		var ok bool
		c.slots[i], ok = p.attach(c, c.slots[i])
		complete = complete && ok
	}
	return complete
}

// Detach takes c out; what it has is released at once. keep says that it may still settle what it
// has: then the places stay where it has something, without room for more, until Detach is called
// without keep.
func (c *Consumer) Detach(keep bool) {
	if !keep {
		defer c.unfollow()
	}
	for i, p := range c.Queue.Partitions {
		if c.slots != nil && c.slots[i] >= 0 && p.detach(c.slots[i], keep) {
			c.slots[i] = -1
		}
	}
}

// Room says that c, or its connection, may have room again after partition.NoRoom in partition p.
// Pump follows.
func (c *Consumer) Room(p *Partition) {
	if c.slots == nil || c.slots[p.Number] < 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.mu.slots[c.slots[p.Number]]
	switch {
	case s.consumer != c || s.leaving:
	case s.member != nil && p.mu.dispatcher != nil:
		p.mu.dispatcher.Room(s.member)
	case s.remote.full:
		p.remoteJoin(c.slots[p.Number])
	default:
		s.remote.stays = false
	}
}

// attach gives c a slot, or gives it room again in the one that it has. It gives false when there
// is no such group.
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

// slotUsed counts a slot that was taken. The caller holds the lock.
func (p *Partition) slotUsed() {
	if p.mu.used++; p.mu.used == 1 {
		p.set.caches.join(p)
	}
}

// detach gives true when the slot is free.
func (p *Partition) detach(i int, keep bool) bool {
	p.mu.Lock()
	s := &p.mu.slots[i]
	if m := s.member; m != nil && p.mu.dispatcher != nil {
		if keep && m.Leased() > 0 {
			p.mu.dispatcher.Resize(m, 0)
			s.leaving = true
			p.mu.Unlock()
			return false
		}
		p.mu.dispatcher.Leave(m)
	} else if p.remoteDetach(i, keep) {
		p.mu.Unlock()
		return false
	}
	p.free(i)
	p.mu.Unlock()
	p.Wake()
	return true
}

// free gives a slot back. The caller holds the lock.
func (p *Partition) free(i int) {
	p.mu.slots[i] = consumerSlot{}
	p.mu.free = append(p.mu.free, i)
	if p.mu.used--; p.mu.used == 0 {
		p.dropCaches()
	}
}

// epochBits is the length of what stands above a token: which time it is that the partition hands
// out here, modulo. What a client still has of an earlier time must settle nothing of this one.
const epochBits = 6

const stampedBits = partition.TokenBits + epochBits

// stamp gives a token of now as consumers know it. The caller holds the lock, as for those below.
func (p *Partition) stamp(t partition.LeaseToken) partition.LeaseToken {
	return t | partition.LeaseToken(p.mu.epoch%(1<<epochBits))<<partition.TokenBits
}

// current gives the token that was stamped; ok is false for one of an earlier time.
func (p *Partition) current(t partition.LeaseToken) (raw partition.LeaseToken, ok bool) {
	return t & (1<<partition.TokenBits - 1), uint64(t>>partition.TokenBits) == p.mu.epoch%(1<<epochBits)
}

// Pack makes one number of a delivery's token and the partition, for session.Lease; Unpack takes it
// apart.
func Pack(p *Partition, t partition.LeaseToken) uint64 {
	return uint64(p.Number)<<stampedBits | uint64(t)
}

// Unpack gives what Pack was given: the number of the partition within its queue, and the token.
func Unpack(n uint64) (number int, t partition.LeaseToken) {
	return int(n >> stampedBits), partition.LeaseToken(n & (1<<stampedBits - 1))
}
