package broker

import "container/heap"

// WaitingLine holds the publishers of one event loop that wait for the same resource. That loop
// owns it. The zero value is open and empty. See docs/design/overload.md.
type WaitingLine struct {
	// consumers have unacknowledged deliveries, or are connectors. Their messages often finish
	// earlier work, and acknowledgements wait behind those messages, so they get most of the turns.
	consumers, others fairQueue
	turns             int
	isClosed          bool
	isListed          bool // the line is in intake.ready
}

// consumerTurns is how many consumers are served for each other publisher.
const consumerTurns = 3

// Len returns the number of waiting publishers.
func (l *WaitingLine) Len() int { return len(l.consumers.waiters) + len(l.others.waiters) }

// IsClosed reports whether the line's resource is exhausted.
func (l *WaitingLine) IsClosed() bool { return l.isClosed }

// IsInUse reports whether a new publisher must join the line.
func (l *WaitingLine) IsInUse() bool { return l.isClosed || l.Len() > 0 }

// ChooseLine returns the line in which a publisher waits that needs two resources, or nil. The
// first line is nil or in use.
func ChooseLine(first, second *WaitingLine) *WaitingLine {
	if first == nil && second.IsInUse() || second.isClosed && !first.isClosed {
		return second
	}
	return first
}

// pop removes the next publisher. The line must not be empty.
func (l *WaitingLine) pop(now int64) waiter {
	l.turns++
	if len(l.others.waiters) == 0 || len(l.consumers.waiters) > 0 && l.turns%(consumerTurns+1) != 0 {
		return l.consumers.pop(now)
	}
	return l.others.pop(now)
}

// fairQueue implements self-clocked fair queueing. Its virtual time is the work that a publisher
// would have been granted if it had always been waiting. It needs no state between a publisher's
// visits.
type fairQueue struct {
	waiters  waiterHeap
	virtual  int64
	credited int64 // work on credit that is too little to have advanced virtual
	arrivals uint32

	// rate is the recent advance of virtual per second. It is measured from the two other fields.
	rate, sampledVirtual, sampledAt int64
}

type waiter struct {
	c       *Connection
	finish  int64 // virtual time at which it is served
	arrival uint32
	credit  int32 // the part of its cost that its unused share has paid
}

// rateSampleMillis is the shortest time over which fairQueue.rate is measured.
const rateSampleMillis = 200

// push adds a publisher whose input has the given cost. The share that the publisher has left
// unused while it was quiet pays for that, so one that sends less than its share goes first.
func (q *fairQueue) push(c *Connection, cost int, quietMillis, now int64) {
	if len(q.waiters) == 0 {
		q.rate, q.sampledVirtual, q.sampledAt = 0, q.virtual, now
	}
	q.arrivals++
	credit := min(int64(cost), q.rate*quietMillis/1000)
	heap.Push(&q.waiters, waiter{c, q.virtual + int64(cost) - credit, q.arrivals, int32(credit)})
}

func (q *fairQueue) pop(now int64) waiter {
	next := heap.Pop(&q.waiters).(waiter)
	// Work on credit is also time that the others have waited. If it did not count, a stream of
	// quiet publishers would stop the virtual time, and starve them.
	others := int64(max(1, len(q.waiters)))
	q.credited += int64(next.credit)
	q.virtual, q.credited = max(q.virtual, next.finish)+q.credited/others, q.credited%others
	if elapsed := now - q.sampledAt; elapsed >= rateSampleMillis {
		q.rate, q.sampledVirtual, q.sampledAt = (q.rate+(q.virtual-q.sampledVirtual)*1000/elapsed)/2, q.virtual, now
	}
	return next
}

// waiterHeap implements heap.Interface.
type waiterHeap []waiter

func (h waiterHeap) Len() int      { return len(h) }
func (h waiterHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *waiterHeap) Push(x any)   { *h = append(*h, x.(waiter)) }

func (h waiterHeap) Less(i, j int) bool {
	return h[i].finish < h[j].finish || h[i].finish == h[j].finish && int32(h[i].arrival-h[j].arrival) < 0
}

func (h *waiterHeap) Pop() any {
	const keptCapacity = 256
	all := *h
	last := all[len(all)-1]
	all[len(all)-1], *h = waiter{}, all[:len(all)-1]
	if len(*h) == 0 && cap(all) > keptCapacity {
		*h = nil
	}
	return last
}
