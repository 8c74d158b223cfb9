package session

// queue is a FIFO of messages waiting to be sent to the client. Its front is a ring buffer that
// doubles when full and, if large, is freed when empty. See longqueue.go for its tail.
type queue struct {
	ring []outboundMessage // length is a power of two
	head int
	// inRing is the number of entries in the ring. The others are in tail, which may be nil.
	inRing int
	tail   *queueTail
	n      int
	bytes  int // total size of topics, properties and payloads
	// The stored field counts the retained messages that are queued for new subscriptions. They are
	// counted separately because they have their own limits. They are also included in the queue's
	// totals, queue.n and queue.bytes.
	stored struct{ n, bytes int }
	// paged counts the entries that are paged out. They are included in the totals too.
	paged struct{ n, bytes int }
	// isPagingIn is set from Session.BeginPageIn until Session.EndPageIn.
	isPagingIn bool
	// deferred is the number of entries that wait for Session.Resume.
	deferred int
	// extra is the amount by which the queue limits are raised while a backlog of deferred messages
	// drains; see Session.Defer.
	extra  struct{ n, bytes int }
	expiry queueExpiry
	// burstUntil is the time at which the queue must stop growing beyond Limits.MaxQueued, or 0 if
	// no burst is in progress; see Session.chooseQueueLimit.
	burstUntil int64
}

// maxIdleQueueSlots is the largest ring that is kept allocated when the queue becomes empty. This
// avoids repeated allocation for a client whose window fills occasionally.
const maxIdleQueueSlots = 64

func (q *queue) push(e outboundMessage) {
	if q.n == 0 {
		q.expiry.reset()
	}
	q.count(&e, 1)
	q.expiry.track(&e)
	if q.n > q.inRing || q.inRing >= maxPagedInRing && e.isPagedOut() {
		q.pushTail(&e)
	} else {
		q.pushRing(e)
	}
	q.n++
}

// pushRing appends e to the ring, without counting it.
func (q *queue) pushRing(e outboundMessage) {
	if q.inRing == len(q.ring) {
		q.resizeRing(max(4, 2*len(q.ring)))
	}
	*q.slot(q.inRing) = e
	q.inRing++
}

// resizeRing moves the entries to a ring of the given size, which must be a power of two.
func (q *queue) resizeRing(size int) {
	ring := make([]outboundMessage, size)
	for i := range q.inRing {
		ring[i] = *q.slot(i)
	}
	q.ring, q.head = ring, 0
}

// count adds an entry to the totals if n is 1, or subtracts it if n is -1.
func (q *queue) count(e *outboundMessage, n int) {
	size := n * e.size()
	q.bytes += size
	if e.isPagedOut() {
		q.paged.n += n
		q.paged.bytes += size
	}
	if e.deferred {
		q.deferred += n
	}
	if e.stored {
		q.stored.n += n
		q.stored.bytes += size
	}
}

// evict removes and returns the oldest entry that is not a retained message for a new subscription.
// It returns false if no such entry is reachable.
func (q *queue) evict() (old outboundMessage, ok bool) {
	i := 0
	for i < q.reachable() && q.at(i).stored {
		i++
	}
	if i == q.reachable() {
		return old, false
	}
	old = *q.at(i)
	for ; i > 0; i-- {
		*q.at(i) = *q.at(i - 1)
	}
	*q.at(0) = old
	return q.pop(), true
}

// at returns the entry at position i, where 0 is the oldest. i must be below queue.reachable. All
// entries up to i move to the ring, which invalidates earlier results.
func (q *queue) at(i int) *outboundMessage {
	if i >= q.inRing {
		q.unpack(i)
	}
	return q.slot(i)
}

// slot returns position i of the ring.
func (q *queue) slot(i int) *outboundMessage { return &q.ring[(q.head+i)&(len(q.ring)-1)] }

// pop removes the oldest entry and transfers its message reference to the caller.
func (q *queue) pop() outboundMessage {
	p := q.at(0)
	e := *p
	*p = outboundMessage{}
	q.head = (q.head + 1) & (len(q.ring) - 1)
	q.inRing--
	q.n--
	q.count(&e, -1)
	q.shrink()
	return e
}

func (q *queue) shrink() {
	if q.n != 0 {
		return
	}
	if q.tail = nil; len(q.ring) > maxIdleQueueSlots {
		q.ring, q.head = nil, 0
	}
}

// filter removes the entries for which keep returns false, preserving the order of the rest. Before
// keep returns false, it must release or transfer the entry's reference to its message. Otherwise
// it may change the entry. Of the tail, it sees only the segments that visits selects.
func (q *queue) filter(visits func(*segment) bool, keep func(*outboundMessage) bool) {
	recount := func(e *outboundMessage) bool {
		q.count(e, -1)
		if !keep(e) {
			q.n--
			return false
		}
		q.count(e, 1)
		return true
	}
	kept := 0
	for i := range q.inRing {
		if e := q.slot(i); recount(e) {
			if kept != i {
				*q.slot(kept) = *e
			}
			kept++
		}
	}
	for i := kept; i < q.inRing; i++ {
		*q.slot(i) = outboundMessage{}
	}
	q.inRing = kept
	if t := q.tail; t != nil {
		t.packed.filter(visits, recount)
		t.newer.filter(visits, recount)
	}
	q.shrink()
}
