package routing

import (
	"slices"
	"time"
)

// This file implements replicas.DeadNodeHandler. Through that interface, PeerNodes is notified when
// the catalog records that a node's epoch has ended, which means that the node has stopped or has
// been declared dead.

// clientListFreshTime is how long this node's copy of a peer's client list counts as current after
// the link closes. Within that time, no other node can have a much newer copy. The value is twice
// the time that the cluster takes to declare an unreachable node dead.
const clientListFreshTime = 6 * time.Second

// Process implements replicas.DeadNodeHandler.
func (n *PeerNodes) Process() uint64 { return n.process }

// EpochEnded implements replicas.DeadNodeHandler. It is called when a peer has stopped or has been
// declared dead. Of the messages that are buffered for the peer's clients, only the topics are
// kept. If the peer comes back, the subscribers of those topics are disconnected before they
// receive a later message.
func (n *PeerNodes) EpochEnded(node uint64) {
	n.log.Info("the cluster marked a node as stopped or dead", "node", node)
	o := n.findPeer(node)
	if o == nil {
		return
	}
	n.wills.recordEpochEnd(o)
	o.missed.take()
	for _, survivor := range *n.all.Load() {
		if survivor != o {
			survivor.owesDigest.Store(true)
		}
	}
	if !o.out.linked.Load() {
		o.filters.Store(nil) // ignore the peer's shared subscription members from now on
		n.b.DetachProxied(node)
		if n.onNodeDown != nil {
			n.onNodeDown(node)
		}
	}
	if o.out.buffering.Load() {
		o.out.declaredDead.Store(true)
		// Drop the buffered messages, because the peer will disconnect its clients anyway. While a
		// message from an outbox is buffered, it stays in that outbox. The outbox's next owner
		// would route it again, to subscriptions that were made long after it was published.
		o.out.mu.Lock()
		if o.out.buffering.Load() {
			o.out.resend.dropMessages()
		}
		o.out.unlock()
	}
}

// reconcileProxied is called when a peer links again and names its process. The sockets that it
// proxied before are still open only if the process is the same.
func (n *PeerNodes) reconcileProxied(o *peerNode, process uint64) {
	if o.process == process {
		n.b.SetLastAlive(o.number, 0)
	} else {
		n.b.DetachProxied(o.number)
	}
}

// OnNodeDown sets a function that is called when an unreachable peer is declared stopped or dead.
// OnNodeDown must be called before Start.
func (n *PeerNodes) OnNodeDown(report func(node uint64)) { n.onNodeDown = report }

// NextConnectionNumber returns a number above that of every connection known to this node.
func (n *PeerNodes) NextConnectionNumber() uint64 { return n.connects.next(n.self) }

// SetEpochs implements replicas.DeadNodeHandler.
func (n *PeerNodes) SetEpochs(own uint64, ended map[uint64]uint64) {
	n.epoch.Store(own)
	n.endedEpochs.Store(&ended)
}

// SetLiveNodes implements replicas.DeadNodeHandler.
func (n *PeerNodes) SetLiveNodes(nodes []uint64, last uint64) {
	n.connects.observe(last)
	n.living.Store(&nodes)
	n.b.Presence.SetLiveNodes(n.self, nodes)
}

// returnTime is how long a node may be unreachable before the shared subscription members on that
// node are considered lost. It applies only if the catalog cannot declare the node dead, as in a
// cluster of two nodes.
const returnTime = 3 * time.Second

// mayReturn reports whether peer o is unreachable but may still have live clients. A broken link
// does not show which of the two nodes a network partition has isolated. Where possible, mayReturn
// therefore relies on the catalog's list of live nodes.
func (n *PeerNodes) mayReturn(o *peerNode) bool {
	away, since := o.out.downSince()
	others, living := n.tombstones.others, n.living.Load()
	switch {
	case !away:
		return false
	case others != nil && len(others()) > 1 && living != nil && n.wills.hasSeen(o):
		return slices.Contains(*living, o.number)
	}
	return time.Since(since) < returnTime
}

// HasClientState implements replicas.DeadNodeHandler.
func (n *PeerNodes) HasClientState(node, process uint64) (now, once bool) {
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	for o, t := range w.nodes {
		if o.number == node && t.completeProcess == process {
			return t.downSince.IsZero() || time.Since(t.downSince) < clientListFreshTime, true
		}
	}
	return false, false
}

// ProcessReplaced implements replicas.DeadNodeHandler.
func (n *PeerNodes) ProcessReplaced(node, process uint64) bool {
	n.wills.mu.Lock()
	defer n.wills.mu.Unlock()
	t := n.wills.nodes[n.findPeer(node)]
	return t != nil && t.completeProcess == process && t.newest != process
}

// SettleNode implements replicas.DeadNodeHandler.
func (n *PeerNodes) SettleNode(node, process uint64) (last uint64, done bool) {
	o := n.findPeer(node)
	if o == nil {
		return 0, true
	}
	if o.isSettling.Load() {
		return 0, false
	}
	n.wills.mu.Lock()
	last = n.wills.ofNode(o).last
	n.wills.mu.Unlock()
	clientIDs := n.wills.clients(o, last)
	if len(clientIDs) == 0 {
		return last, true
	}
	if n.awaitsClientLists() {
		return 0, false
	}
	fence := n.passWillFence(node)
	if fence == nil {
		return 0, false
	}
	wills := &inheritedWills{
		n: n, of: o, process: process, clientIDs: clientIDs, lastNumber: last,
		lastAlive: n.wills.findLastAlive(o, fence.version), fence: fence.version,
	}
	if wills.hasReturned() {
		return last, wills.publishAll(clientIDs)
	}
	o.isSettling.Store(true)
	wills.schedule()
	return last, !o.isSettling.Load() && len(n.wills.clients(o, last)) == 0
}

// NodeSettled implements replicas.DeadNodeHandler.
func (n *PeerNodes) NodeSettled(node, last uint64) {
	n.node(node).settled.Store(last)
	delete(n.willFences, node)
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.byClient {
		w.deleteIf(id, func(e remoteWill) bool { return e.by.number == node && e.number <= last })
	}
}

// confirmedAliveTime is how long a call to ConfirmAlive remains valid. It is longer than the
// interval between calls, and shorter than the time after which a node is declared dead.
const confirmedAliveTime = 2 * time.Second

// awaitsClientLists reports whether some live peer has not yet sent its list of connected clients.
//
// Until all lists have arrived, this node must not publish deferred wills or the wills of a dead
// node's clients. A client may have reconnected to a peer whose list is missing, and its old will
// would then be published after its newer messages.
//
// The wait needs no timeout. A peer that cannot be reached, even through a third node, is soon
// declared dead.
func (n *PeerNodes) awaitsClientLists() bool {
	unheard := func(node uint64) bool { return node != n.self && !n.wills.knowsClientsOf(n.findPeer(node)) }
	return slices.ContainsFunc(*n.living.Load(), unheard)
}

// ConfirmAlive implements replicas.DeadNodeHandler.
func (n *PeerNodes) ConfirmAlive() {
	n.confirmedAliveAt.Store(int64(time.Since(n.connects.began)))
	if !n.b.Wills.HasHeld() || n.awaitsClientLists() {
		delete(n.willFences, n.self)
	} else if fence := n.passWillFence(n.self); fence != nil {
		n.b.Wills.PublishHeld(fence.began)
	}
}

// IsConfirmedAlive implements broker.PeerHealth.
func (n *PeerNodes) IsConfirmedAlive() bool {
	at := n.confirmedAliveAt.Load()
	return at != 0 && time.Since(n.connects.began)-time.Duration(at) < confirmedAliveTime
}

// finishTime is how long a stopping node waits for its published messages to reach its peers. It is
// long enough for a peer whose link is down to be either reached through a third node or declared
// dead.
const finishTime = 3 * time.Second

// FlushForShutdown implements replicas.DeadNodeHandler.
func (n *PeerNodes) FlushForShutdown() (last uint64, done bool) {
	last = n.connects.next(n.self)
	waits := func(o *peerNode) bool { return o.out.hasPending() || n.mayReturn(o) }
	for end := time.Now().Add(finishTime); slices.ContainsFunc(*n.all.Load(), waits); time.Sleep(drainPollInterval) {
		if time.Now().After(end) {
			return last, false
		}
	}
	return last, !n.b.Wills.HasHeld() && !n.b.Wills.HasUnrouted() // or a peer publishes them
}

// HasLinkedMajority reports whether two conditions hold: this node and its linked peers form a
// majority, and the cluster has recently confirmed that this node is alive. It returns false if
// there are no peers, or if the receiver is nil.
func (n *PeerNodes) HasLinkedMajority() bool {
	if n == nil || n.tombstones.others == nil {
		return false
	}
	return len(n.tombstones.others()) > 0 && !n.IsInMinority() && n.IsConfirmedAlive()
}

// IsInMinority implements broker.PeerHealth.
func (n *PeerNodes) IsInMinority() bool {
	linked := 0
	for _, o := range *n.all.Load() {
		if o.out.linked.Load() {
			linked++
		}
	}
	return n.tombstones.others != nil && 2*linked < len(n.tombstones.others())
}

// DisconnectClients implements replicas.DeadNodeHandler.
func (n *PeerNodes) DisconnectClients(last uint64) { n.b.DisconnectNonDurable(last) }

// findPeer returns the peer with the given node number, or nil if it is not known.
func (n *PeerNodes) findPeer(number uint64) *peerNode {
	for _, o := range *n.all.Load() {
		if o.number == number {
			return o
		}
	}
	return nil
}
