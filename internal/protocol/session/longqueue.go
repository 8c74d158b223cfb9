package session

import (
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A durable session can have millions of queued messages. Only the front of such a queue is in the
// ring. The rest is packed, and after a restore the middle may still be on disk only:
//
//	ring | packed | unloaded | newer

const (
	// maxPagedInRing is the length of the ring from which paged-out entries are packed.
	maxPagedInRing = 16
	// LongQueue is the length from which work on all messages of a queue is spread over time.
	LongQueue = 16384
)

// NumberRange holds the journal numbers from First to Last, inclusive. The zero value is empty.
type NumberRange struct{ First, Last uint64 }

// IsEmpty reports whether r is the zero value.
func (r NumberRange) IsEmpty() bool { return r.Last == 0 }

// queueTail is the part of a queue after its ring.
type queueTail struct {
	packed PackedQueue
	// Unless unloaded is empty, it counts as one entry of the queue, and new entries go to newer.
	unloaded NumberRange
	newer    PackedQueue
	// filters apply to the unloaded messages as they load.
	filters []queueFilter
	// review applies to the messages up to number reviewUntil as they are sent. It may be nil.
	review      func(*message.Message) bool
	reviewUntil uint64
}

type queueFilter struct {
	why drop.Reason
	may func(*message.Message) bool
}

func (q *queue) ensureTail() *queueTail {
	if q.tail == nil {
		q.tail = new(queueTail)
	}
	return q.tail
}

// isLoading reports whether a part of the queue has yet to be loaded.
func (q *queue) isLoading() bool { return q.tail != nil && !q.tail.unloaded.IsEmpty() }

// reachable returns the number of entries for which queue.at may be called.
func (q *queue) reachable() int {
	if q.tail == nil {
		return q.n
	}
	return q.inRing + q.tail.packed.n
}

// isPacking reports whether the next paged-out entry goes to the tail.
func (q *queue) isPacking() bool { return q.inRing >= maxPagedInRing || q.n > q.inRing }

// pushTail appends e to the tail, without counting it.
func (q *queue) pushTail(e *outboundMessage) {
	if t := q.ensureTail(); q.isLoading() {
		t.newer.push(e)
	} else {
		t.packed.push(e)
	}
}

// unpack moves entries from the tail to the ring, until that has an entry at position i.
func (q *queue) unpack(i int) {
	var earlier *message.Message
	if q.inRing > 0 && q.slot(q.inRing-1).isPagedOut() {
		earlier = q.slot(q.inRing - 1).m
	}
	for q.inRing <= i {
		q.pushRing(q.tail.packed.pop(earlier))
	}
}

// repack moves all but the first entries of a large ring to the tail.
func (q *queue) repack() {
	if q.inRing <= maxIdleQueueSlots {
		return
	}
	var front PackedQueue
	for i := maxPagedInRing; i < q.inRing; i++ {
		front.push(q.slot(i))
	}
	front.takeOver(&q.ensureTail().packed)
	q.tail.packed, q.inRing = front, maxPagedInRing
	q.resizeRing(maxPagedInRing)
}

// segments returns the segments of the tail, in order.
func (q *queue) segments() []*segment {
	switch t := q.tail; {
	case t == nil:
		return nil
	case t.newer.n == 0:
		return t.packed.segments
	default:
		return slices.Concat(t.packed.segments, t.newer.segments)
	}
}

// view yields the loaded entries in order, under the rules of segment.view.
func (q *queue) view() iter.Seq[*outboundMessage] {
	return func(yield func(*outboundMessage) bool) {
		for i := range q.inRing {
			if !yield(q.slot(i)) {
				return
			}
		}
		for _, s := range q.segments() {
			for e := range s.view() {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// These functions select segments for queue.filter.
func anySegment(*segment) bool      { return true }
func noSegment(*segment) bool       { return false }
func hasWholeEntry(s *segment) bool { return len(s.whole) > 0 }

// hasRefused returns a function that selects the segments with a message that may refuses.
func hasRefused(may func(*message.Message) bool) func(*segment) bool {
	return func(s *segment) bool {
		for e := range s.view() {
			if !may(e.m) {
				return true
			}
		}
		return false
	}
}

// countSegment is like queue.count for all entries of a segment, which must be paged out.
func (q *queue) countSegment(s *segment, n int) {
	q.n += n * s.n
	q.bytes += n * s.bytes
	q.paged.n += n * s.n
	q.paged.bytes += n * s.bytes
	q.deferred += n * s.deferred
}

// addPacked moves messages from PackedQueue.Add to the end of the loaded part of the queue.
func (q *queue) addPacked(p *PackedQueue) {
	for _, s := range p.segments {
		q.countSegment(s, 1)
		q.expiry.merge(&s.expiry)
	}
	q.ensureTail().packed.takeOver(p)
}

// setUnloaded sets the part of the queue that has yet to be loaded.
func (q *queue) setUnloaded(r NumberRange) {
	if q.isLoading() {
		q.n--
	}
	if !r.IsEmpty() {
		q.n++
		q.ensureTail().unloaded = r
	} else if t := q.tail; t != nil {
		t.packed.takeOver(&t.newer)
		t.unloaded, t.filters = r, nil
		q.shrink()
	}
}

// Unloaded returns the journal numbers of the queued messages that Restore has left on disk. The
// caller must pass them to AddLoaded. Until then, they count as one message, and no later message
// is sent.
func (s *Session) Unloaded() NumberRange {
	if s.out == nil || s.out.queue.tail == nil {
		return NumberRange{}
	}
	return s.out.queue.tail.unloaded
}

// AddLoaded takes the first messages of Unloaded, which must not be empty. rest is what remains. If
// the client is connected, the caller must then call Next.
func (s *Session) AddLoaded(p *PackedQueue, rest NumberRange) {
	q := &s.out.queue
	for _, f := range q.tail.filters {
		p.filter(hasRefused(f.may), func(e *outboundMessage) bool {
			isKept := f.may(e.m)
			if !isKept {
				s.reportDrop(e, 0, f.why)
				e.m.Release()
			}
			return isKept
		})
	}
	q.addPacked(p)
	q.setUnloaded(rest)
	s.updateLoad()
}

// TakeLongTail prepares the end of a session with a long queue. It removes the packed and the
// unloaded messages without reporting them or telling the Journal, and returns them. It removes
// nothing from a short queue.
func (s *Session) TakeLongTail() (packed *PackedQueue, unloaded NumberRange) {
	if s.out == nil || s.out.queue.tail == nil || s.out.queue.n < LongQueue && !s.out.queue.isLoading() {
		return nil, NumberRange{}
	}
	q := &s.out.queue
	packed, unloaded = new(PackedQueue), q.tail.unloaded
	var kept PackedQueue // the entries that may have to return to a source
	for _, seg := range q.segments() {
		if slices.ContainsFunc(seg.whole, func(e outboundMessage) bool { return !e.isPagedOut() }) {
			kept.pushSegment(seg)
		} else {
			q.countSegment(seg, -1)
			packed.pushSegment(seg)
		}
	}
	q.tail.packed, q.tail.newer = kept, PackedQueue{}
	q.setUnloaded(NumberRange{})
	s.updateLoad()
	return packed, unloaded
}

// ReviewQueue is like DropUnauthorized, but checks each message of a long queue only when it is
// about to be sent. Those drops are not in the result. The check ends with the next call, and is
// not restored with the session, so it must be repeated for each connection.
func (s *Session) ReviewQueue(may func(*message.Message) bool) int {
	if s.out == nil {
		return 0
	}
	q := &s.out.queue
	if t := q.tail; t != nil && (t.packed.n >= LongQueue || q.isLoading()) {
		t.review, t.reviewUntil = may, t.unloaded.Last
		for _, seg := range q.segments() {
			t.reviewUntil = max(t.reviewUntil, seg.highest)
		}
		return s.dropInflight(drop.NotAuthorized, may)
	}
	return s.DropUnauthorized(may)
}

// failsReview reports whether the pending check of ReviewQueue refuses e.
func (q *queue) failsReview(e *outboundMessage) bool {
	t := q.tail
	return t != nil && t.review != nil && e.number <= t.reviewUntil && !t.review(e.m)
}

// CountQueued returns the number of loaded queued messages for which matches returns true. The
// function may receive a stub without properties or payload, and must not retain it.
func (s *Session) CountQueued(matches func(*message.Message) bool) (n int) {
	if s.out == nil {
		return 0
	}
	for e := range s.out.queue.view() {
		if matches(e.m) {
			n++
		}
	}
	return n
}
