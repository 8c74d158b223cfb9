package session

// Footprint is about how many bytes of memory the messages of the session take: those that wait,
// and those in flight. Of a message that others keep as well it counts a share.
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

// entryBytes is what a place in the queue takes.
const entryBytes = 64

// Shed drops messages that wait, the oldest first, until they take n bytes less, and gives their
// number. An owner calls it when memory is short; they are lost to the client as those beyond
// MaxQueuedBytes are.
func (s *Session) Shed(n int) (dropped int) {
	if s.out == nil {
		return 0
	}
	for q := &s.out.queue; q.n > 0 && n > 0; dropped++ {
		e := q.pop()
		n -= e.m.Share() + entryBytes
		s.giveUp(&e, 0, NoRoom.String())
		e.m.Release()
	}
	s.updateLoad()
	return dropped
}
