package cluster

import (
	"sync"
	"time"
)

// Silence is counted in beats that did not come while this node itself had its own.
const (
	beatTime = 25 * time.Millisecond
	// leastSilence and mostSilence bound how many beats may be missing before a node counts as
	// dead.
	leastSilence = 6
	mostSilence  = 20
	// forgetTime is how long a late beat is remembered.
	forgetTime = time.Minute
)

// failureDetector adapts the timeout for a node to how regularly its heartbeats come. Where
// machines are overloaded its beats come late, and it lives all the same: then more patience is
// needed, since each false alarm is an election. A node that was silent for longer than mostSilence
// was rightly taken for dead, whether it comes back or not.
type failureDetector struct {
	mu   sync.Mutex
	late int32 // the longest gap lately, in beats
	// the same, as the node itself says: it knows that before anybody has to wait for it
	own   int32
	when  time.Time // that was
	heard time.Time // when a beat came last
	beats uint32    // of this node itself, by then
	given bool      // up, for its silence
}

// patience is how many beats may be missing: half as many again as there were.
func (p *failureDetector) patience() int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	late := max(p.late, p.own)
	return max(leastSilence, min(late+late/2, mostSilence))
}

// says notes what the node says of its own beats.
func (p *failureDetector) says(late byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.own = int32(late)
}

// beat notes how many beats were missing before one came.
func (p *failureDetector) beat(missing int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heard = time.Now()
	p.note(missing)
}

// giveUp notes that the node counts as dead, as it is silent.
func (p *failureDetector) giveUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.given = true
}

// back notes that there is a link again. Soon after the last beat the silence was a false alarm.
func (p *failureDetector) back() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.given {
		p.given = false
		p.note(int32(min(time.Since(p.heard)/beatTime, mostSilence+1)))
	}
}

// sent notes how many of this node's own beats have left by now, and gives how late they were
// lately, for the others.
func (p *failureDetector) sent(now time.Time, beats uint32) (late byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.heard.IsZero() {
		others := max(beats-p.beats, 1) - 1 // that have left since
		p.note(int32(now.Sub(p.heard)/beatTime) - int32(others))
	}
	if beats != p.beats {
		p.heard, p.beats = now, beats
	}
	return byte(p.late)
}

// note is called with mu held.
func (p *failureDetector) note(gap int32) {
	now := time.Now()
	if now.Sub(p.when) > forgetTime {
		p.late = 0
	}
	if gap >= p.late && gap <= mostSilence {
		p.late, p.when = gap, now
	}
}
