package session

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
