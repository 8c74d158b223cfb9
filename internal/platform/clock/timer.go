package clock

import (
	"container/heap"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// Timer calls a function for scheduled values when they are due. All values share one heap and one
// goroutine, so each costs only a heap entry. It is safe for concurrent use.
type Timer[T any] struct {
	now  func() int64
	do   func(at int64, what T)
	wake chan struct{}
	mu   struct {
		sync.Mutex
		due timerHeap[T]
	}
}

// NewTimer returns a Timer. The function now returns the current time, and the function do is
// called for each entry that is due. The calls are made on the goroutine that executes Run.
func NewTimer[T any](now func() int64, do func(at int64, what T)) *Timer[T] {
	return &Timer[T]{now: now, do: do, wake: make(chan struct{}, 1)}
}

// At schedules a value for the time ms or later, in milliseconds. Entries cannot be canceled, so
// the callback must check whether an entry is still relevant.
func (t *Timer[T]) At(ms int64, what T) {
	t.mu.Lock()
	heap.Push(&t.mu.due, timerEntry[T]{ms, what})
	first := t.mu.due[0].at == ms
	t.mu.Unlock()
	if first {
		wake.Signal(t.wake)
	}
}

// RemoveIf frees the entries for which obsolete returns true. It holds the lock for a few entries
// at a time, so it may miss some.
func (t *Timer[T]) RemoveIf(obsolete func(T) bool) {
	const batch = 1024
	for i, more := 0, true; more; {
		t.mu.Lock()
		for range batch {
			more = i < len(t.mu.due)
			if more && obsolete(t.mu.due[i].what) {
				heap.Remove(&t.mu.due, i)
			} else {
				i++
			}
		}
		t.mu.Unlock()
	}
}

// maxTimerSleep limits how long a Timer sleeps without reading the clock, which may have jumped
// while the machine was suspended.
const maxTimerSleep = time.Minute

// Run calls the callback for due entries until stop is closed.
func (t *Timer[T]) Run(stop <-chan struct{}) {
	timer := time.NewTimer(maxTimerSleep)
	defer timer.Stop()
	for {
		timer.Reset(t.fireDue())
		select {
		case <-stop:
			return
		case <-t.wake:
		case <-timer.C:
		}
	}
}

// fireDue calls the callback for all due entries, and returns how long to sleep before the next
// check.
func (t *Timer[T]) fireDue() time.Duration {
	for {
		now := t.now()
		t.mu.Lock()
		if len(t.mu.due) == 0 {
			t.mu.Unlock()
			return maxTimerSleep
		}
		if wait := t.mu.due[0].at - now; wait > 0 {
			t.mu.Unlock()
			return time.Duration(min(wait, maxTimerSleep.Milliseconds())) * time.Millisecond
		}
		e := heap.Pop(&t.mu.due).(timerEntry[T])
		t.mu.Unlock()
		t.do(e.at, e.what)
	}
}

type timerEntry[T any] struct {
	at   int64
	what T
}

type timerHeap[T any] []timerEntry[T]

func (h timerHeap[T]) Len() int           { return len(h) }
func (h timerHeap[T]) Less(i, j int) bool { return h[i].at < h[j].at }
func (h timerHeap[T]) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *timerHeap[T]) Push(x any)        { *h = append(*h, x.(timerEntry[T])) }
func (h *timerHeap[T]) Pop() any {
	old := *h
	last := len(old) - 1
	e := old[last]
	old[last] = timerEntry[T]{}
	*h = old[:last]
	return e
}
