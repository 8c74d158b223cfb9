package session

import "sync"

// A device that exchanges an occasional message needs its windows for only a moment, so empty
// windows go from one session to the next.
var (
	outboundWindows = sync.Pool{New: func() any { return new(outboundWindow) }}
	inboundWindows  = sync.Pool{New: func() any { return new(inboundWindow) }}
)

// pooledSlots is the only size of a window's array that is reused.
const pooledSlots = 4

// ReleaseIdleWindows frees the windows that track no message, about 500 bytes. Packet identifiers
// then start at 1 again, so call it only after the client has been quiet for a while.
func (s *Session) ReleaseIdleWindows() {
	if o := s.out; o != nil && o.count == 0 && o.used == 0 && o.queue.n == 0 {
		s.out = nil
		o.reset()
		outboundWindows.Put(o)
	}
	s.releaseInboundWindow()
}

// ReleaseSmallInboundWindow frees the inbound window if it is empty and has never held more than a
// few messages. Unlike ReleaseIdleWindows, it can be called after each read. It reports whether the
// window is gone, or will be if the caller calls it again after the pending acknowledgements.
func (s *Session) ReleaseSmallInboundWindow() bool {
	if s.in == nil || len(s.in.ring) > pooledSlots {
		return s.in == nil
	}
	s.releaseInboundWindow()
	return s.in == nil || s.in.ids.n == 0
}

func (s *Session) releaseInboundWindow() {
	if i := s.in; i != nil && i.n == 0 && i.ids.n == 0 {
		s.discardInboundWindow()
		i.reset()
		inboundWindows.Put(i)
	}
}

func (o *outboundWindow) reset() {
	slots := o.slots
	*o = outboundWindow{}
	if len(slots) != pooledSlots {
		return
	}
	clear(slots)
	o.slots = slots
	for i := range slots {
		o.recycle(uint16(i + 1))
	}
}

func (i *inboundWindow) reset() {
	ring := i.ring
	*i = inboundWindow{}
	if len(ring) == pooledSlots {
		i.ring = ring
	}
}
