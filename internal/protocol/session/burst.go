package session

import "math/bits"

// A burst begins when the queue of a connected client reaches Limits.MaxQueued, and ends when the
// queue is empty. The times are in milliseconds.
const (
	// maxBurstTime is how long a burst may grow. A client that is always too slow therefore returns
	// to the ordinary limit, and does not receive ever older messages.
	maxBurstTime = 60_000
	// maxBurstSilence is how long the client may go without acknowledging a message.
	maxBurstSilence = 5_000
)

// chooseQueueLimit returns the number of queued messages at which a new one overflows the queue.
// queued is the current number.
func (s *Session) chooseQueueLimit(now int64, queued int) int {
	l, q := s.limits, &s.out.queue
	if q.n == 0 {
		q.burstUntil = 0
	}
	if queued < l.MaxQueued || l.MaxBurst == 0 {
		return l.MaxQueued
	}
	if since := s.UnacknowledgedSince(); s.hasConnection(now) && (since == 0 || now-since < maxBurstSilence) {
		if q.burstUntil == 0 {
			q.burstUntil = now + maxBurstTime
		}
		if now < q.burstUntil && (q.n < len(q.ring) || l.reserveBurstMemory(2*q.n*entryBytes)) {
			return l.MaxQueued + l.MaxBurst
		}
	}
	// Shrink gradually, so that a brief disconnect does not cost the whole burst.
	return max(l.MaxQueued, queued-1)
}

// ExpectReattach records that the client's connection may still be open, although the session is
// offline. Until the given time, in milliseconds, the queue may grow in a burst as if the client
// were connected. A time of 0 ends the expectation. It does nothing if the session has no Journal.
func (s *Session) ExpectReattach(until int64) {
	if j := s.readRare().journal; j != nil {
		j.reattachBy = until
	}
}

// hasConnection reports whether the client is connected or is expected to be reattached.
func (s *Session) hasConnection(now int64) bool {
	j := s.readRare().journal
	return s.state == online || j != nil && now < j.reattachBy
}

// reserveBurstMemory subtracts n bytes from BurstMemory, and reports whether they were available.
// Queues with the same subscription all double at the same message, which is too fast for a check
// after each garbage collection.
func (l *Limits) reserveBurstMemory(n int) bool {
	left := l.BurstMemory
	return left == nil || left.Load() >= int64(n) && left.Add(-int64(n)) >= 0
}

// ShedBurst drops the oldest messages above Limits.MaxQueued, and keeps the queue from exceeding
// that limit again until it has been empty. It returns the approximate number of bytes freed, or 0
// if the queue has not grown in a burst.
func (s *Session) ShedBurst() (freed int) {
	if s.out == nil || s.out.queue.burstUntil == 0 || s.out.queue.n <= s.limits.MaxQueued {
		return 0
	}
	q := &s.out.queue
	for q.n > s.limits.MaxQueued {
		freed += q.at(0).m.Share() + entryBytes
		s.Shed(1)
	}
	q.burstUntil = 1 // in the past
	q.resizeRing(1 << bits.Len(uint(q.n)))
	return freed
}
