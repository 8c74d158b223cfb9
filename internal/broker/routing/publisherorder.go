package routing

import (
	"context"
	"encoding/binary"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// This file keeps a publisher's messages in order when its connection is reattached, that is, moved
// to the next owner of its session. From then on, the new owner routes the client's messages. The
// previous owner may still be buffering earlier messages from that client for a peer's non-durable
// sessions. The new messages must not overtake the buffered ones. See "Message order" in
// docs/design/reattach.md.

// isAlive reports whether peer o counts as alive for the purpose of message order. It returns false
// if the cluster has declared o stopped or dead during the latest link outage, even if o has come
// back since. In that case o has disconnected the clients for which messages were buffered during
// the outage.
func (n *PeerNodes) isAlive(o *peerNode) bool {
	living := n.living.Load()
	return !o.out.declaredDead.Load() && (living == nil || slices.Contains(*living, o.number))
}

// BuffersForLivePeer implements broker.MessagesInTransit.
func (n *PeerNodes) BuffersForLivePeer() bool {
	return slices.ContainsFunc(*n.all.Load(), n.buffersFor)
}

// BuffersFor implements broker.MessagesInTransit.
func (n *PeerNodes) BuffersFor(node uint64) bool {
	o := n.findPeer(node)
	return o != nil && n.buffersFor(o)
}

func (n *PeerNodes) buffersFor(o *peerNode) bool {
	return (o.out.buffering.Load() || o.out.resendReceipt.Load() != 0) && n.isAlive(o) && n.isMember(o)
}

// BuffersMessagesOf implements broker.MessagesInTransit.
func (n *PeerNodes) BuffersMessagesOf(sender uint64) bool {
	return slices.ContainsFunc(*n.all.Load(), func(o *peerNode) bool {
		if !o.out.buffering.Load() || !n.isAlive(o) || !n.isMember(o) {
			return false
		}
		o.out.mu.Lock()
		defer o.out.mu.Unlock()
		_, found := o.out.resend.senders[sender]
		return found
	})
}

// HandOver implements broker.MessagesInTransit. Messages from an outbox are not handed over,
// because the outbox's owner routes them again.
func (n *PeerNodes) HandOver(owners map[uint64]uint64) {
	type frame struct {
		to   *peerNode
		body []byte
	}
	for _, o := range *n.all.Load() {
		var frames []frame
		o.out.mu.Lock()
		b, targets := &o.out.resend, map[uint64]*peerNode{}
		for sender, number := range owners {
			_, isBuffered := b.senders[sender]
			if owner := n.findPeer(number); isBuffered && owner != nil && owner != o && owner.responds() {
				targets[sender] = owner
				delete(b.senders, sender)
			}
		}
		for i := 0; i < len(b.list) && len(targets) > 0; i++ {
			h := &b.list[i]
			if owner := targets[h.m.Sender]; owner != nil && !h.isHandedOver && !h.origin.InOutbox() && !h.from.IsRoutedAgain(h.ticket) {
				h.isHandedOver = true
				head := appendDestination(binary.AppendUvarint(nil, o.number), &remoteRecipients{clean: true, origin: h.origin, timestamp: h.m.Stamp})
				frames = append(frames, frame{owner, slices.Concat(appendHead(head, h.m, h.m.Author, n.b.Now()), h.m.Topic, h.m.Props, h.m.Payload)})
			}
		}
		o.out.mu.Unlock()
		for _, f := range frames {
			f.to.out.sendFrame(frameHandOver, f.body)
		}
	}
}

// handleHandOver sends or buffers a message that a peer could not send to a third node.
func (n *PeerNodes) handleHandOver(r *frameReader) {
	var to broker.LocalRecipients
	var m message.Message
	target := n.findPeer(r.Uvarint())
	r.readDestination(&to)
	if r.readMessage(&m, n.b.Now()); r.Bad || target == nil {
		return
	}
	m.Stamp = to.Stamp
	h := outgoingMessage{m: m.Keep(), origin: to.Origin}
	m.Return()
	o := &target.out
	o.mu.Lock()
	defer o.unlock()
	if !o.direct {
		o.resend.add(h)
		return
	}
	n.sendBuffered(o, h)
	o.stream.Flush()
}

// isMember reports whether peer o belongs to the cluster. A removed peer is declared dead only
// seconds later, and a node that is leaving by then does not learn of that.
func (n *PeerNodes) isMember(o *peerNode) bool {
	others := n.tombstones.others
	return others == nil || slices.Contains(others(), o.number)
}

// fenceDeadPeers drops the messages that are buffered for dead peers. From then on, those buffers
// record only the topics of new messages. It is called when a shard moves to or from this node.
//
// After such a move, one publisher's messages could be split across the resend buffers of two
// nodes. If the dead peer came back, its clients could receive messages from both buffers, out of
// order. The peer does disconnect those clients, but the messages could arrive first.
//
// This node may also have a link to a dead peer for which the shard's other owner has dropped
// messages. A frameFence keeps that peer's clients from receiving the messages after the gap.
func (n *PeerNodes) fenceDeadPeers() {
	ended := n.endedEpochs.Load()
	for _, o := range *n.all.Load() {
		o.out.mu.Lock()
		if o.out.buffering.Load() && !n.isAlive(o) {
			o.out.resend.dropMessages()
		}
		if ended != nil && (*ended)[o.number] > o.out.fencedEpoch {
			o.out.fencedEpoch = (*ended)[o.number]
			o.out.sendFence()
		}
		o.out.unlock()
	}
}

// sendFence sends the latest frameFence, if there is one. The caller must hold mu.
func (ps *peerStream) sendFence() {
	if ps.stream != nil && ps.fencedEpoch != 0 {
		ps.stream.Add(frameFence, binary.AppendUvarint(nil, ps.fencedEpoch))
		ps.stream.Flush()
	}
}

// repeatFence calls sendFence for a new link.
func (ps *peerStream) repeatFence() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.sendFence()
}

// AwaitReceipts implements broker.MessagesInTransit.
func (n *PeerNodes) AwaitReceipts(ctx context.Context) {
	var all []*peerNode
	for _, o := range *n.all.Load() {
		if o.responds() && o.out.sendFrame(frameAskReceipt, nil) {
			all = append(all, o)
		}
	}
	for _, o := range all {
		n.WaitFiltersKnown(ctx, o.number)
	}
}
