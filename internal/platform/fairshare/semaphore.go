package fairshare

import (
	"context"
	"errors"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxQueueTime limits how long a connecting client is queued for CPU time. It applies
	// separately to the TLS handshake and the password check.
	MaxQueueTime = 2 * time.Minute
	// OverloadDelay is the wait after which a queue counts as overloaded. It is well below five
	// seconds, the shortest connect timeout of common MQTT clients.
	OverloadDelay = time.Second

	// maxPhaseLead limits Semaphore.lead in both directions. A Phase that has used less slot time
	// than the other can therefore build up only this much credit.
	maxPhaseLead = 100 * time.Millisecond
	// yieldFactor sets how long the Starting phase pauses while a later stage of connecting is
	// overloaded; see YieldTo. When a Starting operation releases its slot, the phase pauses for
	// yieldFactor times the duration of that operation.
	yieldFactor = 9
	// yieldInterval is how long slot holders may run before Slot.Begin yields to other goroutines.
	// A shorter interval would make the event loops work in smaller, less efficient batches.
	yieldInterval = 5 * time.Millisecond
)

// ErrShed is the result of a waiter that was removed to keep the queue within its memory limit.
var ErrShed = errors.New("too many clients are waiting to connect")

// Phase selects one of the two queues of a Semaphore.
type Phase int

const (
	// Starting is the phase for a connecting client's first expensive operation.
	Starting Phase = iota
	// Continuing is the phase for a client's later operations. These do not have to wait behind all
	// the clients in the Starting phase.
	Continuing
)

// Semaphore limits the number of concurrent expensive operations of connecting clients.
//
// Waiters are served round-robin by address, so an address that floods the semaphore mainly delays
// itself. While both phases have waiters, each gets half of the time.
//
// The oldest waiter is normally served first. An overloaded queue serves the newest waiter first
// instead. Serving the oldest would waste the work, because that client would time out before its
// connection is complete.
//
// All operations take constant time per waiter and are safe for concurrent use.
type Semaphore struct {
	mu       sync.Mutex
	free     int          // guarded by mu
	queues   [2]waitQueue // guarded by mu; indexed by Phase
	bytes    int64        // guarded by mu; memory held by the waiters
	maxBytes int64        // guarded by mu; 0 for no limit
	// lead is how much longer Continuing has held slots than Starting. It is guarded by mu.
	lead time.Duration

	isLaterOverloaded func() bool // guarded by mu; see YieldTo
	paused            bool        // guarded by mu; the Starting phase is yielding

	created time.Time
	yielded atomic.Int64 // when Slot.Begin last yielded, in nanoseconds since created
}

// Slot is the permission to run one operation.
type Slot struct {
	semaphore *Semaphore
	phase     Phase
	since     time.Time
}

// NewSemaphore returns a Semaphore with the given number of slots.
func NewSemaphore(slots int) *Semaphore { return &Semaphore{free: slots, created: time.Now()} }

// LimitBytes limits the total memory of the waiters, as given to Enqueue and Grow. Above the limit,
// the oldest waiters of the Starting phase fail with ErrShed. Zero means no limit.
func (s *Semaphore) LimitBytes(limit int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.maxBytes = limit
}

// YieldTo throttles the Starting phase while a later stage of connecting is overloaded, as reported
// by isOverloaded. Admitting more clients would then only make them wait for that stage and time
// out. The Starting phase still runs a tenth of the time, so that clients that do not need the
// later stage can connect.
func (s *Semaphore) YieldTo(isOverloaded func() bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isLaterOverloaded = isOverloaded
}

// Waiting returns the number of waiters.
func (s *Semaphore) Waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queues[Starting].length() + s.queues[Continuing].length()
}

// Overloaded reports whether a waiter has been queued for longer than OverloadDelay, here or in the
// stage given to YieldTo.
func (s *Semaphore) Overloaded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queues[Starting].isOverloaded() || s.queues[Continuing].isOverloaded() || s.mustYield()
}

// mustYield reports whether the later stage is overloaded. The caller must hold mu.
func (s *Semaphore) mustYield() bool { return s.isLaterOverloaded != nil && s.isLaterOverloaded() }

// Enqueue requests a slot without blocking. The argument bytes is the memory that the client
// occupies while it waits; see LimitBytes.
//
// Unless the waiter is canceled, the function done is called exactly once. It receives either
// ErrShed or a slot, which it must release. It can be called on any goroutine, even before Enqueue
// returns, and must not block.
func (s *Semaphore) Enqueue(from netip.Addr, phase Phase, bytes int, done func(Slot, error)) *Waiter {
	w := &Waiter{from: from, phase: phase, since: time.Now(), bytes: int64(bytes), done: done}
	s.mu.Lock()
	s.queues[phase].add(w)
	s.bytes += w.bytes
	s.unlockAndDispatch()
	return w
}

// Grow adds the given number of bytes to the memory that is charged to w. It does nothing if w is
// no longer queued.
func (s *Semaphore) Grow(w *Waiter, bytes int) {
	s.mu.Lock()
	if w.isQueued() {
		w.bytes += int64(bytes)
		s.bytes += int64(bytes)
	}
	s.unlockAndDispatch()
}

// Cancel removes a waiter. It returns false if the waiter's callback has been or will be called.
func (s *Semaphore) Cancel(w *Waiter) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !w.isQueued() {
		return false
	}
	s.remove(w)
	return true
}

// Acquire blocks until it can return a slot, which the caller must release. If ctx is done while it
// waits, it returns the context's cause.
func (s *Semaphore) Acquire(ctx context.Context, from netip.Addr, phase Phase) (slot Slot, err error) {
	ready := make(chan struct{})
	w := s.Enqueue(from, phase, 0, func(granted Slot, failure error) {
		slot, err = granted, failure
		close(ready)
	})
	select {
	case <-ready:
	case <-ctx.Done():
		if s.Cancel(w) {
			return Slot{}, context.Cause(ctx)
		}
		<-ready
	}
	slot.Begin()
	return slot, err
}

// Begin occasionally yields the processor to other goroutines. Call it before using a slot from
// Enqueue.
//
// Without this, slot holders could starve the event loops. Each holder wakes the next holder on the
// same processor, and the Go scheduler prefers such a chain of goroutines. Only on every 61st
// scheduling turn does the scheduler check for an event loop that has returned from a system call.
// On a single CPU, that would delay established clients by about 200 ms.
func (slot *Slot) Begin() {
	if s := slot.semaphore; s != nil && slot.since.Sub(s.created)-time.Duration(s.yielded.Load()) >= yieldInterval {
		runtime.Gosched()
		slot.since = time.Now()
		s.yielded.Store(int64(slot.since.Sub(s.created)))
	}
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
	s.mu.Lock()
	if slot.phase == Starting {
		if !s.paused && s.mustYield() {
			s.paused = true
			// The first slot to be released starts the pause, and the other slots do not extend it.
			// One pause is enough, because the operations in all slots end at about the same time.
			time.AfterFunc(held*yieldFactor, s.endPause)
		}
		held = -held
	}
	s.lead = max(-maxPhaseLead, min(s.lead+held, maxPhaseLead))
	if s.queues[Starting].length()+s.queues[Continuing].length() == 0 {
		s.lead = 0
	}
	s.free++
	s.unlockAndDispatch()
}

func (s *Semaphore) endPause() {
	s.mu.Lock()
	s.paused = false
	s.unlockAndDispatch()
}

// unlockAndDispatch grants the free slots to waiters, and sheds waiters while the memory limit is
// exceeded. The caller must hold mu. unlockAndDispatch releases mu, and runs the waiters' callbacks
// without holding it.
func (s *Semaphore) unlockAndDispatch() {
	for {
		var slot Slot
		var err error
		w := s.chooseNext()
		if w != nil {
			s.free--
			slot = Slot{s, w.phase, time.Now()}
		} else if s.maxBytes > 0 && s.bytes > s.maxBytes {
			w, err = s.queues[Starting].findOldest(), ErrShed
		}
		if w == nil {
			s.mu.Unlock()
			return
		}
		s.remove(w)
		s.mu.Unlock()
		w.done(slot, err)
		s.mu.Lock()
	}
}

// chooseNext returns the waiter that gets a free slot, or nil. The caller must hold mu.
func (s *Semaphore) chooseNext() *Waiter {
	starting, continuing := &s.queues[Starting], &s.queues[Continuing]
	canStart := starting.length() > 0 && !s.paused
	switch {
	case s.free == 0:
		return nil
	case canStart && (s.lead > 0 || continuing.length() == 0):
		return starting.chooseNext()
	case continuing.length() > 0:
		return continuing.chooseNext()
	}
	return nil
}

// remove takes a waiter out of its queue. The caller must hold mu.
func (s *Semaphore) remove(w *Waiter) {
	s.queues[w.phase].remove(w)
	s.bytes -= w.bytes
}
