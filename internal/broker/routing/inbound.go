package routing

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// inboundPeerStream receives the messages that one peer forwards to this node. It is used by the
// goroutine of that peer's link.
type inboundPeerStream struct {
	*broker.PeerReceiver
	n        *PeerNodes
	b        *broker.Broker
	from     *peerNode
	parallel parallelDelivery

	link    *mesh.Stream
	arrived uint64 // count of the numbered messages received on this link
	acked   uint64 // value of arrived that was last acknowledged to the peer
	// clean counts the QoS 1 and 2 messages that the peer's current process has sent to this node's
	// non-durable sessions. The count includes messages received on earlier links.
	clean uint64

	// refusing is a bit mask of the shards that have rejected a message or that this node no longer
	// serves. To preserve order, later messages for these shards are rejected too. A shard's bit is
	// cleared when the peer sends frameResume. The peer then resends its messages, starting with
	// the first rejected one.
	refusing atomic.Uint64
}

func (s *inboundPeerStream) init(n *PeerNodes, from *peerNode) {
	s.PeerReceiver, s.n, s.b, s.from = n.b.NewPeerReceiver(from.number), n, n.b, from
	s.parallel.maxReceivers, s.parallel.messagesEach = n.b.PeerParallelism()
}

// begin resets the per-link state for a new link.
func (s *inboundPeerStream) begin(link *mesh.Stream) {
	s.link = link
	s.arrived = 0
	s.acked = 0
}

// runTurn runs the callback, which processes a batch of frames, as one turn. It then reports to the
// peer how many messages have been received so far.
func (s *inboundPeerStream) runTurn(take func()) {
	s.Turn(func() {
		take()
		s.deliverBatch()
	})
	if s.acked != s.arrived {
		s.acked = s.arrived
		s.link.Add(frameReceived, binary.AppendUvarint(nil, s.acked))
		s.link.Flush()
	}
}

// inboundMessage is a forwarded message. It borrows the bytes of its frame.
type inboundMessage struct {
	m      message.Message
	to     broker.LocalRecipients
	tried  uint64 // see PeerNodes.relayToGroup
	number uint64 // on the link; 0 if the peer expects no acknowledgement
}

// handlePublishFrame decodes a forwarded message, and delivers it at once or in the next call of
// deliverBatch. isLive is true for a framePublish. tried is 0 unless the frame is a frameRelayed.
func (s *inboundPeerStream) handlePublishFrame(r *frameReader, isLive bool, tried uint64) {
	x := s.parallel.next()
	x.tried = tried
	whom := r.readDestination(&x.to)
	x.to.Live = isLive
	x.number = 0
	r.readMessage(&x.m, s.Now())
	if r.Bad {
		return
	}
	if whom&numbered != 0 {
		s.arrived++
		x.number = s.arrived
		if x.to.Clean {
			s.clean++
		}
	}
	if s.parallel.maxReceivers > 1 && x.isIndependent() {
		s.parallel.count++
		return
	}
	s.deliverBatch()
	s.deliver(s.PeerReceiver, x)
}

// deliver delivers a message within a turn of r.
func (s *inboundPeerStream) deliver(r *broker.PeerReceiver, x *inboundMessage) {
	to := &x.to
	skip := s.from.willAlreadyPublished(&to.Origin)
	if x.number == 0 {
		if skip {
			return
		}
		o, _ := r.Deliver(&x.m, to, func() func(broker.PeerDeliveryResult) { return func(broker.PeerDeliveryResult) {} })
		for _, missed := range o.Missed {
			s.n.relayToGroup(&x.m, to.SharedGroups[missed], x.tried)
		}
		return
	}
	done := ackOwedToPeer{link: s.link, number: x.number, stream: s, shards: to.Shards, refused: to.Shards & s.refusing.Load()}
	done.forSharedGroups = len(to.SharedGroups) > 0
	done.stored = to.Shards != 0 || to.Version != 0 || done.forSharedGroups
	if s.n.isStaleOrigin(&to.Origin) {
		done.sendResult(broker.PeerDeliveryResult{Err: errStaleOrigin})
		return
	}
	if skip {
		done.sendResult(broker.PeerDeliveryResult{})
		return
	}
	to.Shards &^= done.refused
	o, waits := r.Deliver(&x.m, to, func() func(broker.PeerDeliveryResult) {
		// Copy done, so that it moves to the heap only if a callback is needed.
		kept := done
		return kept.sendResult
	})
	if refused := done.refused | o.UnservedShards; refused != 0 {
		s.refusing.Or(refused)
	}
	if !waits {
		done.sendResult(o)
	}
}

// ackOwedToPeer is a received message that has not been acknowledged to the sending node yet.
type ackOwedToPeer struct {
	link   *mesh.Stream // link the message arrived on; message numbers are per link
	number uint64
	stream *inboundPeerStream
	// The shards field is a bit mask of the message's destination shards. The refused field is a
	// bit mask of the shards that rejected the message.
	shards, refused uint64
	// forSharedGroups is set if the message is addressed to shared subscription groups. The
	// "stored" field is set if the peer expects a result for this particular message (frameDone),
	// in addition to the count of received messages.
	forSharedGroups, stored bool
}

// sendResult records the outcome of the delivery and, if the peer expects an individual result,
// sends it.
func (p *ackOwedToPeer) sendResult(o broker.PeerDeliveryResult) {
	a, lost := forwardResult{left: p.refused | o.UnservedShards, missed: o.Missed}, isLost(o.Err)
	if lost {
		a.left = p.shards
		p.stream.refusing.Or(p.shards)
	}
	a.unknown = o.Err != nil && (!lost || p.forSharedGroups || p.shards == 0)
	a.refused = o.Err != nil && !lost && !errors.Is(o.Err, errStaleOrigin)
	a.notRetained = o.NotRetained
	if p.stored {
		p.stream.parallel.sendResult(p.link, a.append(binary.AppendUvarint(nil, p.number)))
	}
}

// readDestination decodes the output of appendDestination into dst and returns the destination
// flags.
func (r *frameReader) readDestination(dst *broker.LocalRecipients) (whom byte) {
	whom = r.Byte()
	dst.Clean, dst.Version, dst.SharedGroups = whom&toClean != 0, r.Uvarint(), dst.SharedGroups[:0]
	dst.Shards = 0
	dst.Unmatched = 0
	dst.Origin = sessionstore.OutboxOrigin{}
	if dst.Version != 0 {
		dst.Unmatched = r.Uvarint()
	}
	if whom&toShards != 0 {
		if b := r.Take(8); b != nil {
			dst.Shards = binary.LittleEndian.Uint64(b)
		}
	}
	if whom&fromOutbox != 0 {
		dst.Origin = sessionstore.OutboxOrigin{Shard: int(r.Byte()), Lane: uint16(r.Uvarint()), Seq: r.Uvarint(), Floor: r.Uvarint()}
		r.Bad = r.Bad || dst.Origin.Shard >= sessionstore.Shards
	}
	if whom&hasTerm != 0 {
		dst.Origin.Term = r.Uvarint()
	}
	dst.Stamp = 0
	if whom&stamped != 0 {
		if b := r.Take(8); b != nil {
			dst.Stamp = message.NodeTimestamp(binary.LittleEndian.Uint64(b))
		}
	}
	for n := r.Uvarint(); n > 0 && !r.Bad; n-- {
		// The previous message was usually for the same groups, so its strings are reused.
		i := len(dst.SharedGroups)
		dst.SharedGroups = slices.Grow(dst.SharedGroups, 1)[:i+1]
		if key, group, filter := &dst.SharedGroups[i], r.Bytes(), r.Bytes(); key.Group != string(group) || key.Filter != string(filter) {
			*key = broker.SharedGroupKey{Group: string(group), Filter: string(filter)}
		}
	}
	return whom
}

// readMessage decodes a message into m; see appendHead for the format. The
// message borrows the bytes of the frame.
func (r *frameReader) readMessage(m *message.Message, now int64) {
	flags := r.Byte()
	*m = message.Message{QoS: flags & flagQoS, Retain: flags&flagRetain != 0, Sender: r.Uvarint()}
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
