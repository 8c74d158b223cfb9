package mesh

import (
	"sync/atomic"
	"time"
)

// pauseThreshold is the shortest process pause after which peers might consider this node dead.
const pauseThreshold = (minMissedBeats - 1) * heartbeatInterval

// pauseDetector detects pauses of this process from gaps between iterations of the heartbeat loop.
type pauseDetector struct {
	began time.Time
	// Time of the last heartbeat, in nanoseconds since began; 0 before the first.
	last    atomic.Int64
	pauses  atomic.Uint64
	resumed atomic.Int64 // the value of last after the latest pause
}

func (p *pauseDetector) beat(now time.Time) {
	if p.wasPaused(now) {
		p.pauses.Add(1)
		p.resumed.Store(int64(now.Sub(p.began)))
	}
	p.last.Store(int64(now.Sub(p.began)))
}

func (p *pauseDetector) wasPaused(now time.Time) bool {
	last := p.last.Load()
	return last > 0 && now.Sub(p.began)-time.Duration(last) > pauseThreshold
}

// count returns the number of pauses, including one that has just ended and that the heartbeat loop
// has not recorded yet.
func (p *pauseDetector) count(now time.Time) uint64 {
	if p.wasPaused(now) {
		return p.pauses.Load() + 1
	}
	return p.pauses.Load()
}

// PauseCount returns how many times this process was paused long enough that its peers may have
// considered it dead.
func (m *Mesh) PauseCount() uint64 { return m.pauses.count(time.Now()) }

// HasJustResumed reports whether this process was paused a moment ago. A link that ends now was
// probably closed because of that, and its peer is alive.
func (m *Mesh) HasJustResumed() bool {
	const moment = 200 * time.Millisecond
	p, now := &m.pauses, time.Now()
	return p.wasPaused(now) || p.pauses.Load() > 0 && now.Sub(p.began)-time.Duration(p.resumed.Load()) < moment
}
