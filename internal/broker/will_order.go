package broker

import (
	"sync"
	"sync/atomic"
	"time"
)

// maxWillWait limits how long a CONNECT waits for a queue to store the client's previous will. A
// queue without a quorum must not keep clients from connecting.
const maxWillWait = 3 * time.Second

// willsInFlight tracks the wills that are on their way to queues. The client's next connection can
// use another event loop or node, so its messages follow the will only if its CONNECT waits.
type willsInFlight struct {
	count atomic.Int64 // len(bySender)

	mu       sync.Mutex // acquired after all other locks
	bySender map[uint64]*willsOfSender
}

type willsOfSender struct {
	count   int
	since   time.Time // when the newest of them was published
	waiters []func()
}

// add records a will. sender is its message.Message.Sender.
func (f *willsInFlight) add(sender uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := f.bySender[sender]
	if e == nil {
		if f.bySender == nil {
			f.bySender = map[uint64]*willsOfSender{}
		}
		e = new(willsOfSender)
		f.bySender[sender] = e
		f.count.Add(1)
	}
	e.count++
	e.since = time.Now()
}

// remove records that all queues have responded to a will.
func (f *willsInFlight) remove(sender uint64) {
	f.mu.Lock()
	e := f.bySender[sender]
	e.count--
	if e.count > 0 {
		f.mu.Unlock()
		return
	}
	delete(f.bySender, sender)
	f.count.Add(-1)
	f.mu.Unlock()
	for _, resume := range e.waiters {
		resume()
	}
}

func (f *willsInFlight) isEmpty() bool { return f.count.Load() == 0 }

// await reports whether the sender must wait for a will. If so, resume is called once, from any
// goroutine, when the wait is over.
func (f *willsInFlight) await(sender uint64, resume func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := f.bySender[sender]
	if e == nil || time.Since(e.since) >= maxWillWait {
		return false
	}
	timeout := time.AfterFunc(maxWillWait-time.Since(e.since), resume)
	e.waiters = append(e.waiters, func() {
		if timeout.Stop() {
			resume()
		}
	})
	return true
}
