package session

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Limits on the retained messages queued in a session for new subscriptions. The byte limit does
// not apply to the first message.
const (
	maxQueuedRetained      = 128
	maxQueuedRetainedBytes = 256 << 10
)

// retainedQueueLimit returns the maximum number of queued retained messages for new subscriptions.
func (s *Session) retainedQueueLimit() int {
	return min(max(1, int(s.window)/2), maxQueuedRetained, s.limits.MaxQueued)
}

// canQueueRetained reports whether another retained message of size bytes may be queued.
func (s *Session) canQueueRetained(size int) bool {
	var waiting struct{ n, bytes int }
	if s.out != nil {
		waiting = s.out.queue.stored
	}
	return waiting.n < s.retainedQueueLimit() && (waiting.n == 0 || waiting.bytes+size <= maxQueuedRetainedBytes)
}

// RetainedCapacity returns how many retained messages for new subscriptions the session can accept
// now.
//
// If there is no other traffic, the only limit is the in-flight window. Each batch of retained
// messages has a fixed cost, so small batches are avoided: while earlier retained messages are
// unacknowledged, the result is 0 until half the window is free.
//
// If there is other traffic, retained messages share the session's queue with live messages, and at
// most half a window of retained messages is queued at a time. Retained and live messages therefore
// alternate under any load. Because they share one queue, a retained message is never sent after a
// newer message on the same topic.
func (s *Session) RetainedCapacity() int {
	if s.state != online {
		return 0
	}
	o := s.out
	if o == nil {
		return int(s.window)
	}
	if o.stored > 0 && o.queue.n == 0 {
		if room := s.FreeWindow(); room >= int(s.window)/2 {
			return room
		}
		return 0
	}
	waiting, share := o.queue.stored.n, s.retainedQueueLimit()
	if room := s.FreeWindow(); room > 0 {
		return room
	}
	if waiting > share/2 {
		return 0
	}
	return share - waiting
}

// MessageRef identifies a message of a session, also while it is paged out. The zero value is none.
type MessageRef struct {
	m      *message.Message // nil if it has a journal number
	number uint64
}

func (e *outboundMessage) ref() MessageRef {
	if e.number != 0 && e.m != nil {
		return MessageRef{number: e.number}
	}
	return MessageRef{m: e.m}
}

// LastRetained returns the newest queued or in-flight message that was published as retained, if
// any, for AwaitsRetainedAck.
func (s *Session) LastRetained() MessageRef {
	o := s.out
	if o == nil {
		return MessageRef{}
	}
	for _, seg := range slices.Backward(o.queue.segments()) {
		if last := seg.lastRetained(); last != (MessageRef{}) {
			return last
		}
	}
	for i := o.queue.inRing - 1; i >= 0; i-- {
		if e := o.queue.slot(i); e.retain || e.m.Retain {
			return e.ref()
		}
	}
	for id := o.last; id != 0; id = o.slots[id-1].prev {
		if sl := &o.slots[id-1]; sl.m != nil && (sl.retain || sl.m.Retain) {
			return sl.ref()
		}
	}
	return MessageRef{}
}

// AwaitsRetainedAck reports whether the client has yet to acknowledge a retained message for a new
// subscription, or the message that the parameter last identifies.
func (s *Session) AwaitsRetainedAck(last MessageRef) bool {
	o := s.out
	if o == nil {
		return false
	}
	if o.queue.stored.n > 0 {
		return true
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if sl := &o.slots[id-1]; sl.stored || last != (MessageRef{}) && sl.ref() == last {
			return true
		}
	}
	for i := 0; last != (MessageRef{}) && i < o.queue.inRing; i++ {
		if o.queue.slot(i).ref() == last {
			return true
		}
	}
	for _, seg := range o.queue.segments() {
		if last == (MessageRef{}) || last.number < seg.lowest || last.number > seg.highest {
			continue
		}
		for e := range seg.view() {
			if e.ref() == last {
				return true
			}
		}
	}
	return false
}

// lastRetained is like Session.LastRetained for a segment.
func (s *segment) lastRetained() (last MessageRef) {
	if !s.hasRetained {
		return last
	}
	for e := range s.view() {
		if e.retain || e.m.Retain {
			last = e.ref()
		}
	}
	return last
}
