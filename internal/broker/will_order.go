package broker

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// maxWillWait limits how long a CONNECT waits for a queue to store the client's previous will. A
// queue without a quorum must not keep clients from connecting.
const maxWillWait = 3 * time.Second

// willsInFlight tracks the wills that are on their way to queues or peers. The client's next
// connection can use another event loop or node, so its messages follow the will only if its
// CONNECT waits.
type willsInFlight struct {
	count atomic.Int64 // len(bySender)

	mu          sync.Mutex // acquired after all other locks
	bySender    map[uint64]*willsOfSender
	unconfirmed []uint64 // senders for the next request of receipts; see Wills.awaitReceipts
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

// remove reverses add, once all queues or all peers have responded to the will.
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

// awaitReceipts calls inFlight.remove once the peers have received a will that was just routed. The
// wills of one turn share a request.
func (ws *Wills) awaitReceipts(sender uint64) {
	f := &ws.inFlight
	f.mu.Lock()
	f.unconfirmed = append(f.unconfirmed, sender)
	isFirst := len(f.unconfirmed) == 1
	f.mu.Unlock()
	if isFirst {
		ws.b.loops[0].Do(ws.requestReceipts)
	}
}

func (ws *Wills) requestReceipts(t *netpoll.Turn) {
	f := &ws.inFlight
	f.mu.Lock()
	senders := f.unconfirmed
	f.unconfirmed = nil
	f.mu.Unlock()
	confirm := func() {
		for _, sender := range senders {
			f.remove(sender)
		}
	}
	if !ws.b.worker(t).peers.WhenReceived(confirm) {
		confirm()
	}
}
