package listener

import (
	"sync/atomic"
	"time"
)

// connectionAdmission enforces Limits. It is lock-free because all event loops call it.
type connectionAdmission struct {
	conns atomic.Int64

	limits atomic.Pointer[acceptRate]
	start  time.Time
	// full is the state of the token bucket that limits the accept rate. Instead of a token count,
	// it stores the time at which the bucket will again hold AcceptBurst tokens. That time is in
	// nanoseconds since the time in the start field.
	full atomic.Int64
}

// acceptRate is Limits with the accept rate converted to a time per token. Each accepted connection
// advances connectionAdmission.full by interval.
type acceptRate struct {
	Limits
	interval int64 // nanoseconds per token; 0 means no limit
	depth    int64 // nanoseconds needed to fill an empty bucket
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

// pace returns how long to wait until a token is available.
func (a *connectionAdmission) pace(now time.Time) time.Duration {
	p := a.limits.Load()
	if p.interval == 0 {
		return 0
	}
	return time.Duration(max(0, a.full.Load()+p.interval-p.depth-int64(now.Sub(a.start))))
}

// admit counts a new connection and consumes a token, or returns false if MaxConnections is
// reached.
//
// admit does not check that a token is available; callers do that first with pace. Several loops
// may call pace at the same time and all see the same last token. Each of them still consumes a
// token here, and later accepts are delayed to make up for the excess.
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

// release removes a closed connection from the count.
func (a *connectionAdmission) release() { a.conns.Add(-1) }
