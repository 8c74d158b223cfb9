package routing

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// subscriptionSyncTimeout is the maximum time that a SUBACK waits for peers to learn of the
// subscription. Until a peer has learned of it, the client misses the messages that are published
// on that peer. The timeout matters only if a peer is slow, because the wait for a peer also ends
// when its link closes. The value is shorter than common client timeouts.
const subscriptionSyncTimeout = 3 * time.Second

// subscriptionSyncWaiter waits until other nodes know this node's filters.
type subscriptionSyncWaiter struct {
	left     atomic.Int32 // peers that have not acknowledged, plus one during setup
	notified atomic.Bool
	done     func()
	timer    *time.Timer
}

func (w *subscriptionSyncWaiter) recordAck() {
	if w.left.Add(-1) == 0 {
		w.timer.Stop()
		w.notify()
	}
}

func (w *subscriptionSyncWaiter) notify() {
	if !w.notified.Swap(true) {
		w.done()
	}
}

// pendingSubscriptionSync is a wait for one peer to acknowledge a given number of filter changes.
type pendingSubscriptionSync struct {
	changes uint64
	*subscriptionSyncWaiter
}

// WhenKnown implements broker.WorkerPeers.
func (w *forwardingWorker) WhenKnown(done func()) bool {
	return w.whenKnownTo((*peerNode).isAwaited, done)
}

func (w *forwardingWorker) whenKnownTo(includes func(*peerNode) bool, done func()) bool {
	var q *subscriptionSyncWaiter
	for _, o := range *w.n.all.Load() {
		o.out.mu.Lock()
		if includes(o) && o.out.known < o.out.changes {
			if q == nil {
				q = &subscriptionSyncWaiter{done: done}
				q.left.Store(1)
				q.timer = time.AfterFunc(subscriptionSyncTimeout, q.notify)
			}
			q.left.Add(1)
			o.out.syncWaiters = append(o.out.syncWaiters, pendingSubscriptionSync{o.out.changes, q})
		}
		o.out.mu.Unlock()
	}
	if q == nil {
		return false
	}
	q.recordAck()
	return true
}

// WhenReceived implements broker.WorkerPeers.
func (w *forwardingWorker) WhenReceived(done func()) bool {
	return w.whenReceivedBy((*peerNode).isAwaited, done)
}

func (w *forwardingWorker) whenReceivedBy(includes func(*peerNode) bool, done func()) bool {
	for _, o := range *w.n.all.Load() {
		o.out.sendFrame(frameAskReceipt, nil)
	}
	return w.whenKnownTo(includes, done)
}

// filterAckPollInterval is the polling interval of WaitFiltersKnown.
const filterAckPollInterval = 2 * time.Millisecond

// WaitFiltersKnown blocks until the given peer has acknowledged all subscriptions made on this node
// so far. Unlike the wait before a SUBACK, it has no timeout of its own. It returns false if the
// link to the peer is down or ctx is done.
func (n *PeerNodes) WaitFiltersKnown(ctx context.Context, number uint64) bool {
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
		time.Sleep(filterAckPollInterval)
		o.mu.Lock()
	}
	return false
}

// handleFilterAck records how many filter changes the peer has acknowledged, and notifies the
// waiters for those changes. It reports whether the peer has confirmed the link's initial frames.
func (ps *peerStream) handleFilterAck(changes uint64) (isGreeted bool) {
	ps.mu.Lock()
	isGreeted = ps.greeted != 0 && changes >= ps.greeted
	ps.known = changes
	if changes >= ps.resendReceipt.Load() {
		ps.resendReceipt.Store(0)
	}
	n := 0
	for n < len(ps.syncWaiters) && ps.syncWaiters[n].changes <= changes {
		n++
	}
	done := ps.syncWaiters[:n:n]
	ps.syncWaiters = ps.syncWaiters[n:]
	if len(ps.syncWaiters) == 0 {
		ps.syncWaiters = nil
	}
	ps.mu.Unlock()
	for _, q := range done {
		q.recordAck()
	}
	return isGreeted
}

// WaitReceived blocks until the given peer has processed everything that this node has sent to it
// so far. It returns false if the link to the peer is down or ctx is done.
func (n *PeerNodes) WaitReceived(ctx context.Context, number uint64) bool {
	o := &n.node(number).out
	o.mu.Lock()
	link := o.stream
	if link != nil {
		o.requestReceipt()
	}
	o.mu.Unlock()
	if link == nil {
		return false
	}
	link.Flush()
	return n.WaitFiltersKnown(ctx, number)
}
