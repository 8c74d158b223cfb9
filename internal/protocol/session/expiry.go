package session

import (
	"cmp"
	"math/bits"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
)

// This file drops the expired messages of an offline session ([MQTT-3.3.2-5]). The caller keeps one
// timer for each session that has a queued message with an expiry. All times are in milliseconds.
//
// If all messages have the same Message Expiry Interval, they expire in the order of the queue, and
// only the expired ones are examined. Any other queue is scanned, with a pause between two scans.

const (
	// expiryDisorder is how much earlier than a preceding message a message may expire in a queue
	// that still counts as ordered. The publishers' clocks differ slightly.
	expiryDisorder = 1000
	// The pause between two scans grows by scanPausePerMessage up to maxScanPause, and by a further
	// millisecond for each messagesPerScanPause messages.
	scanPausePerMessage, maxScanPause, messagesPerScanPause = 10, 4000, 256
	// fullScanPause is the pause between two scans of a full queue that receives messages.
	fullScanPause = 1000
	// DropExpired may drop minExpiryStep messages from a queue of any length, and no scan drops
	// more than maxExpiryStep.
	minExpiryStep, maxExpiryStep = 4096, 65536
	// maxExpiryTimer limits how far ahead a timer is set, and so the number of distinct times.
	maxExpiryTimer = 3_600_000
)

// queueExpiry describes when the messages of a queue expire.
type queueExpiry struct {
	// earliest is a lower bound on the expiry times, or 0 if no message expires. latest is an upper
	// bound, and is noDeadline if any message does not expire.
	earliest, latest int64
	scannedAt        int64 // time of the last complete scan
	timer            int64 // see Session.ScheduleMessageExpiry
	isUnordered      bool  // see expiryDisorder
}

// reset prepares for tracking the messages of a queue from its front.
func (x *queueExpiry) reset() { x.earliest, x.latest, x.isUnordered = 0, 0, false }

// track adds a message at the back of the queue.
func (x *queueExpiry) track(e *outboundMessage) {
	at := e.expires()
	if at == 0 {
		x.latest = noDeadline
		return
	}
	if x.earliest == 0 || at < x.earliest {
		x.earliest = at
	}
	x.isUnordered = x.isUnordered || at < x.latest-expiryDisorder
	x.latest = max(x.latest, at)
}

// merge adds the messages that other describes at the back of the queue.
func (x *queueExpiry) merge(other *queueExpiry) {
	if other.earliest != 0 {
		x.isUnordered = x.isUnordered || other.isUnordered || other.earliest < x.latest-expiryDisorder
		x.earliest = min(cmp.Or(x.earliest, noDeadline), other.earliest)
	}
	x.latest = max(x.latest, other.latest)
}

// nextExpiryCheck returns the time from which DropExpired has work, or 0 for never.
func (q *queue) nextExpiryCheck() int64 {
	switch x := &q.expiry; {
	case q.reachable() == 0 || x.earliest == 0:
		return 0
	case x.isUnordered:
		return max(x.earliest, x.scannedAt+int64(min(q.n*scanPausePerMessage, maxScanPause)+q.n/messagesPerScanPause))
	}
	return q.at(0).expires()
}

// ScheduleMessageExpiry returns the time, in whole seconds after now, at which the caller must call
// DropExpired, and the result of the previous call that this replaces, or 0. If the caller need not
// set a timer, or can keep the previous one, at is 0. It takes constant time.
func (s *Session) ScheduleMessageExpiry(now int64) (at, replaced int64) {
	if s.state != offline || s.out == nil {
		return 0, 0
	}
	q := &s.out.queue
	if at = q.nextExpiryCheck(); at == 0 {
		return 0, 0
	}
	at = (min(max(at, now+1), now+maxExpiryTimer) + 999) / 1000 * 1000
	if replaced = q.expiry.timer; replaced != 0 && replaced <= at {
		return 0, 0
	}
	q.expiry.timer = at
	return at, replaced
}

// TakeMessageExpiryTimer returns the time that ScheduleMessageExpiry has set, or 0, and clears it.
// Call it when the timer fires or is canceled.
func (s *Session) TakeMessageExpiryTimer() (at int64) {
	if s.out != nil {
		at, s.out.queue.expiry.timer = s.out.queue.expiry.timer, 0
	}
	return at
}

// DropExpired drops expired messages from the queue of an offline session, and reports them with
// the reason drop.Expired. Messages in flight stay. It drops only a part of a long queue, and then
// returns true so that the caller repeats the call.
func (s *Session) DropExpired(now int64) (hasMore bool) {
	if s.state != offline || s.out == nil {
		return false
	}
	q := &s.out.queue
	switch at := q.nextExpiryCheck(); {
	case at == 0 || now < at:
		return false
	case q.expiry.isUnordered:
		limit := min(max(minExpiryStep, q.n/8), maxExpiryStep)
		hasMore = s.scanForExpired(now, limit) == limit
	default:
		hasMore = s.dropExpiredFront(now, minExpiryStep) == minExpiryStep
	}
	s.releaseQueueMemory()
	return hasMore
}

// dropExpiredFront drops up to limit expired messages from the front of the queue, and returns
// their number.
func (s *Session) dropExpiredFront(now int64, limit int) (n int) {
	for q := &s.out.queue; n < limit && q.reachable() > 0 && q.at(0).isExpired(now); n++ {
		e := q.pop()
		s.reportDrop(&e, 0, drop.Expired)
		e.m.Release()
	}
	s.updateLoad()
	return n
}

// scanForExpired drops up to limit expired messages from the whole queue, and returns their number.
func (s *Session) scanForExpired(now int64, limit int) int {
	x := &s.out.queue.expiry
	x.reset()
	left := limit
	hasExpired := func(seg *segment) bool {
		if at := seg.expiry.earliest; left > 0 && at != 0 && now >= at {
			return true
		}
		x.merge(&seg.expiry)
		return false
	}
	s.filterQueue(drop.Expired, hasExpired, func(e *outboundMessage) bool {
		if left > 0 && e.isExpired(now) {
			left--
			return false
		}
		x.track(e)
		return true
	})
	if left > 0 {
		x.scannedAt = now
	}
	return limit - left
}

// releaseQueueMemory shrinks a queue that has lost most of its messages.
func (s *Session) releaseQueueMemory() {
	switch o := s.out; {
	case s.state == offline && o.count == 0 && o.queue.n == 0:
		s.out = nil
	case len(o.queue.ring) > maxIdleQueueSlots && o.queue.inRing <= len(o.queue.ring)/4:
		o.queue.resizeRing(2 << bits.Len(uint(o.queue.inRing)))
	}
}
