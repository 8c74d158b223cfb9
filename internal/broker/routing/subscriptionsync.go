package routing

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// patience is how long a SUBACK waits for nodes to know of the subscription: what they publish
// until they do is missed. It matters for one that is slow, as nobody waits for one whose link has
// ended. It is less than clients commonly wait for an answer.
const patience = 3 * time.Second

// subscriptionSyncWaiter waits until other nodes know this node's filters.
type subscriptionSyncWaiter struct {
	left  atomic.Int32 // nodes that do not, and one while they are asked
	told  atomic.Bool
	then  func()
	timer *time.Timer
}

func (q *subscriptionSyncWaiter) answered() {
	if q.left.Add(-1) == 0 {
		q.timer.Stop()
		q.tell()
	}
}

func (q *subscriptionSyncWaiter) tell() {
	if !q.told.Swap(true) {
		q.then()
	}
}

// pendingSubscriptionSync waits until one node has confirmed a number of changes of filters.
type pendingSubscriptionSync struct {
	changes uint64
	*subscriptionSyncWaiter
}

// WhenKnown implements broker.WorkerPeers.
func (w *forwardingWorker) WhenKnown(then func()) bool {
	var q *subscriptionSyncWaiter
	for _, o := range *w.n.all.Load() {
		o.out.mu.Lock()
		if o.out.stream != nil && o.out.known < o.out.changes {
			if q == nil {
				q = &subscriptionSyncWaiter{then: then}
				q.left.Store(1)
				q.timer = time.AfterFunc(patience, q.tell)
			}
			q.left.Add(1)
			o.out.asking = append(o.out.asking, pendingSubscriptionSync{o.out.changes, q})
		}
		o.out.mu.Unlock()
	}
	if q == nil {
		return false
	}
	q.answered()
	return true
}

// knownPause is the time between two looks of Informed.
const knownPause = 2 * time.Millisecond

// Informed waits until a node knows what was subscribed to here so far, which a SUBACK does only
// for a while. false: there is no link to it, or ctx has ended.
func (n *PeerNodes) Informed(ctx context.Context, number uint64) bool {
	all := *n.all.Load()
	i := slices.IndexFunc(all, func(o *peerNode) bool { return o.number == number })
	if i < 0 {
		return false
	}
	o := &all[i].out
	o.mu.Lock()
	defer o.mu.Unlock()
	link, changes := o.stream, o.changes
	for link != nil && o.stream == link && ctx.Err() == nil {
		if o.known >= changes {
			return true
		}
		o.mu.Unlock()
		time.Sleep(knownPause)
		o.mu.Lock()
	}
	return false
}

// knows hears how many changes of filters the node knows.
func (o *peerStream) knows(changes uint64) {
	o.mu.Lock()
	o.known = changes
	n := 0
	for n < len(o.asking) && o.asking[n].changes <= changes {
		n++
	}
	done := o.asking[:n:n]
	if o.asking = o.asking[n:]; len(o.asking) == 0 {
		o.asking = nil
	}
	o.mu.Unlock()
	for _, q := range done {
		q.answered()
	}
}
