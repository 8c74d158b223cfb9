package cluster

import (
	"sync/atomic"
	"time"
)

// stopTime is how long a node may stand still before others take it for dead, at the earliest.
const stopTime = (leastSilence - 1) * beatTime

// pauseDetector notices that this process has stood still. Each heartbeat tells it.
type pauseDetector struct {
	began time.Time
	last  atomic.Int64 // beat, in nanoseconds since it began; 0: there was none
	stops atomic.Uint64
}

func (p *pauseDetector) beat(now time.Time) {
	if p.stopped(now) {
		p.stops.Add(1)
	}
	p.last.Store(int64(now.Sub(p.began)))
}

func (p *pauseDetector) stopped(now time.Time) bool {
	last := p.last.Load()
	return last > 0 && now.Sub(p.began)-time.Duration(last) > stopTime
}

// count gives how often this node stood still, with the stop that it has just come out of.
func (p *pauseDetector) count(now time.Time) uint64 {
	if p.stopped(now) {
		return p.stops.Load() + 1
	}
	return p.stops.Load()
}

// Stops gives how often this node stood still for so long that others may have taken it for dead.
func (m *Mesh) Stops() uint64 { return m.pauses.count(time.Now()) }
