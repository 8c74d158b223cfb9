package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A session with a Journal keeps in memory only the messages that it is about to send. The others
// are paged out: their entries have a stub (message.Message.Stub), which is enough to apply limits,
// expiry and permissions. The caller reads them back from the journal; see BeginPageIn.

// isPagedOut reports whether e.m is a stub.
func (e *outboundMessage) isPagedOut() bool { return e.residue.Size != 0 }

// size returns message.Message.Size of the entry's message.
func (e *outboundMessage) size() int {
	if e.isPagedOut() {
		return int(e.residue.Size)
	}
	return e.m.Size()
}

// expires returns message.Message.Expires of the entry's message.
func (e *outboundMessage) expires() int64 { return e.residue.Expires(e.m) }

func (e *outboundMessage) isExpired(now int64) bool { return e.m.Expires != 0 && now >= e.expires() }

// checksum hashes the topic and the payload of the entry's message.
func (e *outboundMessage) checksum() uint32 {
	if e.isPagedOut() {
		return hash(e.m.Topic) + 3*e.residue.Checksum
	}
	return hash(e.m.Topic) + 3*e.m.Checksum()
}

// describe returns the entry's message, which lacks its properties and payload if it is paged out.
func (e *outboundMessage) describe() *message.Message {
	if e.isPagedOut() {
		return e.residue.Describe(e.m)
	}
	return e.m
}

// canPageOut reports whether e has a message that the journal has too, and that is held for this
// session only. The retained store, queues and groups keep their own.
func (e *outboundMessage) canPageOut() bool {
	return e.m != nil && e.number != 0 && !e.isPagedOut() && !e.stored && (e.more == nil || e.more.Source == nil && e.more.Claim == nil)
}

// pageOut replaces the message of e with a stub, and returns the memory that this frees. earlier is
// a stub that may fit, or nil.
func (e *outboundMessage) pageOut(earlier *message.Message) (freed int) {
	m := e.m
	e.m, e.residue = m.Stub(earlier)
	freed = m.Share()
	m.Release()
	return freed
}

// pageIn replaces the stub of e with m, to which it takes a reference.
func (e *outboundMessage) pageIn(m *message.Message) {
	e.m.Release()
	e.m, e.residue = m.Keep(), message.Residue{}
}

// findStub returns a stub for m from the last few entries before position end, or nil.
func (q *queue) findStub(m *message.Message, end int) *message.Message {
	const maxCompared = 4
	for i := end - 1; i >= max(0, end-maxCompared); i-- {
		if e := q.slot(i); e.isPagedOut() && e.m.IsStubFor(m) {
			return e.m
		}
	}
	return nil
}

// readAhead returns Limits.ReadAhead, and whether the session pages its messages.
func (s *Session) readAhead() (bytes int, isPaging bool) {
	if s.limits.ReadAhead == nil || s.readRare().journal == nil {
		return 0, false
	}
	return int(s.limits.ReadAhead.Load()), true
}

// pageOutIfDistant pages out a message that is about to be queued, unless it will be sent soon.
func (s *Session) pageOutIfDistant(now int64, e *outboundMessage) {
	q := &s.out.queue
	ahead, isPaging := s.readAhead()
	switch {
	case !isPaging || !e.canPageOut():
	case q.paged.n == 0 && q.n == q.inRing && q.bytes < ahead && s.hasConnection(now) && s.mayGrowRing():
	case q.isPacking() && e.more == nil: // queue.push encodes and releases it, so it needs no stub
		e.residue = message.Residue{Size: uint32(e.m.Size()), Checksum: e.m.Checksum()}
	default:
		e.pageOut(q.findStub(e.m, q.inRing))
	}
}

// mayGrowRing reports whether there is memory for another entry in the ring of the queue. If
// Limits.MaxQueued applies to the session, chooseQueueLimit has already decided that.
func (s *Session) mayGrowRing() bool {
	q, l := &s.out.queue, s.limits
	return !l.IsMaxQueuedAuto || q.inRing < max(l.MaxQueued, len(q.ring)) || l.reserveBurstMemory(2*q.inRing*entryBytes)
}

// PageOut removes all messages from memory that the Journal has stored or is storing. It returns
// the approximate number of bytes freed.
func (s *Session) PageOut() (freed int) {
	o := s.out
	if _, isPaging := s.readAhead(); !isPaging || o == nil {
		return 0
	}
	var last *message.Message
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if sl := &o.slots[id-1]; sl.canPageOut() && !sl.held && sl.token == 0 {
			freed += sl.pageOut(last)
			last = sl.m
		}
	}
	q := &o.queue
	for i := 0; i < q.inRing && q.paged.n < q.n; i++ {
		if e := q.slot(i); e.canPageOut() {
			q.count(e, -1)
			freed += e.pageOut(q.findStub(e.m, i))
			q.count(e, 1)
		}
	}
	if s.state != online {
		q.repack()
	}
	return freed
}

// maxPagedIn is the largest number of messages that BeginPageIn returns.
const maxPagedIn = 4096

// BeginPageIn returns the journal numbers of the paged-out messages that Next will soon need, in
// the order of sending, and their total size. Call it whenever Next has returned false. If there
// are any, the caller must read them and call EndPageIn. Until then, BeginPageIn returns no others.
func (s *Session) BeginPageIn() (numbers []uint64, bytes int) {
	o := s.out
	if o == nil || o.queue.paged.n == 0 && o.resend == 0 || s.state != online {
		return nil, 0
	}
	ahead, isPaging := s.readAhead()
	if !isPaging || o.queue.isPagingIn {
		return nil, 0
	}
	add := func(e *outboundMessage) (hasRoom bool) {
		if e.isPagedOut() {
			numbers, bytes = append(numbers, e.number), bytes+e.size()
		}
		return len(numbers) == 0 || bytes < ahead && len(numbers) < maxPagedIn
	}
	switch q := &o.queue; {
	case o.resend != 0:
		for id := o.resend; id != 0 && o.slots[o.resend-1].isPagedOut() && add(&o.slots[id-1].outboundMessage); {
			id = o.slots[id-1].next
		}
	case q.reachable() == 0:
	case q.at(0).isPagedOut() || q.bytes-q.paged.bytes < ahead/2:
		for i := 0; i < q.reachable() && add(q.at(i)); {
			i++
		}
	}
	o.queue.isPagingIn = len(numbers) > 0
	return numbers, bytes
}

// EndPageIn passes the result of the read that BeginPageIn has asked for, by journal number. A nil
// message is one that the Journal has failed to store, and is dropped. BeginPageIn asks again for
// those that are absent. The session takes its own references. The caller must then call Next.
func (s *Session) EndPageIn(read map[uint64]*message.Message) {
	o := s.out
	if o == nil {
		return
	}
	if o.queue.isPagingIn = false; s.state != online {
		return
	}
	left := len(read)
	for id, next := o.resend, uint16(0); id != 0 && left > 0; id = next {
		sl := &o.slots[id-1]
		next = sl.next
		if m, isRead := read[sl.number]; isRead && sl.isPagedOut() {
			if left--; m != nil {
				sl.pageIn(m)
			} else {
				s.discard(id, sl, drop.StorageError)
			}
		}
	}
	q, hasLost := &o.queue, false
	for i := 0; i < q.inRing && left > 0; i++ {
		e := q.slot(i)
		if m, isRead := read[e.number]; isRead && e.isPagedOut() {
			if left--; m != nil {
				q.count(e, -1)
				e.pageIn(m)
				q.count(e, 1)
			}
			hasLost = hasLost || m == nil
		}
	}
	if hasLost {
		s.filterQueue(drop.StorageError, noSegment, func(e *outboundMessage) bool {
			m, isRead := read[e.number]
			return !isRead || m != nil || !e.isPagedOut()
		})
	}
}
