package fairshare

import (
	"container/list"
	"net/netip"
	"time"
)

// Waiter is a request for a slot of a Semaphore. It is guarded by the Semaphore's mutex.
type Waiter struct {
	from  netip.Addr
	phase Phase
	since time.Time
	bytes int64
	done  func(Slot, error)

	inAddress *list.Element // in addressQueue.waiters
	inArrival *list.Element // in waitQueue.arrivals; nil once the waiter has left the queue
}

func (w *Waiter) isQueued() bool { return w.inArrival != nil }

// waitQueue holds the waiters of one Phase.
type waitQueue struct {
	arrivals  list.List // of *Waiter, oldest first
	byAddress map[netip.Addr]*addressQueue
	order     list.List // of *addressQueue, none of them empty; new addresses are at the back
}

type addressQueue struct {
	waiters list.List     // of *Waiter, oldest first
	element *list.Element // in waitQueue.order
}

func (q *waitQueue) length() int { return q.arrivals.Len() }

// findOldest returns the waiter that has been queued longest, or nil.
func (q *waitQueue) findOldest() *Waiter {
	if q.length() == 0 {
		return nil
	}
	return q.arrivals.Front().Value.(*Waiter)
}

func (q *waitQueue) isOverloaded() bool {
	return q.length() > 0 && time.Since(q.findOldest().since) > OverloadDelay
}

// chooseNext returns the next waiter to serve. It moves that waiter's address to the end of the
// round-robin order, so that all other addresses are served first. The queue must not be empty.
func (q *waitQueue) chooseNext() *Waiter {
	if q.isOverloaded() {
		address := q.order.Back()
		q.order.MoveToFront(address)
		return address.Value.(*addressQueue).waiters.Back().Value.(*Waiter)
	}
	address := q.order.Front()
	q.order.MoveToBack(address)
	return address.Value.(*addressQueue).waiters.Front().Value.(*Waiter)
}

func (q *waitQueue) add(w *Waiter) {
	if q.byAddress == nil {
		q.byAddress = make(map[netip.Addr]*addressQueue)
	}
	address := q.byAddress[w.from]
	if address == nil {
		address = new(addressQueue)
		address.element, q.byAddress[w.from] = q.order.PushBack(address), address
	}
	w.inAddress, w.inArrival = address.waiters.PushBack(w), q.arrivals.PushBack(w)
}

func (q *waitQueue) remove(w *Waiter) {
	address := q.byAddress[w.from]
	address.waiters.Remove(w.inAddress)
	if address.waiters.Len() == 0 {
		q.order.Remove(address.element)
		delete(q.byAddress, w.from)
	}
	if len(q.byAddress) == 0 {
		q.byAddress = nil // a map never shrinks
	}
	q.arrivals.Remove(w.inArrival)
	w.inAddress, w.inArrival = nil, nil
}
