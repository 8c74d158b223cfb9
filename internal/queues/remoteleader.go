package queues

import (
	"encoding/binary"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Consumers of a partition that another node leads.
//
// The partition here tells the leader of each slot, and the leader deals with it as with a consumer
// of its own (remoteconsumer.go): it sends as many messages as the window of the slot has room for.
// They are handed out here by the next Pump, and what becomes of them goes back. When the leader
// changes, or the link to it is lost, all of that is void, and begins anew: the next leader
// delivers what was not settled.

// remoteLeader is the leader of a partition on another node.
type remoteLeader struct {
	leader uint64 // its node, which was told of the slots; 0: there is none
	term   uint64
	serial uint64 // of the numbers of slots
	out    map[partition.LeaseToken]remoteLease
	inbox  []messageFromLeader
	gone   []*Consumer // those whose group the leader does not have
}

// remoteLease is a message from a leader on another node that a client of this node has.
type remoteLease struct {
	slot int
	term uint64 // in which the leader sent it
}

// remoteFlowControl is the flow control between a consumer of this node and the leader on another
// node. What its consumer has no room for stays a moment, and then goes back, for others. So does
// all that was sent before the leader heard of that: if it were delivered as soon as there is room,
// it would overtake the first that was not.
type remoteFlowControl struct {
	number  uint64 // by which the leader knows the slot; 0: it does not
	tells   bool   // the leader sends msgHeard: older ones do not
	stays   bool   // there is no room for the next message
	since   int64  // when there was none for it, Unix milliseconds; 0: there was
	full    bool   // the leader is told that there is no room
	heard   bool   // and has heard it: nothing is on its way
	hasRoom bool   // there is room again, and the leader is to know once it has heard
}

// messageFromLeader is a message from the leader on another node to a consumer of this node.
type messageFromLeader struct {
	kind   byte // msgMessage, msgLapsed or msgHeard
	number uint64
	term   uint64
	last   bool // it becomes a dead letter if it was begun with
	partition.Delivery
	buf *shortBuffer // that its bytes lie in; nil: they have memory of their own
}

const (
	slotNumberBits = 20 // of a slot's number, which are its index

	// A message that there is no room for waits for its turn, as whoever got it instead may have
	// had later ones: up to turnPause and half of its lease while the consumer goes on. One who has
	// settled nothing for roomPause may be stuck, and others could have it. In milliseconds: a busy
	// machine holds up a client for some hundred.
	roomPause = 1000
	turnPause = 15000

	// noRoom is a Settlement between nodes: as Released, and the slot has no room until msgJoin.
	noRoom Settlement = 100
)

func (p *Partition) peers() *replicas.Peers { return p.set.peers }

// header begins a message to the leader, or from it, about this partition.
func (p *Partition) header(kind byte, numbers ...uint64) []byte {
	return p.appendHeader(make([]byte, 0, 64), kind, numbers...)
}

func (p *Partition) appendHeader(b []byte, kind byte, numbers ...uint64) []byte {
	b = binary.AppendUvarint(append(b, kind), p.group)
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// shortBuffer holds what is said between nodes for each message, which would be garbage else.
type shortBuffer [cluster.ShortPost]byte

var shortBuffers = sync.Pool{New: func() any { return new(shortBuffer) }}

// remoteElected hears who leads. The caller of this and of all below holds the lock.
func (p *Partition) remoteElected(l *replog.Leadership) {
	x, f := p.peers(), &p.mu.remote
	if x == nil {
		return
	}
	node := l.Node
	if node == x.Node() {
		node = 0
	}
	// without a leader, the one of before may come back
	if node == 0 && !l.Mine || node == f.leader && l.Term == f.term {
		return
	}
	p.remoteBegin(node, l.Term)
}

// remoteBegin begins anew, with a leader or none.
func (p *Partition) remoteBegin(leader, term uint64) {
	f := &p.mu.remote
	if f.leader != 0 {
		p.peers().Post(f.leader, p.header(msgLeave, 0))
	}
	p.mu.epoch++
	f.leader, f.term, f.out, f.inbox = leader, term, nil, nil
	for i := range p.mu.slots {
		s := &p.mu.slots[i]
		s.remote = remoteFlowControl{}
		if !s.leaving { // else what it had is void
			p.remoteJoin(i)
		}
	}
}

// remoteJoin tells the leader of a slot, or of its window and that it has room.
func (p *Partition) remoteJoin(i int) {
	s, f := &p.mu.slots[i], &p.mu.remote
	at := &s.remote
	if f.leader == 0 || s.consumer == nil || s.isRemote() {
		return
	}
	if _, ok := s.consumer.Owner.(DeliveryHandler); ok {
		return
	}
	if at.full && at.tells && !at.heard {
		at.hasRoom = true
		return
	}
	if at.number == 0 {
		f.serial++
		at.number = f.serial<<slotNumberBits | uint64(i)
	}
	at.full, at.heard, at.hasRoom = false, false, false
	// A consumer has one window for all partitions. If each leader sent as much, most would come
	// back for want of room.
	window := int64(max(0, s.consumer.Window()))
	b := p.header(msgJoin, at.number, uint64(share(window, len(p.queue.Partitions))))
	// if it cannot be sent, the next link begins anew
	p.peers().Post(f.leader, append(b, s.consumer.Group...))
}

// remoteDetach takes a slot away from the leader. It gives true when the slot stays, for what its
// consumer may still settle.
func (p *Partition) remoteDetach(i int, keep bool) (stays bool) {
	s, f := &p.mu.slots[i], &p.mu.remote
	if f.leader == 0 || s.remote.number == 0 {
		return false
	}
	for t, l := range f.out {
		if l.slot != i {
			continue
		}
		if keep {
			s.leaving, s.remote.hasRoom = true, false
			p.peers().Post(f.leader, append(p.header(msgJoin, s.remote.number, 0), s.consumer.Group...))
			return true
		}
		delete(f.out, t)
	}
	p.peers().Post(f.leader, p.header(msgLeave, s.remote.number))
	return false
}

// remoteSettle tells the leader what became of a message.
func (p *Partition) remoteSettle(t partition.LeaseToken, how Settlement) {
	f := &p.mu.remote
	l, ok := f.out[t]
	if !ok {
		return
	}
	delete(f.out, t)
	p.remoteAnswer(p.mu.slots[l.slot].remote.number, l.term, t, how)
}

func (p *Partition) remoteAnswer(number, term uint64, t partition.LeaseToken, how Settlement) {
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	p.peers().Post(p.mu.remote.leader, p.appendHeader(buf[:0], msgSettle, number, term, uint64(t), uint64(how)))
}

// remotePump hands out what the leader has sent, and gives the consumers that have lost their
// group.
func (p *Partition) remotePump(now int64, out DeliverySink) (lost []*Consumer) {
	f := &p.mu.remote
	f.inbox = slices.DeleteFunc(f.inbox, func(a messageFromLeader) bool {
		at, ok := p.numbered(a.number)
		// ok is false if it has left, and the leader knows
		done := !ok || !p.remoteTake(at, &a, now, out)
		if done && a.buf != nil {
			shortBuffers.Put(a.buf)
		}
		return done
	})
	lost, f.gone = f.gone, nil
	return lost
}

// numbered finds the slot that the leader knows by a number, if somebody has it still.
func (p *Partition) numbered(number uint64) (i int, ok bool) {
	i = int(number & (1<<slotNumberBits - 1))
	return i, number != 0 && i < len(p.mu.slots) && p.mu.slots[i].remote.number == number && p.mu.slots[i].consumer != nil
}

// remoteTake does what an arrival asks for. It gives true for a message that stays until there is
// room.
func (p *Partition) remoteTake(at int, a *messageFromLeader, now int64, out DeliverySink) (stays bool) {
	s, f := &p.mu.slots[at], &p.mu.remote
	turn := &s.remote
	switch {
	case a.kind == msgHeard:
		if turn.tells, turn.heard = true, turn.full; turn.hasRoom {
			p.remoteJoin(at)
		}
	case a.kind == msgLapsed:
		if _, ok := f.out[a.Token]; ok {
			delete(f.out, a.Token)
			o := partition.ExpiringLease{Member: uint64(at), Token: p.stamp(a.Token), Offset: a.Offset, Last: a.last}
			out.Overdue(p, s.consumer, &o, now-p.set.clock.Lag())
		}
	case turn.stays && !s.leaving && now < turn.until(s.consumer):
		p.wakeAt(turn.until(s.consumer))
		return true
	case turn.stays || turn.full || s.leaving:
		turn.stays, turn.since, turn.full = false, 0, true
		p.remoteAnswer(a.number, a.term, a.Token, noRoom)
	default:
		return p.remoteDeliver(at, a, now, out)
	}
	return false
}

// until says when what stays goes back.
func (t *remoteFlowControl) until(c *Consumer) int64 {
	most := int64(turnPause)
	if s := c.Queue.Settings(); s != nil && s.Lease > 0 {
		most = min(most, s.Lease.Milliseconds()/2)
	}
	return min(t.since+most, max(t.since, c.settled.Load())+roomPause)
}

func (p *Partition) remoteDeliver(at int, a *messageFromLeader, now int64, out DeliverySink) (stays bool) {
	s, f := &p.mu.slots[at], &p.mu.remote
	d := a.Delivery
	d.Token = p.stamp(a.Token)
	verdict := out.Deliver(p, s.consumer, &d)
	if verdict == partition.NoRoom {
		if s.remote.stays = true; s.remote.since == 0 {
			s.remote.since = now
		}
		p.wakeAt(s.remote.until(s.consumer))
		return true
	}
	s.remote.since = 0
	switch verdict {
	case partition.Leased:
		if f.out == nil {
			f.out = map[partition.LeaseToken]remoteLease{}
		}
		f.out[a.Token] = remoteLease{at, a.term}
	case partition.Unfit:
		p.remoteAnswer(a.number, a.term, a.Token, Rejected)
	default: // done, or expired on its way
		p.remoteAnswer(a.number, a.term, a.Token, Done)
	}
	return false
}

// fromLeader takes a message of the node that leads.
func (p *Partition) fromLeader(node uint64, kind byte, r *wire.Decoder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := &p.mu.remote
	if f.leader != node {
		return
	}
	a := messageFromLeader{kind: kind, number: r.Uvarint()}
	switch kind {
	case msgMessage, msgLapsed:
		a.term, a.Token, a.Offset = r.Uvarint(), partition.LeaseToken(r.Uvarint()), r.Uvarint()
		if kind == msgLapsed {
			a.last = r.Byte() != 0
		} else {
			a.keep(r)
			readDelivery(r, &a.Delivery)
		}
		if r.Bad {
			return
		}
		// What lapses while it waits for room here is somebody else's.
		here := len(f.inbox)
		if kind == msgLapsed {
			f.inbox = slices.DeleteFunc(f.inbox, func(o messageFromLeader) bool {
				return o.kind == msgMessage && o.Token == a.Token && o.term == a.term
			})
		}
		if len(f.inbox) == here {
			f.inbox = append(f.inbox, a)
		}
	case msgHeard:
		f.inbox = append(f.inbox, a)
	case msgGone:
		i, ok := p.numbered(a.number)
		if !ok {
			return
		}
		f.gone = append(f.gone, p.mu.slots[i].consumer)
	}
	p.Wake()
}

// appendDelivery encodes what a consumer gets to see of a message, behind its offset:
//
//	time uvarint | count uvarint | expires uvarint | QoS and 0x80 if captured u8
//	| topic, properties: length uvarint and bytes | payload
func appendDelivery(b []byte, d *partition.Delivery) []byte {
	m := &d.Message
	b = binary.AppendUvarint(b, uint64(d.Time))
	b = binary.AppendUvarint(b, uint64(d.Count))
	b = binary.AppendUvarint(b, uint64(m.Expires))
	flags := m.QoS
	if m.Captured {
		flags |= 0x80
	}
	b = binary.AppendUvarint(append(b, flags), uint64(len(m.Topic)))
	b = binary.AppendUvarint(append(b, m.Topic...), uint64(len(m.Props)))
	return append(append(b, m.Props...), m.Payload...)
}

// keep has r go on in a copy, which lasts as long as the message waits.
func (a *messageFromLeader) keep(r *wire.Decoder) {
	if n := len(r.Rest); n < len(a.buf)/4 || n > len(a.buf) {
		r.Rest = slices.Clone(r.Rest)
		return
	}
	a.buf = shortBuffers.Get().(*shortBuffer)
	r.Rest = append(a.buf[:0], r.Rest...)
}

// readDelivery decodes one, in place.
func readDelivery(r *wire.Decoder, d *partition.Delivery) {
	d.Time, d.Count = int64(r.Uvarint()), uint32(r.Uvarint())
	m := &d.Message
	m.Expires = int64(r.Uvarint())
	flags := r.Byte()
	m.QoS, m.Captured = flags&3, flags&0x80 != 0
	m.Topic, m.Props = r.Bytes(), r.Bytes()
	m.Payload = r.Rest
}
