package clock

import (
	"sync"
	"sync/atomic"
	"time"
)

// Clock is the time of one node. Its methods may be called by any goroutine.
type Clock struct {
	source TimeSource
	start  time.Time // with the monotonic reading that everything is counted from
	counts atomic.Pointer[clockOffsets]
	// running is when the process was last seen to run, in milliseconds since start; 0 while nobody
	// watches (Run).
	running atomic.Int64
	ahead   atomic.Int64 // of the date before node time, in milliseconds

	mu        sync.Mutex // held to replace counts, and guards the others
	doubted   *SavedTime // the mark of ContinueAmongPeers, until another node is heard
	overruled int64      // see Settle; in milliseconds
}

// clockOffsets converts the milliseconds since the start into node time and time awake.
type clockOffsets struct {
	node  int64 // added to it
	awake int64 // added to it
	since int64 // when awake was set: a moment before that counts as this one
	up    int64 // what the time since the machine started was ahead of it, in milliseconds
}

// TimeSource is where a Clock reads the system's time.
type TimeSource struct {
	// Wall is the date. What it carries of a monotonic reading is not used.
	Wall func() time.Time
	// Up is for how long the machine has been up, its sleep included; 0 if that is not known.
	Up func() time.Duration
	// Boot names the start of the machine that Up counts from; "" if that is not known.
	Boot string
}

const (
	// watching is how often Run looks whether the process runs.
	watching = 500 * time.Millisecond
	// noting is the number of looks between two marks.
	noting = int(10 * time.Minute / watching)
	// pause is the time in milliseconds without a look that is taken for a pause.
	pause = 1000
	// grace is the most that others are given after a pause, in milliseconds, beyond what they had
	// left: as long as the pause was, since what they sent meanwhile comes again at intervals that
	// grow like that.
	grace = 10_000
	// step is the change of the date, in milliseconds, from which on it was set, rather than read a
	// moment late.
	step = 1000
)

// New returns a clock that begins at the date.
func New(s TimeSource) *Clock {
	c := &Clock{source: s, start: time.Now()}
	now := s.Wall().UnixMilli()
	c.counts.Store(&clockOffsets{node: now, awake: now, up: s.Up().Milliseconds()})
	return c
}

// Now is the node time, in milliseconds.
func (c *Clock) Now() int64 {
	now, _ := c.At(time.Now())
	return now
}

// At gives node time and time awake, in milliseconds, at a moment that time.Now gave.
func (c *Clock) At(t time.Time) (now, awake int64) {
	ms := t.Sub(c.start).Milliseconds()
	if seen := c.running.Load(); seen != 0 && ms-seen > pause {
		c.resumed(ms)
	}
	n := c.counts.Load()
	return ms + n.node, max(ms, n.since) + n.awake
}

// Lag is what node time is ahead of time awake, in milliseconds: a time of one count in the other.
// It changes with each pause.
func (c *Clock) Lag() int64 {
	n := c.counts.Load()
	return n.node - n.awake
}

// resumed notes that the process was not seen to run until now.
func (c *Clock) resumed(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if missed := ms - c.running.Load() - watching.Milliseconds(); missed > 0 {
		c.replace(ms, func(n *clockOffsets) { n.awake -= missed + min(missed, grace) })
		c.running.Store(ms)
	}
}

// replace changes the counts at a moment. The caller holds mu.
func (c *Clock) replace(ms int64, change func(*clockOffsets)) {
	n := *c.counts.Load()
	n.since = ms
	change(&n)
	c.counts.Store(&n)
}

// Run watches over the process and the date until stop is closed. It calls note when a Mark is
// worth keeping: when the date was set, with by how much, and every ten minutes. Without Run no
// pause is noticed.
func (c *Clock) Run(stop <-chan struct{}, note func(set time.Duration)) {
	tick := time.NewTicker(watching)
	defer tick.Stop()
	for n := 1; ; n++ {
		if set := c.look(); set != 0 || n%noting == 0 {
			c.running.Store(0) // a slow disk is no pause
			note(set)
			c.look()
		}
		select {
		case <-stop:
			c.running.Store(0)
			return
		case <-tick.C:
		}
	}
}

// look notes that the process runs, for how long the machine has slept, and by how much the date
// was set.
func (c *Clock) look() (set time.Duration) {
	moment := time.Now()
	now, _ := c.At(moment)
	ms := moment.Sub(c.start).Milliseconds()
	c.running.Store(max(1, ms))
	if up := c.source.Up().Milliseconds(); up != 0 {
		c.mu.Lock()
		if slept := up - ms - c.counts.Load().up; slept >= pause {
			c.replace(ms, func(n *clockOffsets) {
				n.node, n.up = n.node+slept, n.up+slept
				n.awake -= min(slept, grace)
			})
			now += slept
		}
		c.mu.Unlock()
	}
	ahead := c.source.Wall().UnixMilli() - now
	by := ahead - c.ahead.Load()
	if -step < by && by < step {
		return 0
	}
	c.ahead.Store(ahead)
	return time.Duration(by) * time.Millisecond
}
