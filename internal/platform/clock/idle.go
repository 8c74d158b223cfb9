package clock

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// Each timer that fires in a sleeping process wakes several threads. To reduce these wakeups, a
// node that receives no input enters an idle state. In that state, its periodic checks run less
// often, and all run at the same instant.
const (
	// idleAfter is the time without activity after which the node is idle. An idle node cannot
	// detect process pauses of up to idlePollInterval. That is harmless for keep alive timeouts. A
	// client with a keep alive interval shorter than idleAfter sends packets so often that the node
	// never becomes idle. A client with a longer interval tolerates such a pause.
	idleAfter = 10 * time.Second
	// idlePollInterval replaces pollInterval while the node is idle.
	idlePollInterval = 5 * time.Second
	// idleTickInterval is the period of the tickers passed to SlowWhenIdle while the node is idle.
	idleTickInterval = 2 * idlePollInterval
)

// idleState tracks whether a node is idle.
type idleState struct {
	on     atomic.Bool   // the node is idle; written with mu held
	active atomic.Bool   // NoteActivity was called since the last check
	wake   chan struct{} // makes Run check at once

	mu        sync.Mutex // guards the fields below, and serializes polls; acquired before Clock.mu
	allowed   bool
	busyUntil time.Time
	step      time.Duration // change of the system date that Run has not reported yet
	tickers   []*pacedTicker
}

// pacedTicker is a ticker with its periods for a busy and for an idle node.
type pacedTicker struct {
	*time.Ticker
	busy, idle time.Duration
}

// AllowIdle lets the node become idle while Run is running.
func (c *Clock) AllowIdle() {
	c.idle.mu.Lock()
	defer c.idle.mu.Unlock()
	c.idle.allowed, c.idle.busyUntil = true, time.Now().Add(2*pollInterval)
}

// NoteActivity keeps the node from being idle for a while. It is cheap enough to call in each turn
// of an event loop, and does nothing on a nil receiver.
func (c *Clock) NoteActivity() {
	if c == nil {
		return
	}
	if !c.idle.active.Load() {
		c.idle.active.Store(true)
	}
	if c.idle.on.Load() {
		c.wakeRun()
	}
}

func (c *Clock) wakeRun() {
	wake.Signal(c.idle.wake)
}

// Refresh brings the clock up to date after a change of the system date or a suspension of the
// machine. An idle node polls rarely, and may not have noticed either yet. Call Refresh before
// using the time for a request that may be the first in a while. It does nothing on a nil receiver.
func (c *Clock) Refresh() {
	if c == nil || !c.idle.on.Load() {
		return
	}
	c.idle.mu.Lock()
	defer c.idle.mu.Unlock()
	if c.idle.on.Load() && c.pollLocked() {
		c.wakeRun()
	}
}

// SlowWhenIdle lengthens the period of t to 10 seconds whenever the node is idle, and restores the
// given period afterwards. It does so until the returned function is called. A nil Clock is never
// idle.
func (c *Clock) SlowWhenIdle(t *time.Ticker, period time.Duration) (release func()) {
	if c == nil {
		return func() {}
	}
	return c.pace(&pacedTicker{t, period, idleTickInterval})
}

// pace switches t between its busy and idle periods as the node's state changes, until the returned
// function is called.
func (c *Clock) pace(t *pacedTicker) (release func()) {
	s := &c.idle
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tickers = append(s.tickers, t)
	if s.on.Load() {
		t.Reset(t.idle)
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.tickers = slices.DeleteFunc(s.tickers, func(other *pacedTicker) bool { return other == t })
	}
}

// check decides whether the node is idle, and polls. It returns the amount by which the system date
// was changed since the last call.
func (c *Clock) check() (set time.Duration) {
	s, now := &c.idle, time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active.Swap(false) {
		s.busyUntil = now.Add(idleAfter)
	}
	s.setIdle(s.allowed && now.After(s.busyUntil))
	c.pollLocked()
	set, s.step = s.step, 0
	return set
}

// pollLocked polls, and reports whether the system date has changed. The caller must hold idle.mu.
func (c *Clock) pollLocked() bool {
	set := c.poll()
	c.idle.step += set
	if c.idle.on.Load() {
		c.lastPoll.Add((idlePollInterval - pollInterval).Milliseconds()) // the next poll is later
	}
	return set != 0
}

// suspendPolling turns off the detection of pauses until the next poll.
func (c *Clock) suspendPolling() {
	c.idle.mu.Lock()
	defer c.idle.mu.Unlock()
	c.idle.setIdle(false)
	c.lastPoll.Store(0)
}

// setIdle changes the node's state and the periods of the tickers. The caller must hold mu.
func (s *idleState) setIdle(idle bool) {
	if s.on.Swap(idle) == idle {
		return
	}
	for _, t := range s.tickers {
		if idle {
			t.Reset(t.idle)
		} else {
			t.Reset(t.busy)
		}
	}
}
