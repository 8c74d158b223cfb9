package connector

import (
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/queues"
)

// scout finds controls when a burst of failing messages fills the sender's buffer. It reads the
// queue beyond the buffer, and has one message at a time sent ahead of its delivery. That message
// is always the oldest unsent one of its key, so the order is kept. When the queue later delivers
// it, it is settled without being sent again.
//
// The sender's mu guards a scout.
type scout struct {
	message *outgoingMessage // the last one found, or nil; its index is the ring's capacity
	isTaken bool             // message has been sent
	// isWanted asks the sender's goroutine to call findScout, not before the time scanAt.
	isWanted bool
	scanAt   time.Time

	next      uint64          // offset at which the scan continues
	from      uint64          // lowest offset that the scan may send
	skipped   map[uint64]bool // keys of the unsent messages below next
	hasFailed bool            // one of those messages was skipped because it failed
	isAtEnd   bool            // a scan has reached the end of the queue since the last restart
	sentAhead map[uint64]bool // offsets that are accepted but not delivered yet
}

const (
	maxSentAhead = 100_000
	// scanPause is both the longest time that a scan takes, and the pause after one that finds
	// nothing.
	scanPause = time.Second
)

// isReady reports whether there is a message to take that is still beyond the last buffered offset.
func (s *scout) isReady(last uint64) bool {
	return s.message != nil && !s.isTaken && s.message.Offset > last
}

func (s *scout) take() *outgoingMessage {
	s.isTaken = true
	return s.message
}

// retryFailed starts the next scan from the front if a message has failed. It may have met an
// outage. That waits until all keys were tried, or each round would meet the same bad ones.
func (s *scout) retryFailed() {
	if s.isAtEnd && (s.hasFailed || s.message != nil && !s.message.done) {
		s.next = 0
		s.hasFailed = false
		s.scanAt = time.Time{}
	}
}

// canScan reports whether findScout may look for a control. With a sequenced sink, a message beyond
// the buffer has no identifier yet. The caller must hold mu.
func (ps *partitionSender) canScan(now time.Time) bool {
	s := &ps.scout
	return ps.isFull() && ps.sequence == nil && ps.from.isOwnQueue() && !now.Before(s.scanAt) && len(s.sentAhead) < maxSentAhead
}

// findScout loads the next message to send ahead, if that is wanted. It reports whether it was.
func (ps *partitionSender) findScout() bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	s := &ps.scout
	if !s.isWanted {
		return false
	}
	s.isWanted = false
	if end := ps.endOffset; s.next == 0 || s.next <= end && s.from != end {
		s.next, s.from, s.skipped = end, end, map[uint64]bool{}
		if ps.shares.limit > 0 { // the queue may hold back older messages of any key
			s.next = 0
		}
		s.isAtEnd = false
	} else if m := s.message; m != nil && !m.done {
		s.skipped[m.Key], s.hasFailed = true, true
	}
	ps.releaseScout()
	for i := ps.first; i < ps.next; i++ {
		if m := ps.slot(i); !m.done {
			s.skipped[m.Key] = true
		}
	}
	for began, count := time.Now(), 1; time.Since(began) < scanPause; count = min(4*count, driver.MaxWindow) {
		from := s.next
		ps.mu.Unlock()                                 // the partition's lock comes first
		list, _, _ := ps.p.Peek(from, count, minBytes) // after an error, the next scan tries again
		ps.mu.Lock()
		if len(list) == 0 {
			s.isAtEnd = true
			break
		}
		if ps.loadScout(list) {
			return true
		}
	}
	s.scanAt = time.Now().Add(scanPause)
	return true
}

// loadScout loads the first message of list that may be sent ahead, and reports whether there is
// one. The caller must hold mu.
func (ps *partitionSender) loadScout(list []queues.StoredMessage) bool {
	s, now := &ps.scout, ps.c.Now()
	for i := range list {
		k, m := &list[i], &outgoingMessage{Index: uint16(ps.capacity())}
		s.next = k.Offset + 1
		if k.Settled || s.sentAhead[k.Offset] || k.Message.NotBefore > now || ps.from.isOnlyForAliases(&k.Message) ||
			!ps.load(m, &k.Message, k.Offset, k.Time) {
			continue
		}
		if k.Offset < s.from {
			s.skipped[m.Key] = true
		}
		if !s.skipped[m.Key] && !ps.c.isStale(m, now, ps.connectedAt.Load()) {
			s.message, s.isTaken = m, false
			return true
		}
		ps.release(m)
	}
	return false
}

// releaseScout frees the scout's message. The caller must hold mu.
func (ps *partitionSender) releaseScout() {
	if m := ps.scout.message; m != nil {
		ps.release(m)
		ps.scout.message = nil
	}
}

// recordScoutResult applies the result of the scout's message. Unless that is a success, the
// message is handled when the queue delivers it. The caller must hold mu.
func (ps *partitionSender) recordScoutResult(result sendResult) {
	s, m := &ps.scout, ps.scout.message
	m.done = true
	ps.diagnosis.endTrial(m)
	if result == (sendResult{at: m.Index}) {
		if s.sentAhead == nil {
			s.sentAhead = map[uint64]bool{}
		}
		s.sentAhead[m.Offset] = true
		ps.recordSent(m)
	}
}

// byIndex returns the message that a sink knows by the given index, or nil. The caller must hold
// mu.
func (ps *partitionSender) byIndex(at uint16) *outgoingMessage {
	if uint64(at) == ps.capacity() {
		return ps.scout.message
	}
	return ps.messages[at]
}
