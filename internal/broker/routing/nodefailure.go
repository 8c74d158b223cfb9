package routing

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
)

// Nodes is the replicas.DeadNodeHandler of its node: it hears from the catalog whose epoch is over.

// recentlyTime is how long nobody can have heard much more of a node than who has lost the link to
// it: twice as long as it takes until that counts as dead.
const recentlyTime = 6 * time.Second

// Process implements replicas.DeadNodeHandler.
func (n *PeerNodes) Process() uint64 { return n.process }

// Down implements replicas.DeadNodeHandler: the epoch of another node is over. What is held for its
// clients still is: if they live they get it before they lose their connections, so that nobody
// sees a gap.
func (n *PeerNodes) Down(node uint64) {
	n.log.Info("the nodes agree that one of them has stopped, or is dead", "node", node)
	if o := n.known(node); o != nil && !o.out.linked.Load() {
		o.now.Store(nil) // members of groups there count no more
	}
}

// Living implements replicas.DeadNodeHandler.
func (n *PeerNodes) Living(nodes []uint64, last uint64) {
	n.connects.observe(last + 1<<(64-message.SenderBits)) // see message.SenderOf
	n.living.Store(&nodes)
}

// returnTime is how long a node may be away before members of groups there count as lost, where
// nobody can agree on that: with two nodes, and for a program that knows nothing of epochs.
const returnTime = 3 * time.Second

// mayReturn tells whether clients may live on a node that is away. This one may be the one that is
// cut off, so it does not judge by itself.
func (n *PeerNodes) mayReturn(o *peerNode) bool {
	away, since := o.out.away()
	others, living := n.tombstones.others, n.living.Load()
	switch {
	case !away:
		return false
	case others != nil && len(others()) > 1 && living != nil && n.wills.knowsEpochs(o):
		return slices.Contains(*living, o.number)
	}
	return time.Since(since) < returnTime
}

// Inherits implements replicas.DeadNodeHandler.
func (n *PeerNodes) Inherits(node, process uint64) (now, once bool) {
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	for o, t := range w.nodes {
		if o.number == node && t.whole == process {
			return t.away.IsZero() || time.Since(t.away) < recentlyTime, true
		}
	}
	return false, false
}

// Replaced implements replicas.DeadNodeHandler.
func (n *PeerNodes) Replaced(node, process uint64) bool {
	n.wills.mu.Lock()
	defer n.wills.mu.Unlock()
	t := n.wills.nodes[n.known(node)]
	return t != nil && t.whole == process && t.newest != process
}

// Settle implements replicas.DeadNodeHandler.
func (n *PeerNodes) Settle(node uint64) (last uint64, done bool) {
	o := n.known(node)
	if o == nil {
		return 0, true
	}
	n.wills.mu.Lock()
	last = n.wills.ofNode(o).last
	n.wills.mu.Unlock()
	if n.listens() && len(n.wills.clients(o, last)) > 0 {
		return 0, false
	}
	n.publishWills(o, last)
	return last, true
}

// Settled implements replicas.DeadNodeHandler.
func (n *PeerNodes) Settled(node, last uint64) {
	n.node(node).settled.Store(last)
	w := &n.wills
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, e := range w.of {
		if e.by.number == node && e.number <= last {
			delete(w.of, id)
		}
	}
}

// vouchedTime is how long Vouch counts: less than it takes until a node counts as dead, and more
// than there is between two.
const vouchedTime = 2 * time.Second

// listens tells whether wills that were held or inherited wait on. Their clients may have gone to
// any other node, and said there that they are back: the will would come after that. It needs no
// time limit: a node that is not reached, even over a third one, soon counts as dead.
func (n *PeerNodes) listens() bool {
	unheard := func(node uint64) bool { return node != n.self && !n.wills.knowsClientsOf(n.known(node)) }
	return slices.ContainsFunc(*n.living.Load(), unheard)
}

// Vouch implements replicas.DeadNodeHandler.
func (n *PeerNodes) Vouch() {
	n.vouched.Store(int64(time.Since(n.connects.began)))
	if !n.listens() {
		n.b.PublishHeldWills()
	}
}

// Vouched implements broker.Peers.
func (n *PeerNodes) Vouched() bool {
	at := n.vouched.Load()
	return at != 0 && time.Since(n.connects.began)-time.Duration(at) < vouchedTime
}

// finishTime is how long a node that stops waits for others to have what it has published: one
// whose link is cut is reached over a third one by then, or counts as dead.
const finishTime = 3 * time.Second

// Finish implements replicas.DeadNodeHandler.
func (n *PeerNodes) Finish() (last uint64, done bool) {
	last = n.connects.next(n.self)
	waits := func(o *peerNode) bool { return o.out.owes() || n.mayReturn(o) }
	for end := time.Now().Add(finishTime); slices.ContainsFunc(*n.all.Load(), waits); time.Sleep(relief) {
		if time.Now().After(end) {
			return last, false
		}
	}
	return last, true
}

// Part implements replicas.DeadNodeHandler.
func (n *PeerNodes) Part(last uint64) { n.b.Part(last) }

// known gives a node that there has been a link to; nil: there was none.
func (n *PeerNodes) known(number uint64) *peerNode {
	for _, o := range *n.all.Load() {
		if o.number == number {
			return o
		}
	}
	return nil
}
