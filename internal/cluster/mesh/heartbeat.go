package mesh

import (
	"runtime"
	"sync"
	"time"
)

// heartbeat sends heartbeats on all links and closes links that have gone silent, until Close is
// called. On a real network it runs on a dedicated OS thread, with real-time priority where
// permitted.
func (m *Mesh) heartbeat() {
	rest := time.Sleep
	if m.o.Network == nil {
		rest = sleep
		// The thread is never unlocked, so it exits with this goroutine and no other goroutine
		// inherits its priority.
		runtime.LockOSThread()
		raiseThreadPriority()
		var sender sync.WaitGroup
		sender.Go(m.beats.run)
		defer sender.Wait()
		defer m.beats.end()
	}
	var own failureDetector
	for next := time.Now(); ; {
		next = next.Add(heartbeatInterval)
		if d := time.Until(next); d > 0 {
			rest(d)
		} else {
			next = time.Now() // this goroutine ran late; skip the missed intervals
		}
		if m.closing.Err() != nil {
			return
		}
		now := time.Now()
		m.pauses.beat(now)
		late := own.recordSent(now, m.beats.beats())
		for _, p := range m.allPeers() {
			if l := p.link.Load(); l != nil {
				l.tick(late)
			}
		}
	}
}

// linkSilence tracks how long a link has gone without receiving data.
type linkSilence struct {
	beats  int32  // consecutive heartbeat intervals without data
	heard  uint32 // value of link.heartbeatReads at the last check
	frames uint64 // bytes received on the peer's other connections at the last check
	unread int    // unread bytes on the heartbeat connection at the last check
}

// tick sends a heartbeat, which carries this node's recent heartbeat delay, and closes the link if
// the peer has been silent for too long.
//
// Any incoming data counts as a sign of life. That includes bytes that have arrived but have not
// been read, and traffic on the link's other connections, because on a busy node heartbeats can be
// delayed while other work proceeds.
func (l *link) tick(late byte) {
	if err := l.sendHeartbeat(late); err != nil {
		l.end(err.Error())
		return
	}
	s, pace := &l.silence, &l.peer.detector
	heard, frames, unread := l.heartbeatReads.Load(), l.peer.traffic.received.Load(), unreadBytes(l.conns[forBeats])
	lives := heard != s.heard || frames != s.frames || unread > s.unread
	s.heard = heard
	s.frames = frames
	s.unread = unread
	if lives {
		pace.recordBeat(s.beats)
		s.beats = 0
	} else {
		s.beats++
		if s.beats > l.peer.missableBeats(l.peer.roundTrip.get()) {
			pace.markTimedOut()
			l.end("silence")
		}
	}
	l.missedBeats.Store(s.beats)
}

// sendHeartbeat writes one heartbeat or, if the link has a heartbeatQueue, refills that queue.
func (l *link) sendHeartbeat(late byte) error {
	c := l.conns[forBeats]
	if l.beats == nil {
		// Set a write deadline, so that a full socket buffer cannot block the heartbeats of other
		// links.
		_ = c.SetWriteDeadline(time.Now().Add(heartbeatInterval))
		_, err := c.Write([]byte{late})
		return err
	}
	for l.beats.needsRefill() {
		if _, err := c.Write([]byte{late}); err != nil {
			return err
		}
	}
	return l.beats.err()
}
