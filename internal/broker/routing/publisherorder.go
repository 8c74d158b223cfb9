package routing

import (
	"context"
	"slices"
)

// After a connection is reattached, another node routes the messages that its client publishes. The
// previous node may still be buffering earlier messages from that client for a peer's non-durable
// sessions. The new messages must not overtake the buffered ones. See "Message order" in
// docs/design/reattach.md.

// isAlive returns false if the cluster has declared o stopped or dead. If o has come back since
// then, it still counts as dead as far as the messages buffered during its outage are concerned,
// because o has disconnected their recipients.
func (n *PeerNodes) isAlive(o *peerNode) bool {
	living := n.living.Load()
	return !o.out.declaredDead.Load() && (living == nil || slices.Contains(*living, o.number))
}

// BuffersForLivePeer implements broker.Peers.
func (n *PeerNodes) BuffersForLivePeer() bool {
	return slices.ContainsFunc(*n.all.Load(), func(o *peerNode) bool {
		return (o.out.buffering.Load() || o.out.resendReceipt.Load() != 0) && n.isAlive(o)
	})
}

// dropBuffersOfDeadPeers drops the messages that are buffered for dead peers, and makes those
// buffers record only topics from now on. It is called when a shard moves to or from this node.
//
// After such a move, one publisher's messages could be split across the resend buffers of two
// nodes. A dead peer that comes back disconnects its clients, but until it has done so, they must
// not receive messages from both buffers.
func (n *PeerNodes) dropBuffersOfDeadPeers() {
	for _, o := range *n.all.Load() {
		o.out.mu.Lock()
		if o.out.buffering.Load() && !n.isAlive(o) {
			o.out.resend.dropMessages()
		}
		o.out.unlock()
	}
}

// AwaitReceipts implements broker.Peers.
func (n *PeerNodes) AwaitReceipts(ctx context.Context) {
	all := *n.all.Load()
	for _, o := range all {
		o.out.mu.Lock()
		if o.out.stream != nil {
			o.out.requestReceipt()
			o.out.stream.Flush()
		}
		o.out.mu.Unlock()
	}
	for _, o := range all {
		n.WaitFiltersKnown(ctx, o.number)
	}
}
