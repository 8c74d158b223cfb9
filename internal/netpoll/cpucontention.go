package netpoll

import (
	"sync"
	"sync/atomic"
	"time"
)

// cpuContention judges whether a second processor is really available to the loops. Where others
// take it (a co-located service, a load generator on the same machine), two loops that are driven
// by two threads only wait for each other's time slices: at 50 saturated pairs on two cores the
// slowest hundredth of messages took 8 ms instead of 2. One goroutine drives all loops then, see
// loopSharing.
//
// What this process used and what was left idle is what it can have. Both come from the kernel,
// five times a second and only while a loop is busy. While one goroutine drives all loops the
// process uses no more than one processor, whatever it could have; so there is one to be had until
// two threads have found that there is none, and they try again each minute.
type cpuContention struct {
	crowded atomic.Bool // a second processor is not to be had

	mu    sync.Mutex
	at    time.Time     // of the last sample
	have  time.Duration // processor time used by this process or by nobody until then
	found time.Time     // when it became crowded
}

const (
	// sampleWindow is how long a judgement looks back; a sample older than staleAfter is of other
	// times.
	sampleWindow = 200 * time.Millisecond
	staleAfter   = 2 * sampleWindow
	// crowdedBelow and roomyFrom are numbers of processors that the process can have, in
	// thousandths.
	crowdedBelow = 1400
	roomyFrom    = 1550
	// tryAfter is how long one goroutine drives busy loops before two threads try again.
	tryAfter = time.Minute
)

// judge tells whether it is crowded at now. A loop that is busy calls it at the end of a window.
// alone: its goroutine drives others as well.
func (c *cpuContention) judge(now time.Time, alone bool) bool {
	if !c.mu.TryLock() {
		return c.crowded.Load()
	}
	defer c.mu.Unlock()
	gap := now.Sub(c.at)
	if gap < sampleWindow {
		return c.crowded.Load()
	}
	have, ok := sysProcessors()
	share := (have - c.have) * 1000 / gap
	switch {
	case !ok, alone && now.Sub(c.found) >= tryAfter, gap <= staleAfter && share >= roomyFrom:
		c.crowded.Store(false)
	case !alone && gap <= staleAfter && share < crowdedBelow && !c.crowded.Swap(true):
		c.found = now
	}
	c.at, c.have = now, have
	return c.crowded.Load()
}

// restart begins a sample: from now on other threads drive the loops.
func (c *cpuContention) restart(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if have, ok := sysProcessors(); ok && now.After(c.at) {
		c.at, c.have = now, have
	}
}
