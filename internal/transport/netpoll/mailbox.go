package netpoll

import (
	"sync"
	"sync/atomic"
)

// taskQueue holds the work that other goroutines have posted to a loop. A goroutine that posts work
// holds the mutex only while it appends to the queue. It wakes the loop only if the loop is asleep.
// If several goroutines post at once, only the one that clears the sleeping flag wakes the loop.
type taskQueue struct {
	filled   atomic.Bool
	sleeping atomic.Bool

	mu     sync.Mutex
	tasks  []Task  // guarded by mu
	conns  []*Conn // guarded by mu; connections whose flags have changed
	closed bool    // guarded by mu; new tasks are rejected

	// waking prevents the poll back end from being closed while a goroutine wakes the loop. It is
	// separate from mu, because the loop needs mu as soon as it wakes up.
	waking sync.RWMutex
	ended  bool // guarded by waking; the poll back end is closed
}

// Post queues a task to run on the loop. Tasks run in the order in which they were posted. If the
// loop has stopped, Post drops the task and returns false. It may be called from any goroutine.
func (l *Loop) Post(m Task) bool {
	b := &l.queue
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return false
	}
	b.tasks = append(b.tasks, m)
	b.filled.Store(true)
	b.mu.Unlock()
	l.wakeIfSleeping()
	return true
}

// Do is like Post but takes a function, which usually costs an allocation. Use it for infrequent
// work. For work done per message, or for all connections at once, define a Task type.
func (l *Loop) Do(f func(*Turn)) bool { return l.Post(taskFunc(f)) }

type taskFunc func(*Turn)

func (f taskFunc) RunTask(t *Turn) { f(t) }

// enqueueConn queues a connection whose flags have changed, so that the loop calls handleFlags for
// it.
func (l *Loop) enqueueConn(c *Conn) {
	b := &l.queue
	b.mu.Lock()
	b.conns = append(b.conns, c)
	b.filled.Store(true)
	b.mu.Unlock()
	l.wakeIfSleeping()
}

// markSleeping records that the loop is about to sleep. It returns true if work is queued, in which
// case the loop must stay awake.
func (q *taskQueue) markSleeping() bool {
	q.sleeping.Store(true)
	return q.filled.Load()
}

// wakeIfSleeping wakes the loop if it is asleep.
func (l *Loop) wakeIfSleeping() {
	b := &l.queue
	if !b.sleeping.Load() || !b.sleeping.Swap(false) {
		return
	}
	l.wake()
}

// wake interrupts the loop's wait for events, unless the loop has stopped.
func (l *Loop) wake() {
	b := &l.queue
	b.waking.RLock()
	defer b.waking.RUnlock()
	if !b.ended {
		l.poll.wake()
	}
}

// swap returns the queued tasks and connections, and reuses the given slices as the new, empty
// queues.
func (q *taskQueue) swap(mails []Task, conns []*Conn) ([]Task, []*Conn) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.filled.Store(false)
	mails, q.tasks = q.tasks, mails[:0]
	conns, q.conns = q.conns, conns[:0]
	return mails, conns
}

// setClosed sets whether the queue rejects new tasks.
func (q *taskQueue) setClosed(yes bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = yes
}

// shutdown closes the queue and the poll back end. The loop is never woken afterwards.
func (q *taskQueue) shutdown(poll pollBackend) {
	q.setClosed(true)
	q.waking.Lock()
	defer q.waking.Unlock()
	q.ended = true
	poll.close()
}
