package routing

import (
	"context"
	"slices"
)

// After a connection is reattached, another node routes its messages. They must not overtake the
// ones that the previous node still has for a peer's non-durable sessions. See "Message order" in
// docs/design/reattach.md.

// isAlive reports whether the cluster has not declared o stopped or dead. A peer that has returned
// counts as dead for the messages of that outage, because it has disconnected their recipients.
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
// buffers for dead peers record only topics. The clients of such a peer are disconnected when it
// returns, and must not receive a publisher's messages from two buffers before that.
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
