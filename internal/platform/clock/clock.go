package clock

import (
	"sync"
	"sync/atomic"
	"time"
)

// Clock provides a node's two clocks, node time and awake time. Both ignore changes of the system
// date. Node time keeps running while the process is paused, and awake time does not. A Clock is
// safe for concurrent use.
type Clock struct {
	source  TimeSource
	start   time.Time // monotonic reference point for all elapsed times
	offsets atomic.Pointer[clockOffsets]
	// lastPoll is when the process was last seen running, in milliseconds since c.start. It is 0
	// while Run is not polling. An idle node polls less often, and the longer wait must not be
	// mistaken for a pause. While the node is idle, the value therefore includes an extra
	// idlePollInterval minus pollInterval.
	lastPoll   atomic.Int64
	idle       idleState
	dateOffset atomic.Int64 // system date minus node time, in milliseconds
	// floorLimit is the latest node time that NotBefore accepts. It is 0 unless the machine may
	// have rebooted since the time was saved.
	floorLimit atomic.Int64
	eras       atomic.Pointer[[]Era] // finished eras, oldest first; replaced under mu

	mu          sync.Mutex // serializes updates of offsets, and guards the fields below
	unconfirmed *SavedTime // saved time from ContinueAmongPeers; nil once SyncWithPeer has run
	overruled   int64      // milliseconds by which the local date was ahead of the peer's time
	floor       int64      // lower bound for node time; see NotBefore
	outage      *Outage    // the reboot whose downtime may still be revealed, or nil
	endsEra     bool       // the last era ends where this run resumes; see extendEra
}

// clockOffsets converts elapsed time, the milliseconds since Clock.start, to node time and awake
// time.
type clockOffsets struct {
	node  int64 // node time minus elapsed time
	awake int64 // awake time minus elapsed time
	since int64 // elapsed time of the last update; earlier instants are clamped to it
	up    int64 // machine uptime minus elapsed time
}

// TimeSource provides the system clocks that a Clock reads.
type TimeSource struct {
	// Wall returns the system date. Its monotonic reading is ignored.
	Wall func() time.Time
	// Up returns the machine's uptime, including time spent suspended, or 0 if it is unknown.
	Up func() time.Duration
	// Boot identifies the machine boot that Up counts from. It is "" if unknown.
	Boot string
}

const (
	// pollInterval is how often Run checks for pauses and date changes.
	pollInterval = 500 * time.Millisecond
	// pollsPerSave is the number of polls between periodic saves of the time.
	pollsPerSave = int(10 * time.Minute / pollInterval)
	// pauseThreshold is how long the process may go without a poll, in milliseconds, before it is
	// considered to have been paused.
	pauseThreshold = 1000
	// maxGrace limits the grace period, in milliseconds, by which timeouts are extended after a
	// pause of the process. Up to this limit, the grace period is as long as the pause. Data that
	// was sent during a pause needs about that much more time to be retransmitted.
	maxGrace = 10_000
	// dateStepThreshold is the smallest jump of the system date, in milliseconds, that is treated
	// as a clock change rather than measurement jitter.
	dateStepThreshold = 1000
)

// New returns a Clock whose node time starts at the system date.
func New(s TimeSource) *Clock {
	c := &Clock{source: s, start: time.Now()}
	c.idle.wake = make(chan struct{}, 1)
	now := s.Wall().UnixMilli()
	c.offsets.Store(&clockOffsets{node: now, awake: now, up: s.Up().Milliseconds()})
	return c
}

// Now returns the current node time, in milliseconds.
func (c *Clock) Now() int64 {
	now, _ := c.At(time.Now())
	return now
}

// At returns the node time and awake time at t, in milliseconds. t must come from time.Now.
func (c *Clock) At(t time.Time) (now, awake int64) {
	ms := t.Sub(c.start).Milliseconds()
	if seen := c.lastPoll.Load(); seen != 0 && ms-seen > pauseThreshold {
		c.recordPause(ms)
	}
	n := c.offsets.Load()
	return ms + n.node, max(ms, n.since) + n.awake
}

// Lag returns node time minus awake time, in milliseconds, for converting between the two. It
// changes with each pause.
func (c *Clock) Lag() int64 {
	n := c.offsets.Load()
	return n.node - n.awake
}

// recordPause adjusts awake time for a pause that began at the last poll. The argument is the end
// of the pause, in milliseconds since c.start.
func (c *Clock) recordPause(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if missed := ms - c.lastPoll.Load() - pollInterval.Milliseconds(); missed > 0 {
		c.updateOffsets(ms, func(n *clockOffsets) { n.awake -= missed + min(missed, maxGrace) })
		c.lastPoll.Store(ms)
	}
}

// updateOffsets calls the function change to modify a copy of the offsets, and then stores the copy
// atomically. The argument ms is the time of the update, in milliseconds since c.start. The caller
// must hold mu.
func (c *Clock) updateOffsets(ms int64, change func(*clockOffsets)) {
	n := *c.offsets.Load()
	n.since = ms
	change(&n)
	c.offsets.Store(&n)
}

// Run detects process pauses and changes of the system date until stop is closed. Pauses are
// detected only while Run is running.
//
// Run calls the save callback every ten minutes and whenever the system date changes. The callback
// receives the amount by which the date changed. It must store the result of Mark, and report
// whether it succeeded. A failed save is retried twice a second, because an outdated saved time can
// make node time go back after a power loss. The argument saved must be false if the last save
// before Run failed.
func (c *Clock) Run(stop <-chan struct{}, saved bool, save func(set time.Duration) bool) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	defer c.pace(&pacedTicker{tick, pollInterval, idlePollInterval})()
	defer c.suspendPolling()
	for savedAt := time.Now(); ; {
		if set := c.check(); set != 0 || time.Since(savedAt) >= time.Duration(pollsPerSave)*pollInterval || !saved {
			c.suspendPolling() // do not mistake a slow save for a pause
			saved, savedAt = save(set), time.Now()
			if !saved {
				c.NoteActivity()
			}
			c.poll()
		}
		select {
		case <-stop:
			return
		case <-tick.C:
		case <-c.idle.wake:
		}
	}
}

// poll records that the process is running, and accounts for any time that the machine was
// suspended. It returns the amount by which the system date was changed since the last poll, or 0.
func (c *Clock) poll() (set time.Duration) {
	moment := time.Now()
	now, _ := c.At(moment)
	ms := moment.Sub(c.start).Milliseconds()
	c.lastPoll.Store(max(1, ms))
	if up := c.source.Up().Milliseconds(); up != 0 {
		c.mu.Lock()
		if slept := up - ms - c.offsets.Load().up; slept >= pauseThreshold {
			c.updateOffsets(ms, func(n *clockOffsets) {
				n.node, n.up = n.node+slept, n.up+slept
				n.awake -= min(slept, maxGrace)
			})
			now += slept
		}
		c.mu.Unlock()
	}
	ahead := c.source.Wall().UnixMilli() - now
	by := ahead - c.dateOffset.Load()
	if -dateStepThreshold < by && by < dateStepThreshold {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dateOffset.Store(ahead)
	c.countOutage()
	return time.Duration(by) * time.Millisecond
}
