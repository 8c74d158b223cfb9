package routing

import (
	"encoding/binary"
	"errors"
	"math/bits"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// inboundPeerStream receives the messages that one other node forwards. They belong to the
// goroutine of its link.
type inboundPeerStream struct {
	*broker.PeerReceiver
	n    *PeerNodes
	b    *broker.Broker
	from *peerNode
	m    message.Message
	to   broker.LocalRecipients

	link       *cluster.Stream
	cumulative *oldProtocolAcks // of a node that hears of answers in order alone; nil for others
	arrived    uint64           // messages of QoS 1 and 2 that have come by this link
	told       uint64           // of these that the node was told of
	// that have come from its process for clients without a durable session, by whichever links
	clean uint64

	// refusing are shards that a message was not taken for, or that have left, a bit each. What
	// comes is not taken either, until the node begins anew with the first of these.
	refusing atomic.Uint64
}

func (a *inboundPeerStream) init(n *PeerNodes, from *peerNode) {
	a.PeerReceiver, a.n, a.b, a.from = n.b.NewPeerReceiver(from.number), n, n.b, from
}

// begin takes what comes by a new link.
func (a *inboundPeerStream) begin(link *cluster.Stream) {
	a.link, a.arrived, a.told, a.cumulative = link, 0, 0, nil
	if link.Version() < cluster.ResumeProtocol {
		a.cumulative = &oldProtocolAcks{link: link}
	}
}

// turn takes what came at once, and says how much that was.
func (a *inboundPeerStream) turn(take func()) {
	a.Turn(take)
	if a.cumulative != nil {
		a.cumulative.report()
	} else if a.told != a.arrived {
		a.told = a.arrived
		a.link.Add(frameReceived, binary.AppendUvarint(nil, a.told))
		a.link.Flush()
	}
}

// take delivers a message. counted says that the node waits for an answer to those of QoS 1 and 2.
func (a *inboundPeerStream) take(r *frameReader, counted bool) {
	whom := r.destination(&a.to)
	a.to.Seeks = a.cumulative == nil
	m := &a.m
	if r.message(m, a.from.number, a.Now()); r.Bad {
		return
	}
	had := m.Will && (a.from.hadWill(m) || a.n.wills.own.repeats(m))
	if m.QoS == 0 || !counted {
		if had {
			return
		}
		a.deliver(func(broker.PeerDeliveryResult) {})
		return
	}
	if a.arrived++; a.to.Clean {
		a.clean++
	}
	done := ackOwedToPeer{link: a.link, cumulative: a.cumulative, number: a.arrived, refusing: &a.refusing, shards: a.to.Shards, refused: a.to.Shards & a.refusing.Load()}
	done.shares, done.stored = len(a.to.Shares) > 0, a.to.Shards != 0 || a.to.Version != 0 || len(a.to.Shares) > 0
	if a.n.overtaken(&a.to.Origin) {
		done.end(broker.PeerDeliveryResult{Err: errOvertaken})
		return
	}
	if whom&toAsk != 0 {
		a.answer(&done)
		return
	}
	if had || m.Will && a.to.Shards != 0 && a.repeatsWill(&done, whom&sentAgain != 0) {
		done.end(broker.PeerDeliveryResult{})
		return
	}
	a.to.Shards &^= done.refused
	o, waits := a.deliver(func(o broker.PeerDeliveryResult) { done.end(o) })
	if refused := done.refused | o.Elsewhere; refused != 0 {
		a.refusing.Or(refused)
	}
	if !waits {
		done.end(o)
	}
}

// repeatsWill tells whether the will that was read is left out, as its shard has been given it.
// While nobody knows whether the shard will keep it, it is refused: so it comes once more.
func (a *inboundPeerStream) repeatsWill(done *ackOwedToPeer, again bool) bool {
	wills, key := &a.n.wills.stored, storedKey(&a.m, done.shards)
	switch wills.admit(key, again) {
	case willIsNew:
		done.wills, done.will = wills, key
		return false
	case willIsPending:
		done.refused = done.shards
		a.refusing.Or(done.shards)
	}
	return true
}

// deliver is Deliver of the message that was read, but for clients whose sessions are not durable
// if it is a will that they have had. Durable ones may have been elsewhere then, and get it.
func (a *inboundPeerStream) deliver(then func(broker.PeerDeliveryResult)) (broker.PeerDeliveryResult, bool) {
	if heard := &a.n.wills.heard; a.m.Will && a.to.Clean {
		a.to.Clean = !heard.repeats(&a.m)
		heard.note(&a.m)
		if a.m.Sender&inherited != 0 {
			a.n.wills.inherited.add(willKey(&a.m))
		}
	}
	return a.Deliver(&a.m, &a.to, then)
}

// ackOwedToPeer is a received message that has not been acknowledged to the sending node yet.
type ackOwedToPeer struct {
	link            *cluster.Stream // it came by this one: the next has numbers of its own
	cumulative      *oldProtocolAcks
	number          uint64
	refusing        *atomic.Uint64
	shards, refused uint64       // that it is for, and of these those that it was not taken for
	shares, stored  bool         // it is for members of groups; the node is told of it alone
	wills           *storedWills // are told what has become of a will for shards; nil: it is none
	will            uint64       // its key
}

// end tells the node what has become of the message.
func (d *ackOwedToPeer) end(o broker.PeerDeliveryResult) {
	a, lost := forwardResult{left: d.refused | o.Elsewhere, missed: o.Missed}, isLost(o.Err)
	if lost {
		a.left = d.shards
		d.refusing.Or(d.shards)
	}
	if d.wills != nil {
		d.wills.settle(d.will, o.Err == nil && a.left == 0)
	}
	a.unknown = o.Err != nil && (!lost || d.shares || d.shards == 0)
	switch {
	case d.cumulative != nil:
		d.cumulative.end(d.number, &a)
		d.cumulative.report()
	case d.stored:
		d.link.Add(frameDone, a.append(binary.AppendUvarint(nil, d.number)))
		d.link.Flush()
	}
}

// answer says whether a shard has had the message that a node asks about.
func (a *inboundPeerStream) answer(d *ackOwedToPeer) {
	if d.refused != 0 {
		d.end(broker.PeerDeliveryResult{})
		return
	}
	a.b.Delivered(a.to.Origin, bits.TrailingZeros64(d.shards), false, func(err error) {
		if err != nil && !errors.Is(err, broker.ErrDelivered) {
			err = sessionstore.ErrLost
		}
		d.end(broker.PeerDeliveryResult{Err: err})
	})
}

// destination reads what appendDestination has written, and gives its bits.
func (r *frameReader) destination(to *broker.LocalRecipients) (whom byte) {
	whom = r.Byte()
	r.Byte() // nodes of version 5 counted here how often a message was handed on
	to.Clean, to.Version, to.Shares = whom&toClean != 0, r.Uvarint(), to.Shares[:0]
	to.Shards, to.Origin = 0, sessionstore.OutboxOrigin{}
	if whom&toKept != 0 {
		if b := r.Take(8); b != nil {
			to.Shards = binary.LittleEndian.Uint64(b)
		}
	}
	if whom&fromOutbox != 0 {
		to.Origin = sessionstore.OutboxOrigin{Shard: int(r.Byte()), Lane: uint16(r.Uvarint()), Seq: r.Uvarint(), Floor: r.Uvarint()}
		r.Bad = r.Bad || to.Origin.Shard >= sessionstore.Shards
	}
	if whom&ofTerm != 0 {
		to.Origin.Term = r.Uvarint()
	}
	if to.Stamp = 0; whom&stamped != 0 {
		if b := r.Take(8); b != nil {
			to.Stamp = message.NodeTimestamp(binary.LittleEndian.Uint64(b))
		}
	}
	for n := r.Uvarint(); n > 0 && !r.Bad; n-- {
		to.Shares = append(to.Shares, broker.SharedGroupKey{Group: r.Text(), Filter: r.Text()})
	}
	return whom
}

// message reads what appendHead has begun, from a node. It is a borrowed one.
func (r *frameReader) message(m *message.Message, node uint64, now int64) {
	flags := r.Byte()
	*m = message.Message{QoS: flags & flagQoS, Retain: flags&flagRetain != 0, Will: flags&flagWill != 0, Sender: r.Uvarint()}
	if !m.Will {
		m.Sender = foreign(node, m.Sender)
	}
	if flags&flagAuthor != 0 {
		m.Author = r.Text()
	}
	if flags&flagExpires != 0 {
		m.Expires = now + int64(r.Uvarint())
	}
	topic, props := r.Uvarint(), r.Uvarint()
	m.Topic, m.Props, m.Payload = r.Take(topic), r.Take(props), r.Rest
	r.Bad = r.Bad || len(m.Topic) == 0 || m.QoS > 2
}

// foreign gives a publisher of another node a number that no client of this one has.
func foreign(node, sender uint64) uint64 {
	high, low := bits.Mul64(node^0x9e3779b97f4a7c15, sender^0xd1b54a32d192ed03)
	return 1<<(message.SenderBits-1) | (high^low)&(1<<(message.SenderBits-1)-1)
}
