package bench

import "time"

// clock returns the system's monotonic time in nanoseconds, derived from Go's cheaper monotonic
// clock. All workers of a run use the same epoch, so a timestamp that one worker puts in a message
// is valid in the worker that receives it.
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
