package metrics

import (
	"math"
	"sync"
)

// TimeSeries stores a fixed set of series for one week in constant memory. The resolution is 10
// seconds for the last hour, one minute for the last day, and ten minutes for the last week. Each
// step holds the mean of its measurements. All methods are safe for concurrent use.
type TimeSeries struct {
	mu    sync.Mutex
	rings []timeSeriesRing // guarded by mu
}

// timeSeriesRing is the ring buffer for one resolution. The values for time t, in seconds, are
// stored at index (t/step)%steps.
type timeSeriesRing struct {
	step   int64 // length of a step, in seconds
	steps  int64
	values [][]float32 // one ring per series; NaN means not measured
	last   int64       // number of the step being accumulated
	first  int64       // number of the first step ever recorded
	sums   []float64
	n      int
}

// NewTimeSeries returns a TimeSeries for the given number of series. Each series uses 11 KiB.
func NewTimeSeries(values int) *TimeSeries {
	h := &TimeSeries{rings: []timeSeriesRing{{step: 10, steps: 360}, {step: 60, steps: 1440}, {step: 600, steps: 1008}}}
	for i := range h.rings {
		r := &h.rings[i]
		r.values, r.sums = make([][]float32, values), make([]float64, values)
		for k := range r.values {
			r.values[k] = make([]float32, r.steps)
		}
	}
	return h
}

// Add records one measurement for each series at the given time. The time is in seconds and must
// not decrease between calls. If values is nil, only the time advances.
func (s *TimeSeries) Add(now int64, values []float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.rings {
		s.rings[i].add(now, values)
	}
}

func (r *timeSeriesRing) add(now int64, values []float64) {
	step := now / r.step
	if r.first == 0 {
		r.first, r.last = step, step
	}
	if step != r.last {
		r.finish(step)
	}
	for k, v := range values {
		r.sums[k] += v
	}
	if values != nil {
		r.n++
	}
}

// finish stores the means of the current step and advances to the given step. Skipped steps are set
// to NaN.
func (r *timeSeriesRing) finish(next int64) {
	for k := range r.values {
		r.values[k][r.last%r.steps] = float32(r.sums[k] / float64(r.n))
		for gap := max(r.last+1, next-r.steps); gap < next; gap++ {
			r.values[k][gap%r.steps] = float32(math.NaN())
		}
		r.sums[k] = 0
	}
	r.last, r.n = next, 0
}

// Last returns the values of each series for the most recent period, oldest first. The argument
// seconds is the length of that period, and points is the maximum number of values per series.
// Steps are merged to stay within that maximum. Values that were not measured are NaN.
//
// The result start is the time of the first value, and step is the interval between values. Both
// are in seconds.
func (s *TimeSeries) Last(seconds int64, points int) (start, step int64, values [][]float32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := &s.rings[len(s.rings)-1]
	for i := range s.rings {
		if fine := &s.rings[i]; fine.step*fine.steps >= seconds {
			r = fine
			break
		}
	}
	count := min(seconds/r.step, r.steps-1, r.last-r.first)
	merged := max(1, (count+int64(points)-1)/int64(points))
	from := r.last - count
	from += (merged - from%merged) % merged // align, so that repeated calls merge the same steps
	values = make([][]float32, len(r.values))
	for k := range values {
		values[k] = []float32{}
		for at := from; at+merged <= r.last; at += merged {
			values[k] = append(values[k], r.mean(k, at, merged))
		}
	}
	return from * r.step, merged * r.step, values
}

// mean returns the mean of one series over a range of steps, ignoring steps that were not measured.
func (r *timeSeriesRing) mean(value int, from, steps int64) float32 {
	sum, n := float32(0), float32(0)
	for at := from; at < from+steps; at++ {
		if v := r.values[value][at%r.steps]; v == v {
			sum, n = sum+v, n+1
		}
	}
	return sum / n // NaN if no step was measured
}
