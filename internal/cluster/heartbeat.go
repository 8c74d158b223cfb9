package cluster

import (
	"runtime"
	"sync"
	"time"
)

// heartbeat has all links say that this node lives, and ends those on which nothing is heard, until
// Close. It has a thread to itself, which comes before all others where the system lets it.
func (m *Mesh) heartbeat() {
	rest := time.Sleep
	if m.o.Network == nil {
		rest = sleep
		runtime.LockOSThread() // for good: the thread ends with this, and nobody gets its rank
		ahead()
		var drumming sync.WaitGroup
		drumming.Go(m.beats.run)
		defer drumming.Wait()
		defer m.beats.end()
	}
	var own failureDetector
	for next := time.Now(); ; {
		next = next.Add(beatTime)
		if d := time.Until(next); d > 0 {
			rest(d)
		} else {
			next = time.Now() // nobody could run: what was missed is not made up for
		}
		if m.closing.Err() != nil {
			return
		}
		now := time.Now()
		m.pauses.beat(now)
		late := own.sent(now, m.beats.beats())
		for _, p := range m.all() {
			if l := p.link.Load(); l != nil {
				l.beat(late)
			}
		}
	}
}

// linkSilence is how long nothing was heard on a link.
type linkSilence struct {
	beats  int32  // that are missing
	heard  uint32 // of the link, at the last beat
	frames uint64 // bytes that had come on its other connections
	unread int    // bytes that had arrived
}

// beat tells the other node that this one lives, and how late its beats were lately, and judges
// whether the other one does. What has arrived counts, whether or not anybody here had the time to
// read it, and so does all else that it sends: on a busy node the heartbeat may wait while others
// work.
func (l *link) beat(late byte) {
	if err := l.live(late); err != nil {
		l.end(err.Error())
		return
	}
	s, pace := &l.silence, &l.peer.detector
	heard, frames, unread := l.heard.Load(), l.peer.traffic.received.Load(), unread(l.conns[forBeats])
	lives := heard != s.heard || frames != s.frames || unread > s.unread
	s.heard, s.frames, s.unread = heard, frames, unread
	if lives {
		pace.beat(s.beats)
		s.beats = 0
	} else if s.beats++; s.beats > pace.patience() {
		pace.giveUp()
		l.end("silence")
	}
}

// live tells the other node that this one lives, for as long as there are beats in stock.
func (l *link) live(late byte) error {
	c := l.conns[forBeats]
	if l.beats == nil {
		// a byte that the kernel does not take must hold up nobody
		_ = c.SetWriteDeadline(time.Now().Add(beatTime))
		_, err := c.Write([]byte{late})
		return err
	}
	for l.beats.wanted() {
		if _, err := c.Write([]byte{late}); err != nil {
			return err
		}
	}
	return l.beats.err()
}
