package clock

import (
	"container/heap"
	"sync"
	"time"
)

// Timer does things when they are due: one heap and one goroutine for all of them, so that waiting
// costs an entry. Its methods may be called by any goroutine.
type Timer[T any] struct {
	now  func() int64
	do   func(at int64, what T)
	wake chan struct{}
	mu   struct {
		sync.Mutex
		due timerHeap[T]
	}
}

// NewTimer returns a timer that calls do, on its own goroutine, when now has come to the time of an
// entry.
func NewTimer[T any](now func() int64, do func(at int64, what T)) *Timer[T] {
	return &Timer[T]{now: now, do: do, wake: make(chan struct{}, 1)}
}

// At arranges that something is done, not before a time in milliseconds. It is not taken back: do
// finds out whether it is still wanted.
func (t *Timer[T]) At(ms int64, what T) {
	t.mu.Lock()
	heap.Push(&t.mu.due, timerEntry[T]{ms, what})
	first := t.mu.due[0].at == ms
	t.mu.Unlock()
	if first {
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// longest bounds how long a timer waits without looking at the time, which may have gone on while
// the machine slept.
const longest = time.Minute

// Run does what is due until stop is closed.
func (t *Timer[T]) Run(stop <-chan struct{}) {
	timer := time.NewTimer(longest)
	defer timer.Stop()
	for {
		timer.Reset(t.work())
		select {
		case <-stop:
			return
		case <-t.wake:
		case <-timer.C:
		}
	}
}

// work does what is due and tells how long to wait.
func (t *Timer[T]) work() time.Duration {
	for {
		now := t.now()
		t.mu.Lock()
		if len(t.mu.due) == 0 {
			t.mu.Unlock()
			return longest
		}
		if wait := t.mu.due[0].at - now; wait > 0 {
			t.mu.Unlock()
			return time.Duration(min(wait, longest.Milliseconds())) * time.Millisecond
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
