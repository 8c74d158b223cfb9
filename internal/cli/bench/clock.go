package bench

import "time"

// clock measures the time since the run's epoch, in nanoseconds. It reads the system's monotonic
// clock only once, and then advances with Go's monotonic clock, which is cheaper to read. All
// workers of a run use the same epoch, so a timestamp that one worker puts in a message is valid in
// the worker that receives it.
type clock struct {
	base   time.Time
	offset int64
}

// newClock returns a clock that counts from epoch, which must be a value returned by monotonic.
func newClock(epoch int64) clock {
	base := time.Now()
	return clock{base, monotonic() - epoch}
}

func (c clock) now() int64 { return c.offset + int64(time.Since(c.base)) }
