package netpoll

import (
	"sync"
	"sync/atomic"
	"time"
)

// cpuContention detects whether a second CPU is actually available to the loops. Another process,
// such as a load generator on the same machine, may be using that CPU. Two loops on two threads
// then only wait for each other's time slices. With 50 saturated publisher/subscriber pairs on two
// cores, that raised p99 latency from 2 ms to 8 ms. Under contention, one goroutine therefore
// drives all loops; see loopSharing.
//
// Available CPU time is the time used by this process plus the system's idle time. Both are read
// from the kernel five times per second, and only while a loop is busy.
//
// While one goroutine drives all loops, the process uses at most one CPU, even if more are
// available. Contention can therefore be detected only while the loops run on separate threads. To
// measure it again, the loops return to separate threads every minute.
type cpuContention struct {
	contended atomic.Bool // true if no second CPU is available

	mu         sync.Mutex
	at         time.Time     // time of the last sample
	available  time.Duration // CPU time of this process plus idle time, as of the last sample
	detectedAt time.Time     // when contention was detected
}

const (
	// sampleWindow is the minimum interval between samples. A sample older than staleAfter is too
	// old to compare against.
	sampleWindow = 200 * time.Millisecond
	staleAfter   = 2 * sampleWindow
	// Contention starts when the available CPU capacity falls below contendedBelow, and ends when
	// it reaches uncontendedFrom. Both are in thousandths of a CPU.
	contendedBelow  = 1400
	uncontendedFrom = 1550
	// retryThreadsAfter is how long one goroutine drives all busy loops before separate threads are
	// tried again.
	retryThreadsAfter = time.Minute
)

// isContended takes a new sample if one is due and reports whether the CPUs are contended. A busy
// loop calls it each time that the loop has measured its utilization; see utilizationWindow. The
// parameter alone is true if the caller's goroutine also drives other loops, so that the loops are
// not on separate threads.
func (c *cpuContention) isContended(now time.Time, alone bool) bool {
	if !c.mu.TryLock() {
		return c.contended.Load()
	}
	defer c.mu.Unlock()
	gap := now.Sub(c.at)
	if gap < sampleWindow {
		return c.contended.Load()
	}
	have, ok := sysProcessors()
	share := (have - c.available) * 1000 / gap
	switch {
	case !ok, alone && now.Sub(c.detectedAt) >= retryThreadsAfter, gap <= staleAfter && share >= uncontendedFrom:
		c.contended.Store(false)
	case !alone && gap <= staleAfter && share < contendedBelow && !c.contended.Swap(true):
		c.detectedAt = now
	}
	c.at, c.available = now, have
	return c.contended.Load()
}

// restart starts a new sampling interval. It is called when the loops move back to separate
// threads.
func (c *cpuContention) restart(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if have, ok := sysProcessors(); ok && now.After(c.at) {
		c.at, c.available = now, have
	}
}
