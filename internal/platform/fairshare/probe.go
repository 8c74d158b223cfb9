package fairshare

import (
	"sync"
	"time"
)

// probeResultTime is how long the result of a Probe stays valid.
const probeResultTime = 200 * time.Millisecond

// Probe measures the delay of a queue by sending one marker through it at a time. The zero value is
// ready, and safe for concurrent use.
type Probe struct {
	mu       sync.Mutex
	sent     time.Time // zero unless a marker is in flight
	finished time.Time
	last     time.Duration
}

// Lag returns the delay of the last recent marker, or the age of the one in flight if that is
// higher. If none is in flight, it calls send, which must lead to a call of Finish.
func (p *Probe) Lag(send func()) (lag time.Duration) {
	now := time.Now()
	p.mu.Lock()
	isIdle := p.sent.IsZero()
	if isIdle {
		p.sent = now
	}
	lag = now.Sub(p.sent)
	if now.Sub(p.finished) < probeResultTime {
		lag = max(lag, p.last)
	}
	p.mu.Unlock()
	if isIdle {
		send()
	}
	return lag
}

// Finish records the arrival of the marker, and returns its delay.
func (p *Probe) Finish() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.sent.IsZero() {
		p.finished = time.Now()
		p.last = p.finished.Sub(p.sent)
		p.sent = time.Time{}
	}
	return p.last
}
