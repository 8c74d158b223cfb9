package partition

// heapOf is a binary min-heap, ordered by the elements' before method. It replaces container/heap,
// which allocates for each element because it passes elements as interfaces.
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
	h.siftDown(0)
	return top
}

// siftDown moves the element at index i down until the heap order holds.
func (h *heapOf[T]) siftDown(i int) {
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

// heapify establishes the heap order on arbitrarily ordered elements.
func (h *heapOf[T]) heapify() {
	for i := len(*h)/2 - 1; i >= 0; i-- {
		h.siftDown(i)
	}
}

// pendingDelivery identifies an unsettled message of a group.
type pendingDelivery struct {
	offset uint64
	count  uint32 // number of deliveries so far
	lead   uint32 // offset minus returnedMessage.firstOffset, or 0 if it was not returned
}

// before reports whether d was first stored before o.
func (d pendingDelivery) before(o *pendingDelivery) bool {
	return d.offset-uint64(d.lead) < o.offset-uint64(o.lead)
}

// offsetHeap is a min-heap of deliverable messages, in the order in which they were first stored.
type offsetHeap = heapOf[pendingDelivery]

// dispatchTimerKind selects the action taken when a dispatchTimer fires.
type dispatchTimerKind uint8

const (
	waitMessage    dispatchTimerKind = iota // move item to the ready heap
	waitKey                                 // mark the key with number ref as ready for delivery
	waitDeadLetter                          // retry the dead letter with lease number ref
)

// dispatchTimer is a dispatcher action that is scheduled for the time due.
type dispatchTimer struct {
	due  int64
	item pendingDelivery
	ref  uint32
	kind dispatchTimerKind
}

func (t dispatchTimer) before(o *dispatchTimer) bool {
	return t.due < o.due || t.due == o.due && t.item.offset < o.item.offset
}

// timerHeap is a min-heap of timers, ordered by due time.
type timerHeap = heapOf[dispatchTimer]
