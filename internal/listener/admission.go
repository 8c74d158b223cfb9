package listener

import (
	"sync/atomic"
	"time"
)

// connectionAdmission enforces Limits. All loops ask it, so it takes no lock.
type connectionAdmission struct {
	conns atomic.Int64

	limits atomic.Pointer[acceptRate]
	start  time.Time
	// when a bucket of AcceptBurst tokens would be full again, in nanoseconds since start
	full atomic.Int64
}

// acceptRate is Limits with the rate of accepts as an interval: each connection moves
// connectionAdmission.full by interval.
type acceptRate struct {
	Limits
	interval int64 // nanoseconds from token to token; 0: no bound
	depth    int64 // nanoseconds in which the bucket fills
}

func newConnectionAdmission(limits Limits) *connectionAdmission {
	a := &connectionAdmission{start: time.Now()}
	a.set(limits)
	return a
}

// set changes the limits.
func (a *connectionAdmission) set(limits Limits) {
	p := &acceptRate{Limits: limits}
	if limits.AcceptRate > 0 {
		p.interval = max(1, int64(float64(time.Second)/limits.AcceptRate))
		burst := int64(limits.AcceptBurst)
		if burst <= 0 {
			burst = max(1, int64(limits.AcceptRate))
		}
		p.depth = burst * p.interval
	}
	a.limits.Store(p)
}

// pace returns how long to wait until there is a token.
func (a *connectionAdmission) pace(now time.Time) time.Duration {
	p := a.limits.Load()
	if p.interval == 0 {
		return 0
	}
	return time.Duration(max(0, a.full.Load()+p.interval-p.depth-int64(now.Sub(a.start))))
}

// admit counts a connection and takes a token, or refuses. Loops that asked at the same time may
// take one token each too many; they are missing afterwards.
func (a *connectionAdmission) admit() bool {
	p := a.limits.Load()
	if n := a.conns.Add(1); p.MaxConnections > 0 && n > int64(p.MaxConnections) {
		a.conns.Add(-1)
		return false
	}
	if p.interval > 0 {
		now := int64(time.Since(a.start))
		for {
			old := a.full.Load()
			if a.full.CompareAndSwap(old, max(old, now)+p.interval) {
				break
			}
		}
	}
	return true
}

// release uncounts a connection.
func (a *connectionAdmission) release() { a.conns.Add(-1) }
