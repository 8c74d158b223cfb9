package routing

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// patience is how long a SUBACK waits for nodes that live, as it seems, to know of the
// subscription.
const patience = 100 * time.Millisecond

// filterWaiter is somebody who waits until nodes know this one's filters.
type filterWaiter struct {
	left  atomic.Int32 // nodes that do not, and one while they are asked
	told  atomic.Bool
	then  func()
	timer *time.Timer
}

func (q *filterWaiter) answered() {
	if q.left.Add(-1) == 0 {
		q.timer.Stop()
		q.tell()
	}
}

func (q *filterWaiter) tell() {
	if !q.told.Swap(true) {
		q.then()
	}
}

// filterWait is a question that waits until a node knows so many changes.
type filterWait struct {
	changes uint64
	*filterWaiter
}

// WhenKnown implements broker.WorkerPeers.
func (w *worker) WhenKnown(then func()) bool {
	var q *filterWaiter
	for _, o := range *w.n.all.Load() {
		o.out.mu.Lock()
		if o.out.stream != nil && o.out.known < o.out.changes {
			if q == nil {
				q = &filterWaiter{then: then}
				q.left.Store(1)
				q.timer = time.AfterFunc(patience, q.tell)
			}
			q.left.Add(1)
			o.out.asking = append(o.out.asking, filterWait{o.out.changes, q})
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
// for a moment. false: there is no link to it, or ctx has ended.
func (n *Nodes) Informed(ctx context.Context, number uint64) bool {
	all := *n.all.Load()
	i := slices.IndexFunc(all, func(o *node) bool { return o.number == number })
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
