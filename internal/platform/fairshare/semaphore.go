package fairshare

import (
	"container/list"
	"context"
	"net/netip"
	"sync"
	"time"
)

// MaxQueueTime limits how long a connecting client is queued for CPU time. It applies separately to
// the TLS handshake and the password check.
const MaxQueueTime = 2 * time.Minute

// Phase selects one of the two queues of a Semaphore.
type Phase int

const (
	// Starting is the first expensive step of a client.
	Starting Phase = iota
	// Continuing is a later step. It does not wait behind all the clients that are Starting.
	Continuing
)

// maxPhaseLead limits how much unused time one Phase can save up at the expense of the other.
const maxPhaseLead = 100 * time.Millisecond

// Semaphore limits the number of concurrent expensive operations. Waiters are served round-robin by
// address, so an address that floods the semaphore mainly delays itself. While both phases have
// waiters, each gets half of the time. All operations take constant time and are safe for
// concurrent use.
type Semaphore struct {
	mu      sync.Mutex
	free    int           // guarded by mu
	waiting int           // guarded by mu
	queues  [2]roundRobin // guarded by mu; indexed by Phase
	// lead is how much longer Continuing has held slots than Starting. It is guarded by mu.
	lead time.Duration
}

// Slot is the permission to run one operation.
type Slot struct {
	semaphore *Semaphore
	phase     Phase
	since     time.Time
}

// NewSemaphore returns a Semaphore with the given number of slots.
func NewSemaphore(slots int) *Semaphore { return &Semaphore{free: slots} }

// Waiting returns the number of blocked calls to Acquire.
func (s *Semaphore) Waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waiting
}

// Acquire blocks until it can return a slot, which the caller must release. If ctx is done while it
// waits, it returns the context's cause.
func (s *Semaphore) Acquire(ctx context.Context, from netip.Addr, phase Phase) (Slot, error) {
	s.mu.Lock()
	if s.free > 0 {
		s.free--
		s.mu.Unlock()
		return Slot{s, phase, time.Now()}, nil
	}
	w := s.queues[phase].addWaiter(from)
	s.waiting++
	s.mu.Unlock()
	select {
	case <-w.granted:
		return Slot{s, phase, time.Now()}, nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-w.granted: // just as ctx was canceled
		s.grantSlot()
	default:
		s.queues[phase].removeWaiter(w)
		s.waiting--
	}
	return Slot{}, context.Cause(ctx)
}

// Held reports whether the slot was acquired and has not been released.
func (slot *Slot) Held() bool { return slot.semaphore != nil }

// Release passes the slot to the next waiter. It does nothing if the slot is not held.
func (slot *Slot) Release() {
	if !slot.Held() {
		return
	}
	s, held := slot.semaphore, time.Since(slot.since)
	slot.semaphore = nil
	if slot.phase == Starting {
		held = -held
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lead = max(-maxPhaseLead, min(s.lead+held, maxPhaseLead))
	s.grantSlot()
}

// grantSlot gives an unused slot to the next waiter, or frees it. The caller must hold mu.
func (s *Semaphore) grantSlot() {
	if s.waiting == 0 {
		s.free, s.lead = s.free+1, 0
		return
	}
	q := &s.queues[Continuing]
	if q.order.Len() == 0 || s.lead > 0 && s.queues[Starting].order.Len() > 0 {
		q = &s.queues[Starting]
	}
	next := q.order.Front()
	q.order.MoveToBack(next)
	w := next.Value.(*addressQueue).waiters.Front().Value.(*waiter)
	q.removeWaiter(w)
	s.waiting--
	close(w.granted)
}

// roundRobin holds the waiters of one Phase.
type roundRobin struct {
	byAddress map[netip.Addr]*addressQueue
	order     list.List // of *addressQueue, none of them empty
}

type addressQueue struct {
	waiters list.List     // of *waiter, oldest first
	element *list.Element // in roundRobin.order
}

type waiter struct {
	from    netip.Addr
	element *list.Element // in addressQueue.waiters
	granted chan struct{}
}

func (r *roundRobin) addWaiter(from netip.Addr) *waiter {
	if r.byAddress == nil {
		r.byAddress = make(map[netip.Addr]*addressQueue)
	}
	q := r.byAddress[from]
	if q == nil {
		q = new(addressQueue)
		q.element, r.byAddress[from] = r.order.PushBack(q), q
	}
	w := &waiter{from: from, granted: make(chan struct{})}
	w.element = q.waiters.PushBack(w)
	return w
}

func (r *roundRobin) removeWaiter(w *waiter) {
	q := r.byAddress[w.from]
	if q.waiters.Remove(w.element); q.waiters.Len() == 0 {
		r.order.Remove(q.element)
		delete(r.byAddress, w.from)
	}
	if len(r.byAddress) == 0 {
		r.byAddress = nil // a map never shrinks
	}
}
