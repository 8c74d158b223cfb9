package partition

// heapOf is a binary heap, what is before all others on top. container/heap would allocate for each
// element, as it passes them as interfaces.
type heapOf[T heapElement[T]] []T

type heapElement[T any] interface {
	before(o *T) bool
}

func (h *heapOf[T]) push(x T) {
	*h = append(*h, x)
	s := *h
	for i := len(s) - 1; i > 0; {
		up := (i - 1) / 2
		if !s[i].before(&s[up]) {
			break
		}
		s[up], s[i] = s[i], s[up]
		i = up
	}
}

func (h *heapOf[T]) pop() T {
	s := *h
	top := s[0]
	n := len(s) - 1
	s[0] = s[n]
	*h = s[:n]
	h.sink(0)
	return top
}

// sink moves the element at i to its place below.
func (h *heapOf[T]) sink(i int) {
	s := *h
	for {
		down := 2*i + 1
		if down >= len(s) {
			return
		}
		if down+1 < len(s) && s[down+1].before(&s[down]) {
			down++
		}
		if !s[down].before(&s[i]) {
			return
		}
		s[i], s[down] = s[down], s[i]
		i = down
	}
}

// order makes a heap of elements in any order.
func (h *heapOf[T]) order() {
	for i := len(*h)/2 - 1; i >= 0; i-- {
		h.sink(i)
	}
}

// pendingDelivery is a message on its way to a group.
type pendingDelivery struct {
	offset uint64
	count  uint32 // of deliveries so far
}

func (it pendingDelivery) before(o *pendingDelivery) bool { return it.offset < o.offset }

// offsetHeap is a heap of messages that may be delivered at once, the lowest offset on top.
type offsetHeap = heapOf[pendingDelivery]

// dispatchTimerKind says what a dispatchTimer is.
type dispatchTimerKind uint8

const (
	waitMessage    dispatchTimerKind = iota // becomes ready
	waitKey                                 // ref is a key, whose first message waits
	waitDeadLetter                          // ref is a lease: the dead letter is given out again
)

// dispatchTimer is something that the dispatcher has to do at a certain time.
type dispatchTimer struct {
	due  int64
	item pendingDelivery
	ref  uint32
	kind dispatchTimerKind
}

func (w dispatchTimer) before(o *dispatchTimer) bool {
	return w.due < o.due || w.due == o.due && w.item.offset < o.item.offset
}

// timerHeap is a heap of what waits, the earliest on top.
type timerHeap = heapOf[dispatchTimer]
