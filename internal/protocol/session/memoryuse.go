package session

import "github.com/millrace-mq/millrace/internal/protocol/drop"

// Footprint estimates the memory, in bytes, used by the session's queued and in-flight messages.
// The size of a shared message or stub is divided among its references.
func (s *Session) Footprint() (waiting, inflight int) {
	o := s.out
	if o == nil {
		return 0, 0
	}
	for i := range o.queue.n {
		waiting += o.queue.at(i).m.Share() + entryBytes
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if m := o.slots[id-1].m; m != nil {
			inflight += m.Share()
		}
	}
	return waiting, inflight
}

// QueueUsage returns the used part of the queue's limit on messages or on bytes, whichever is
// higher.
func (s *Session) QueueUsage() (used float64) {
	if s.out == nil {
		return 0
	}
	if l := s.limits; l.MaxQueued > 0 {
		used = float64(s.out.queue.n-s.out.queue.stored.n) / float64(l.MaxQueued)
	}
	if l := s.limits; l.MaxQueuedBytes > 0 {
		used = max(used, float64(s.out.queue.bytes-s.out.queue.stored.bytes)/float64(l.MaxQueuedBytes))
	}
	return used
}

// entryBytes is the approximate memory overhead of one queue entry.
const entryBytes = 64

// Trim drops queued messages, oldest first, until their size has fallen by n bytes, and returns the
// number dropped. The broker calls it for a queue that exceeds a quota.
func (s *Session) Trim(n int) (dropped int) {
	if s.out == nil {
		return 0
	}
	for q := &s.out.queue; q.n > 0 && n > 0; dropped++ {
		e := q.pop()
		n -= e.size()
		s.reportDrop(&e, 0, drop.SessionQueueFull)
		e.m.Release()
	}
	s.updateLoad()
	return dropped
}
