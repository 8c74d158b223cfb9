package session

// During a burst, the queue of a connected client may exceed Limits.MaxQueued. A burst begins when
// the queue reaches that limit, and ends when the queue is empty. The times below are in
// milliseconds.
const (
	// maxBurstTime is how long the queue may keep growing in one burst. After that, the queue
	// returns to the ordinary limit, so that a client that is always too slow does not receive
	// older and older messages.
	maxBurstTime = 60_000
	// maxBurstSilence is how long the client may go without acknowledging a message before the
	// queue stops growing.
	maxBurstSilence = 5_000
)

// chooseQueueLimit returns the queue length at which a new message overflows the queue. The
// parameter queued is the current number of queued messages.
func (s *Session) chooseQueueLimit(now int64, queued int) int {
	l, q := s.limits, &s.out.queue
	if q.n == 0 {
		q.burstUntil = 0
	}
	if queued < l.MaxQueued || l.MaxBurst == 0 {
		return l.MaxQueued
	}
	if s.mayBurst(now) {
		if q.burstUntil == 0 {
			q.burstUntil = now + maxBurstTime
		}
		if now < q.burstUntil && (q.n < len(q.ring) || q.paged.n > 0 || l.reserveBurstMemory(2*q.n*entryBytes)) {
			return l.MaxQueued + l.MaxBurst
		}
	}
	// The queue may not grow any further. If it is still above MaxQueued, lower the limit by only
	// one for each new message. The queue then shrinks gradually, so a brief disconnect does not
	// drop all messages of the burst.
	return max(l.MaxQueued, queued-1)
}

// mayBurst reports whether the client is connected and keeps acknowledging.
func (s *Session) mayBurst(now int64) bool {
	since := s.UnacknowledgedSince()
	return s.hasConnection(now) && (since == 0 || now-since < maxBurstSilence)
}

// ExpectReattach records that the client's connection may still be open, although the session is
// offline; see Reattach. Until the given time, in milliseconds, the queue may grow in a burst as if
// the client were connected. Passing 0 cancels an earlier call. ExpectReattach does nothing if the
// session has no Journal.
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
//
// The memory must be reserved before it is allocated. Clients with the same subscription receive
// the same messages, so a single message can make all their queues double in size at once. Checking
// memory use only after each garbage collection would detect that growth too late.
func (l *Limits) reserveBurstMemory(n int) bool {
	left := l.BurstMemory
	return left == nil || left.Load() >= int64(n) && left.Add(-int64(n)) >= 0
}
