package routing

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
)

// Nodes is the replicas.Successor of its node: it hears from the catalog whose epoch is over.

// recentlyTime is how long nobody can have heard much more of a node than who has lost the link to
// it: twice as long as it takes until that counts as dead.
const recentlyTime = 6 * time.Second

// Process implements replicas.Successor.
func (n *Nodes) Process() uint64 { return n.process }

// Down implements replicas.Successor: the epoch of another node is over. What is held for its
// clients still is: if they live they get it before they lose their connections, so that nobody
// sees a gap.
func (n *Nodes) Down(node uint64) {
	n.log.Info("the nodes agree that one of them has stopped, or is dead", "node", node)
	if o := n.known(node); o != nil && !o.out.linked.Load() {
		o.now.Store(nil) // members of groups there count no more
	}
}

// Living implements replicas.Successor.
func (n *Nodes) Living(nodes []uint64, last uint64) {
	n.connects.observe(last + 1<<(64-message.SenderBits)) // see message.SenderOf
	n.living.Store(&nodes)
}

// returnTime is how long a node may be away before members of groups there count as lost, where
// nobody can agree on that: with two nodes, and for a program that knows nothing of epochs.
const returnTime = 3 * time.Second

// mayReturn tells whether clients may live on a node that is away. This one may be the one that is
// cut off, so it does not judge by itself.
func (n *Nodes) mayReturn(o *node) bool {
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

// Inherits implements replicas.Successor.
func (n *Nodes) Inherits(node, process uint64) (now, once bool) {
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

// Settle implements replicas.Successor.
func (n *Nodes) Settle(node uint64) (last uint64) {
	o := n.known(node)
	if o == nil {
		return 0
	}
	n.wills.mu.Lock()
	last = n.wills.ofNode(o).last
	n.wills.mu.Unlock()
	n.publishWills(o, last)
	return last
}

// Settled implements replicas.Successor.
func (n *Nodes) Settled(node, last uint64) {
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

// Vouch implements replicas.Successor.
func (n *Nodes) Vouch() {
	n.vouched.Store(int64(time.Since(n.connects.began)))
	n.b.PublishHeldWills()
}

// Vouched implements broker.Peers.
func (n *Nodes) Vouched() bool {
	at := n.vouched.Load()
	return at != 0 && time.Since(n.connects.began)-time.Duration(at) < vouchedTime
}

// finishTime is how long a node that stops waits for others to have what it has published: one
// whose link is cut is reached over a third one by then, or counts as dead.
const finishTime = 3 * time.Second

// Finish implements replicas.Successor.
func (n *Nodes) Finish() (last uint64, done bool) {
	last = n.connects.next(n.self)
	waits := func(o *node) bool { return o.out.owes() || n.mayReturn(o) }
	for end := time.Now().Add(finishTime); slices.ContainsFunc(*n.all.Load(), waits); time.Sleep(relief) {
		if time.Now().After(end) {
			return last, false
		}
	}
	return last, true
}

// Part implements replicas.Successor.
func (n *Nodes) Part(last uint64) { n.b.Part(last) }

// known gives a node that there has been a link to; nil: there was none.
func (n *Nodes) known(number uint64) *node {
	for _, o := range *n.all.Load() {
		if o.number == number {
			return o
		}
	}
	return nil
}
