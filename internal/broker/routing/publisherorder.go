package routing

import (
	"context"
	"slices"
)

// After a connection is reattached, another node routes its messages. These messages must not
// overtake the ones that the previous node still buffers for a peer's non-durable sessions. See
// "Message order" in docs/design/reattach.md.

// isAlive returns false if the cluster has declared o stopped or dead. A peer that has returned
// since then still counts as dead for the messages buffered during its outage, because the peer has
// disconnected the recipients of those messages.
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

// dropBuffersOfDeadPeers is called when a shard moves to or from this node. It makes the resend
// buffers for dead peers record only topics. When a dead peer returns, its clients are
// disconnected. Until then, those clients must not receive one publisher's messages from the
// buffers of two nodes.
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
