package queues

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/wire"
)

// remoteConsumers are the consumers on other nodes of a partition that leads here; see
// remoteleader.go.
type remoteConsumers struct {
	slots   map[remoteConsumerID]int // the slots that they have here
	stalled bool                     // something could not be sent to one of them
}

// remoteConsumerID identifies a consumer of another node: the node, and its number there.
type remoteConsumerID struct{ node, number uint64 }

// remoteConsumer owns the consumer that stands for one on another node.
type remoteConsumer struct {
	remoteConsumerID
	p     *Partition
	out   []partition.LeaseToken // what it has, the oldest first
	since int64                  // when it last settled something, in the time that leases go by
	// the offset above which it has settled nothing since it was at that message; 0: none
	stuck  uint64
	window int
	full   bool // its node said that it has no room, and not that there is some again
	owed   bool // msgHeard could not be sent
}

// isRemote tells whether the consumer of a slot is on another node, which says itself how much it
// takes.
func (s *consumerSlot) isRemote() bool {
	_, ok := s.consumer.Owner.(*remoteConsumer)
	return ok
}

// fromConsumer takes a message of a node with consumers.
func (p *Partition) fromConsumer(node uint64, kind byte, r *wire.Decoder) {
	at := remoteConsumerID{node, r.Uvarint()}
	switch kind {
	case msgJoin:
		if window := int(r.Uvarint()); !r.Bad {
			p.joinRemote(at, window, string(r.Rest))
		}
	case msgLeave:
		p.leaveRemote(at)
	case msgReady, msgSettle:
		p.mu.Lock()
		if i, ok := p.mu.remotes.slots[at]; ok && p.mu.dispatcher != nil {
			p.answered(i, kind, r)
		}
		p.mu.Unlock()
		p.Wake()
	}
}

// joinRemote gives a remote consumer a slot, or a new window.
func (p *Partition) joinRemote(at remoteConsumerID, window int, group string) {
	p.mu.Lock()
	if i, ok := p.mu.remotes.slots[at]; ok {
		c := p.mu.slots[i].consumer
		g := c.Owner.(*remoteConsumer)
		g.window, g.full = window, g.full && window == 0
		c.SetWindow(window, true)
		joined := p.join(i)
		p.mu.Unlock()
		if p.Wake(); !joined {
			g.lost() // its group may be known there already, and not here
		}
		return
	}
	p.mu.Unlock()
	g := &remoteConsumer{remoteConsumerID: at, p: p, window: window}
	c := NewConsumer(p.queue, group, g)
	c.SetWindow(window, true)
	p.mu.Lock()
	g.hear(p)
	p.mu.Unlock()
	i, ok := p.attach(c, -1)
	p.mu.Lock()
	if p.mu.remotes.slots == nil {
		p.mu.remotes.slots = map[remoteConsumerID]int{}
	}
	p.mu.remotes.slots[at] = i
	p.mu.Unlock()
	if !ok {
		g.lost()
	}
}

// leaveRemote takes a remote consumer out or, with number 0, all of its node.
func (p *Partition) leaveRemote(at remoteConsumerID) {
	p.mu.Lock()
	var list []int
	for s, i := range p.mu.remotes.slots {
		if s.node == at.node && (at.number == 0 || s.number == at.number) {
			delete(p.mu.remotes.slots, s)
			list = append(list, i)
		}
	}
	consumers := make([]*Consumer, len(list))
	for n, i := range list {
		consumers[n] = p.mu.slots[i].consumer
	}
	p.mu.Unlock()
	for n, i := range list {
		p.detach(i, false)
		consumers[n].unfollow()
	}
}

// dropRemotes forgets all remote consumers, since this replica leads no more: they go to the next
// leader. The caller holds the lock, as for those below.
func (p *Partition) dropRemotes() {
	for s, i := range p.mu.remotes.slots {
		p.mu.slots[i].consumer.unfollow()
		p.free(i)
		delete(p.mu.remotes.slots, s)
	}
}

// answered takes what a remote consumer says of its room, or of a message.
func (p *Partition) answered(i int, kind byte, r *wire.Decoder) {
	s, d := &p.mu.slots[i], p.mu.dispatcher
	g := s.consumer.Owner.(*remoteConsumer)
	if kind == msgReady {
		if g.full = false; s.member != nil {
			d.Resize(s.member, g.window)
			d.Room(s.member)
		}
		return
	}
	term, t, how := r.Uvarint(), partition.LeaseToken(r.Uvarint()), Settlement(r.Uvarint())
	if r.Bad || term != p.mu.leads.Term {
		return
	}
	g.drop(t)
	now := p.set.clock.Now()
	switch how {
	case noRoom:
		if s.member != nil {
			d.Resize(s.member, 0)
		}
		if !g.full {
			g.full = true
			g.hear(p)
		}
		how = Released
	case Done, Again, Rejected:
		g.since, g.stuck = now-p.set.clock.Lag(), 0
	}
	p.settleHere(t, how, now)
}

func (g *remoteConsumer) drop(t partition.LeaseToken) (oldest bool) {
	i := slices.Index(g.out, t)
	if i == 0 { // nearly always, and nothing has to move
		g.out = g.out[1:]
	} else if i > 0 {
		g.out = slices.Delete(g.out, i, i+1)
	}
	return i == 0
}

// deliver sends a message.
func (g *remoteConsumer) deliver(p *Partition, d *partition.Delivery) partition.OfferResult {
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	b := p.appendHeader(buf[:0], msgMessage, g.number, p.mu.leads.Term, uint64(d.Token), d.Offset)
	if g.owed || !p.peers().Post(g.node, appendDelivery(slices.Grow(b, d.Message.Size()+32), d)) {
		p.remotesStall()
		return partition.NoRoom
	}
	g.out = append(g.out, d.Token)
	return partition.Leased
}

// hear tells the node that all has arrived that was sent to the consumer so far. The caller holds
// the lock of the partition.
func (g *remoteConsumer) hear(p *Partition) {
	if g.owed = !p.peers().Post(g.node, p.header(msgHeard, g.number)); g.owed {
		p.remotesStall()
	}
}

// overdue decides about a message whose lease runs out as the broker does for a client here: one
// that goes on is given time, and of what it has only the message that it was at counts as
// delivered.
func (g *remoteConsumer) overdue(p *Partition, o *partition.ExpiringLease, now int64) (until int64, begun bool) {
	if until = g.since + o.Lease; until > now {
		return until, false
	}
	last := byte(0)
	if o.Last {
		last = 1
	}
	p.peers().Post(g.node, append(p.header(msgLapsed, g.number, p.mu.leads.Term, uint64(o.Token), o.Offset), last))
	oldest := g.drop(o.Token)
	if begun = g.stuck == o.Offset+1 || g.stuck == 0 && oldest; begun {
		if g.stuck = o.Offset + 1; o.Last {
			g.stuck = 0
		}
	}
	return now, begun
}

// lost tells the node that its consumer has no group any more.
func (g *remoteConsumer) lost() { g.p.peers().Post(g.node, g.p.header(msgGone, g.number)) }

// remotesStall has the partition try again soon to send what could not be sent to another node.
func (p *Partition) remotesStall() {
	p.mu.remotes.stalled = true
	p.wakeAt(p.set.clock.Now() + retryPause)
}

// goOn tries again to send.
func (gs *remoteConsumers) goOn(p *Partition) {
	if !gs.stalled {
		return
	}
	gs.stalled = false
	for _, i := range gs.slots {
		if g := p.mu.slots[i].consumer.Owner.(*remoteConsumer); g.owed {
			g.hear(p)
		}
		if m := p.mu.slots[i].member; m != nil {
			p.mu.dispatcher.Room(m)
		}
	}
}
