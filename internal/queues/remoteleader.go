package queues

import (
	"encoding/binary"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file serves local consumers of a partition whose leader is another node.
//
// The local partition registers each of its consumers with the leader under a slot number. The
// leader treats each of them like a local consumer (see remoteconsumer.go) and sends as many
// messages as the consumer's window allows. On this node, the next Pump passes those messages to
// the consumer, and their settlements are sent back to the leader. When the leader changes or the
// link to it is lost, this node discards its state for that leader, and the consumers register
// again. The leader then redelivers the unsettled messages.

// remoteLeader is the state of a partition whose leader is another node.
type remoteLeader struct {
	leader uint64 // node that the local consumers are registered with; 0 if there is none
	term   uint64
	serial uint64 // counter that makes each consumer registration's number unique
	out    map[partition.LeaseToken]remoteLease
	inbox  []messageFromLeader
	gone   []*Consumer // consumers whose group does not exist on the leader
}

// remoteLease is a message from a remote leader that was delivered to a local client and is not
// settled yet.
type remoteLease struct {
	slot int
	term uint64 // Raft term in which the leader sent the message
}

// remoteFlowControl is the flow control state between a local consumer and a remote leader. If the
// consumer has no room for a message, this node holds the message briefly. It then returns the
// message to the leader, so that other consumers can receive it. Later messages that the leader has
// already sent are returned too, because they would otherwise overtake the returned message.
type remoteFlowControl struct {
	number          uint64 // identifies the consumer to the leader; 0 if not registered
	blocked         bool   // the consumer has no room for the next message
	blockedSince    int64  // when the consumer ran out of room, in Unix milliseconds, or 0
	full            bool   // a message was returned to the leader with noRoom
	barrierReceived bool   // the leader has confirmed noRoom, so no deliveries are in flight
	hasRoom         bool   // the consumer has room again; send msgJoin after the barrier arrives
}

// messageFromLeader is a message from the leader on another node to a consumer of this node.
type messageFromLeader struct {
	kind      byte // msgMessage, msgTransient, msgLeaseExpired, msgAskProgress or msgBarrier
	number    uint64
	term      uint64
	last      bool // final delivery attempt: the message is dead-lettered if processing had begun
	isMissing bool // this node lacks the message that a msgReference has named
	partition.Delivery
	buf *shortBuffer // pooled buffer that holds the message bytes; nil if they were allocated
}

const (
	slotNumberBits = 20 // number of low bits in a slot number that hold the index into slots

	// These values limit how long this node holds a message for a consumer that has no room, in
	// milliseconds. After that, the message is returned to the leader. Holding a message is better
	// than returning it, because a returned message can be delivered out of order: another consumer
	// may already have received later messages.
	//
	// While the consumer keeps settling messages, the limit is min(maxHoldTime, lease/2). A
	// consumer that has settled nothing for stalledHoldTime may be stuck, so the message is then
	// returned for other consumers. stalledHoldTime allows for a busy machine, which can delay a
	// healthy client by several hundred milliseconds.
	stalledHoldTime = 1000
	maxHoldTime     = 15000
	// unorderedHoldTime is the limit for a backlog whose strategy guarantees no order. Holding a
	// message then only saves round trips to the leader while the consumer shares its session's
	// window with other subscriptions.
	unorderedHoldTime = 100

	// noRoom is a Settlement used only between nodes. It acts like Released, and also stops
	// deliveries to the consumer until its next msgJoin.
	noRoom Settlement = 100
	// noPayload is like noRoom, for a msgReference that the consumer's node could not resolve.
	noPayload Settlement = 101
)

func (p *Partition) peers() *replicas.Peers { return p.set.peers }

// header returns the start of a peer message about this partition: the kind, the Raft group and the
// given numbers.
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

// shortBuffer is a pooled buffer for deliveries and settlements between nodes. It avoids an
// allocation per message.
type shortBuffer [mesh.ShortPost]byte

var shortBuffers = sync.Pool{New: func() any { return new(shortBuffer) }}

// handleLeaderChange updates the remoteLeader state after a leadership change. The caller must hold
// p.mu, as must the callers of the functions below.
func (p *Partition) handleLeaderChange(l *replog.Leadership) {
	x, f := p.peers(), &p.mu.remote
	if x == nil {
		return
	}
	node := l.Node
	if node == x.Node() {
		node = 0
	}
	// Keep the current state if the leader and the term are unchanged. Also keep it while there is
	// no leader, because the previous leader may return.
	if node == 0 && !l.Mine || node == f.leader && l.Term == f.term {
		return
	}
	p.resetRemoteLeader(node, l.Term)
}

// resetRemoteLeader discards the state for the previous remote leader and registers the local
// consumers with the new one. The parameter leader is the node number of the new leader, or 0 if
// there is no remote leader.
func (p *Partition) resetRemoteLeader(leader, term uint64) {
	f := &p.mu.remote
	if f.leader != 0 {
		p.peers().Post(f.leader, p.header(msgLeave, 0))
	}
	p.mu.epoch++
	f.leader = leader
	f.term = term
	f.out = nil
	f.inbox = nil
	for i := range p.mu.slots {
		s := &p.mu.slots[i]
		s.remote = remoteFlowControl{}
		if !s.leaving { // a detached consumer stayed only to settle leases, which are now invalid
			p.remoteJoin(i)
		}
	}
}

// remoteJoin registers the consumer in slot i with the remote leader, or updates its window and
// resumes delivery.
func (p *Partition) remoteJoin(i int) {
	s, f := &p.mu.slots[i], &p.mu.remote
	at := &s.remote
	if f.leader == 0 || s.consumer == nil || s.isRemote() {
		return
	}
	if _, ok := s.consumer.Owner.(DeliveryHandler); ok {
		return
	}
	// Clear the flag, because the consumer may have no record of the message that it declined, and
	// would then never call NotifyRoom.
	at.blocked = false
	if at.full && !at.barrierReceived {
		at.hasRoom = true
		return
	}
	if at.number == 0 {
		f.serial++
		at.number = f.serial<<slotNumberBits | uint64(i)
	}
	at.full = false
	at.barrierReceived = false
	at.hasRoom = false
	// A consumer has one window for all partitions, so divide it among them. If each leader sent a
	// full window, most messages would be returned for lack of room. The user does not know the
	// partitions of a backlog, so each of those must be able to fill the window.
	window := int64(max(0, s.consumer.Window()))
	p.sendJoin(s, perPartitionLimit(window, p.queue.Settings().Partitions))
}

// sendJoin sends msgJoin. If that fails, the consumer registers again when the link is back.
func (p *Partition) sendJoin(s *consumerSlot, window int64) {
	b := p.header(msgJoin, s.remote.number, uint64(window))
	b = wire.AppendBytes(wire.AppendBytes(wire.AppendBytes(b, s.consumer.Group), s.consumer.filter), s.consumer.Name)
	p.peers().Post(p.mu.remote.leader, append(binary.AppendUvarint(b, uint64(s.consumer.Since())), 1))
}

// remoteDetach unregisters the consumer in slot i from the remote leader. If keep is set and the
// consumer has unsettled messages, it only stops further deliveries and returns true.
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
			p.sendJoin(s, 0)
			return true
		}
		delete(f.out, t)
	}
	p.peers().Post(f.leader, p.header(msgLeave, s.remote.number))
	return false
}

// returnHeldMessages returns the messages that wait in the inbox for the detached consumer in slot
// i. If the consumer attaches again before the next Pump, they would otherwise overtake the
// messages that it has given back.
func (p *Partition) returnHeldMessages(i int) {
	f, s := &p.mu.remote, &p.mu.slots[i]
	f.inbox = slices.DeleteFunc(f.inbox, func(a messageFromLeader) bool {
		isHeld := a.kind == msgMessage && a.number == s.remote.number
		if isHeld {
			p.returnForLackOfRoom(&s.remote, &a)
		}
		return isHeld
	})
}

// returnForLackOfRoom returns a message to the leader, which then sends a barrier.
func (p *Partition) returnForLackOfRoom(flow *remoteFlowControl, a *messageFromLeader) {
	flow.blocked, flow.blockedSince, flow.full = false, 0, true
	p.sendSettlement(a.number, a.term, a.Token, noRoom, mqtt.Success)
}

// remoteSettle sends the settlement of a message to the remote leader.
func (p *Partition) remoteSettle(t partition.LeaseToken, how Settlement, code mqtt.ReasonCode) {
	f := &p.mu.remote
	l, ok := f.out[t]
	if !ok {
		return
	}
	delete(f.out, t)
	p.sendSettlement(p.mu.slots[l.slot].remote.number, l.term, t, how, code)
}

func (p *Partition) sendSettlement(number, term uint64, t partition.LeaseToken, how Settlement, code mqtt.ReasonCode) {
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	p.peers().Post(p.mu.remote.leader, p.appendHeader(buf[:0], msgSettle, number, term, uint64(t), uint64(how), uint64(code)))
}

// remotePump delivers the messages received from the remote leader, and returns the consumers whose
// group no longer exists.
func (p *Partition) remotePump(now int64, out DeliverySink) (lost []*Consumer) {
	f := &p.mu.remote
	f.inbox = slices.DeleteFunc(f.inbox, func(a messageFromLeader) bool {
		at, ok := p.slotByNumber(a.number)
		// If ok is false, the consumer has left. The leader has already been notified of that, so
		// the message can be discarded.
		done := !ok || !p.processInboxMessage(at, &a, now, out)
		if done && a.buf != nil {
			shortBuffers.Put(a.buf)
		}
		return done
	})
	lost, f.gone = f.gone, nil
	return lost
}

// slotByNumber returns the slot index of the consumer that is registered with the leader under
// number. ok is false if that consumer has left.
func (p *Partition) slotByNumber(number uint64) (i int, ok bool) {
	i = int(number & (1<<slotNumberBits - 1))
	return i, number != 0 && i < len(p.mu.slots) && p.mu.slots[i].remote.number == number && p.mu.slots[i].consumer != nil
}

// processInboxMessage processes a message that the leader sent to a local consumer. The parameter
// at is the consumer's slot index. processInboxMessage returns true if the message must stay in the
// inbox until the consumer has room.
func (p *Partition) processInboxMessage(at int, a *messageFromLeader, now int64, out DeliverySink) (stays bool) {
	s, f := &p.mu.slots[at], &p.mu.remote
	turn := &s.remote
	switch {
	case a.kind == msgTransient:
		out.DeliverTransient(s.consumer, &a.Message)
	case a.kind == msgBarrier:
		turn.barrierReceived = turn.full
		if turn.hasRoom {
			p.remoteJoin(at)
		}
	case a.kind == msgAskProgress:
		idle := now - p.set.clock.Lag() - out.LastSettledAt(s.consumer)
		p.peers().Post(f.leader, p.header(msgProgress, a.number, uint64(max(0, idle))))
	case a.kind == msgLeaseExpired:
		if _, ok := f.out[a.Token]; ok {
			delete(f.out, a.Token)
			o := partition.ExpiringLease{Member: uint64(at), Token: p.stampToken(a.Token), Offset: a.Offset, Last: a.last}
			out.Overdue(p, s.consumer, &o, now-p.set.clock.Lag())
		}
	case turn.blocked && !s.leaving && now < turn.holdDeadline(s.consumer):
		p.wakeAt(turn.holdDeadline(s.consumer))
		return true
	case turn.blocked || turn.full || s.leaving:
		p.returnForLackOfRoom(turn, a)
	case a.isMissing: // later messages return too, and the consumer joins again after the barrier
		turn.full, turn.hasRoom = true, true
		p.sendSettlement(a.number, a.term, a.Token, noPayload, mqtt.Success)
	default:
		return p.remoteDeliver(at, a, now, out)
	}
	return false
}

// holdDeadline returns the node time, in milliseconds, until which a message is held for consumer c
// while c has no room. After that time, the message is returned to the leader.
func (r *remoteFlowControl) holdDeadline(c *Consumer) int64 {
	if c.Queue.IsBacklog() && c.Queue.limits.Load().Dispatch != partition.KeyPipelined {
		return r.blockedSince + unorderedHoldTime
	}
	limit := int64(maxHoldTime)
	if s := c.Queue.Settings(); s != nil && s.Lease > 0 {
		limit = min(limit, s.Lease.Milliseconds()/2)
	}
	return min(r.blockedSince+limit, max(r.blockedSince, c.settledAt.Load())+stalledHoldTime)
}

func (p *Partition) remoteDeliver(at int, a *messageFromLeader, now int64, out DeliverySink) (stays bool) {
	s, f := &p.mu.slots[at], &p.mu.remote
	d := a.Delivery
	d.Token = p.stampToken(a.Token)
	verdict := out.Deliver(p, s.consumer, &d)
	if verdict == partition.NoRoom {
		s.remote.blocked = true
		if s.remote.blockedSince == 0 {
			s.remote.blockedSince = now
		}
		p.wakeAt(s.remote.holdDeadline(s.consumer))
		return true
	}
	s.remote.blockedSince = 0
	switch verdict {
	case partition.Leased:
		if f.out == nil {
			f.out = map[partition.LeaseToken]remoteLease{}
		}
		f.out[a.Token] = remoteLease{at, a.term}
	case partition.Unfit:
		p.sendSettlement(a.number, a.term, a.Token, Rejected, mqtt.Success)
	case partition.Denied:
		p.sendSettlement(a.number, a.term, a.Token, Denied, mqtt.Success)
	default: // the message needs no acknowledgement, or it expired in transit
		p.sendSettlement(a.number, a.term, a.Token, Done, mqtt.Success)
	}
	return false
}

// handleLeaderMessage decodes a peer message from the leader and queues it for the next Pump.
// Unlike the functions above, it acquires p.mu itself.
func (p *Partition) handleLeaderMessage(node uint64, kind byte, r *wire.Decoder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := &p.mu.remote
	if f.leader != node {
		return
	}
	a := messageFromLeader{kind: kind, number: r.Uvarint()}
	switch kind {
	case msgMessage, msgReference, msgLeaseExpired:
		a.term, a.Token, a.Offset = r.Uvarint(), partition.LeaseToken(r.Uvarint()), r.Uvarint()
		switch kind {
		case msgLeaseExpired:
			a.last = r.Byte() != 0
		case msgReference:
			p.resolveReference(&a, r)
		default:
			a.copyBody(r)
			readDelivery(r, &a.Delivery)
		}
		if r.Bad {
			return
		}
		// If the leader reports an expired lease and the leased message is still waiting in the
		// inbox, discard both the message and the report. The leader may already have delivered the
		// message to another consumer.
		here := len(f.inbox)
		if kind == msgLeaseExpired {
			f.inbox = slices.DeleteFunc(f.inbox, func(o messageFromLeader) bool {
				return o.kind == msgMessage && o.Token == a.Token && o.term == a.term
			})
		}
		if len(f.inbox) == here {
			f.inbox = append(f.inbox, a)
		}
	case msgTransient:
		a.copyBody(r)
		if readDelivery(r, &a.Delivery); !r.Bad {
			f.inbox = append(f.inbox, a)
		}
	case msgBarrier, msgAskProgress:
		f.inbox = append(f.inbox, a)
	case msgGroupMissing:
		i, ok := p.slotByNumber(a.number)
		if !ok {
			return
		}
		f.gone = append(f.gone, p.mu.slots[i].consumer)
	}
	p.Wake()
}

// appendDelivery appends the encoding of d, which follows the offset in a msgMessage. The fields
// are:
//
//   - the time at which the message was stored, the delivery count and the expiry time, as
//     uvarints;
//   - one byte that holds the QoS, with the bit 0x80 set if the message was captured, and the
//     partition.Isolation in the bits 0x30;
//   - the topic and the properties, each preceded by its length as a uvarint;
//   - the payload.
func appendDelivery(b []byte, d *partition.Delivery) []byte {
	m := &d.Message
	b = binary.AppendUvarint(b, uint64(d.Time))
	b = binary.AppendUvarint(b, uint64(d.Count))
	b = binary.AppendUvarint(b, uint64(m.Expires))
	flags := m.QoS | byte(d.Isolation)<<4
	if m.Captured {
		flags |= 0x80
	}
	b = binary.AppendUvarint(append(b, flags), uint64(len(m.Topic)))
	b = binary.AppendUvarint(append(b, m.Topic...), uint64(len(m.Props)))
	return append(append(b, m.Props...), m.Payload...)
}

// copyBody replaces the remaining input of r with a copy that stays valid while the message waits
// in the inbox.
func (l *messageFromLeader) copyBody(r *wire.Decoder) {
	r.Rest = append(l.allocate(len(r.Rest)), r.Rest...)
}

// allocate returns an empty buffer with room for n bytes of the message.
func (l *messageFromLeader) allocate(n int) []byte {
	if n < len(l.buf)/4 || n > len(l.buf) {
		return make([]byte, 0, n)
	}
	l.buf = shortBuffers.Get().(*shortBuffer)
	return l.buf[:0]
}

// readDelivery decodes the output of appendDelivery. The byte slices in d alias the input of r.
func readDelivery(r *wire.Decoder, d *partition.Delivery) {
	d.Time, d.Count = int64(r.Uvarint()), uint32(r.Uvarint())
	m := &d.Message
	m.Expires = int64(r.Uvarint())
	flags := r.Byte()
	m.QoS, m.Captured = flags&3, flags&0x80 != 0
	d.Isolation = partition.Isolation(flags >> 4 & 3)
	m.Topic, m.Props = r.Bytes(), r.Bytes()
	m.Payload = r.Rest
}
