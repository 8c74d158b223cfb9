package session

import "github.com/millrace-mq/millrace/internal/protocol/message"

// Undelivered returns the number of queued and in-flight messages whose receipt the client has not
// confirmed. It is too low while the session has Unloaded messages, but not 0.
func (s *Session) Undelivered() int {
	o := s.out
	if o == nil {
		return 0
	}
	n := s.Load()
	if o.queue.isLoading() {
		n = max(n, int(o.count)+1)
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if o.slots[id-1].state == received {
			n--
		}
	}
	return n
}

// CountWaiting returns how many of the messages that DropUnauthorized examines match, apart from
// Unloaded ones. The function may receive a stub without properties or payload.
func (s *Session) CountWaiting(matches func(*message.Message) bool) (n int) {
	o := s.out
	if o == nil {
		return 0
	}
	for id := o.first; id != 0; id = o.slots[id-1].next {
		if sl := &o.slots[id-1]; sl.qos == 1 && !sl.live && !sl.held && sl.token == 0 && sl.m != nil && matches(sl.m) {
			n++
		}
	}
	return n + s.CountQueued(matches)
}
