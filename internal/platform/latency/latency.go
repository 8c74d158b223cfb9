// Package latency counts durations in fixed buckets, cheaply enough to count every message.
package latency

import (
	"sync/atomic"
	"time"
)

const millisecond = time.Millisecond

// Bounds holds the inclusive upper limit of each bucket. A further bucket has no limit. It must not
// be modified.
var Bounds = [...]time.Duration{
	millisecond / 10, millisecond / 4, millisecond / 2, millisecond, 5 * millisecond / 2, 5 * millisecond,
	10 * millisecond, 25 * millisecond, 50 * millisecond, 100 * millisecond, 250 * millisecond, 500 * millisecond,
	time.Second, 5 * time.Second / 2, 5 * time.Second, 10 * time.Second, 30 * time.Second, time.Minute,
}

// Histogram counts durations. The zero value is empty. It is safe for concurrent use.
type Histogram struct {
	counts [len(Bounds) + 1]atomic.Uint64
	sum    atomic.Uint64 // in microseconds
}

// Record counts n events that each took d. A negative duration counts as 0.
func (h *Histogram) Record(d time.Duration, n int) {
	i := 0
	for i < len(Bounds) && d > Bounds[i] {
		i++
	}
	h.counts[i].Add(uint64(n))
	h.sum.Add(uint64(n) * uint64(max(d, 0).Microseconds()))
}

// AddTo adds the histogram's current counts to s.
func (h *Histogram) AddTo(s *Distribution) {
	for i := range h.counts {
		s.Counts[i] += h.counts[i].Load()
	}
	s.Microseconds += h.sum.Load()
}

// Distribution holds the counts of one or more histograms.
type Distribution struct {
	Counts       [len(Bounds) + 1]uint64 // by bucket; not cumulative
	Microseconds uint64                  // sum of all durations
}

// Since returns the events that s has in addition to an earlier state.
func (s Distribution) Since(earlier Distribution) Distribution {
	for i := range s.Counts {
		s.Counts[i] -= earlier.Counts[i]
	}
	s.Microseconds -= earlier.Microseconds
	return s
}

// Total returns the number of events.
func (s Distribution) Total() (n uint64) {
	for _, count := range s.Counts {
		n += count
	}
	return n
}

// Quantile estimates the duration that the fraction q of the events do not exceed, or returns 0 if
// there are none. Like histogram_quantile in Prometheus, it interpolates linearly within a bucket,
// and never exceeds the last bound.
func (s Distribution) Quantile(q float64) time.Duration {
	if s.Total() == 0 {
		return 0
	}
	rank, lower := q*float64(s.Total()), time.Duration(0)
	for i, upper := range Bounds {
		count := float64(s.Counts[i])
		if count > 0 && rank <= count {
			return lower + time.Duration(float64(upper-lower)*rank/count)
		}
		rank, lower = rank-count, upper
	}
	return lower
}
