package session

import "github.com/millrace-mq/millrace/internal/protocol/drop"

// Footprint estimates the memory, in bytes, used by the session's queued and in-flight messages.
// The size of a shared message or stub is divided among its references.
func (s *Session) Footprint() (waiting, inflight int) {
	o := s.out
	if o == nil {
		return 0, 0
	}
	for i := range o.queue.inRing {
		waiting += o.queue.slot(i).m.Share() + entryBytes
	}
	if t := o.queue.tail; t != nil {
		waiting += t.packed.memory + t.newer.memory
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if m := o.slots[id-1].m; m != nil {
			inflight += m.Share()
		}
	}
	return waiting, inflight
}

// QueueMemory returns the memory, in bytes, that grows with the length of a durable session's
// queue. Unlike Footprint, it takes constant time, and leaves out the messages that are about to be
// sent.
func (s *Session) QueueMemory() int {
	const maxReadAhead = 2 << 20
	if s.out == nil {
		return 0
	}
	q := &s.out.queue
	if t := q.tail; t != nil {
		return t.packed.memory + t.newer.memory
	}
	return max(0, q.bytes-q.paged.bytes-maxReadAhead) // the messages that cannot be paged out
}

// QueueUsage returns the used parts of the queue's limits on messages and on bytes. While the
// client acknowledges messages, the first limit includes Limits.MaxBurst.
func (s *Session) QueueUsage(now int64) (ofMessages, ofBytes float64) {
	if s.out == nil {
		return 0, 0
	}
	q := &s.out.queue
	maxMessages, maxBytes := s.QueueLimits()
	if maxMessages > 0 && maxMessages != Unlimited {
		if s.mayBurst(now) && (q.burstUntil == 0 || now < q.burstUntil) {
			maxMessages += s.limits.MaxBurst
		}
		ofMessages = float64(q.n-q.stored.n) / float64(maxMessages)
	}
	if maxBytes != Unlimited {
		ofBytes = float64(q.bytes-q.stored.bytes) / float64(maxBytes)
	}
	return ofMessages, ofBytes
}

// entryBytes is the approximate memory overhead of one queue entry.
const entryBytes = 64

// maxTrimmed is about the largest number of messages that Trim drops in one call.
const maxTrimmed = 4096

// Trim drops queued messages from the end that policy selects, until their size has fallen by n
// bytes. It returns the number dropped. That is only a part of a long queue, so the caller must
// repeat the call until it returns 0 or Backlog has fallen enough. If the client is connected, the
// caller must then call Next.
func (s *Session) Trim(n int, policy OverflowPolicy, why drop.Reason) (dropped int) {
	if s.out == nil || n <= 0 {
		return 0
	}
	if policy == DropNewest {
		return s.trimNewest(n, why)
	}
	for q := &s.out.queue; q.reachable() > 0 && n > 0 && dropped < maxTrimmed; dropped++ {
		e := q.pop()
		n -= e.size()
		s.reportDrop(&e, 0, why)
		e.m.Release()
	}
	s.updateLoad()
	return dropped
}

func (s *Session) trimNewest(n int, why drop.Reason) int {
	q := &s.out.queue
	bytes, messages := q.bytes-n, q.n-maxTrimmed // what stays, at most and at least
	stays := func(count, size int) bool {
		fits := size <= bytes || count <= messages
		if fits {
			bytes, messages = bytes-size, messages-count
		}
		return fits
	}
	return s.filterQueue(why, func(seg *segment) bool { return !stays(seg.n, seg.bytes) }, func(e *outboundMessage) bool {
		if stays(1, e.size()) {
			return true
		}
		bytes = 0 // so that no smaller message stays after it
		return false
	})
}
