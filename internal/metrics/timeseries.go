package metrics

import (
	"math"
	"sync"
)

// TimeSeries keeps some values over the last week, in memory that does not grow: in steps of 10
// seconds for an hour, of a minute for a day, and of ten minutes for the week. A step has the mean
// of what was measured in it. All methods may be called by any goroutine.
type TimeSeries struct {
	mu    sync.Mutex
	rings []timeSeriesRing // guarded by mu
}

// timeSeriesRing has the steps of one length. That of a time is at its number modulo their number.
type timeSeriesRing struct {
	step   int64 // seconds
	steps  int64
	values [][]float32 // of each value; NaN: nothing was measured
	last   int64       // number of the step that is being measured
	first  int64       // the oldest that there can be
	sums   []float64
	n      int
}

// NewTimeSeries makes the history of a number of values, 11 KiB for each.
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

// Add takes what was measured at a time, in seconds, which only goes forward.
func (h *TimeSeries) Add(now int64, values []float64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.rings {
		h.rings[i].add(now, values)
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
	r.n++
}

// finish writes down the step that was measured, and goes on to another one. Nothing was measured
// in between.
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

// Last gives what there is of the last so many seconds, oldest first: the time at which it begins,
// the length of a step, both in seconds, and the steps of each value, points at most. What was not
// measured is NaN.
func (h *TimeSeries) Last(seconds int64, points int) (start, step int64, values [][]float32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := &h.rings[len(h.rings)-1]
	for i := range h.rings {
		if fine := &h.rings[i]; fine.step*fine.steps >= seconds {
			r = fine
			break
		}
	}
	count := min(seconds/r.step, r.steps-1, r.last-r.first)
	merged := max(1, (count+int64(points)-1)/int64(points))
	from := r.last - count
	from += (merged - from%merged) % merged // so that the same steps go together next time
	values = make([][]float32, len(r.values))
	for k := range values {
		values[k] = []float32{}
		for at := from; at+merged <= r.last; at += merged {
			values[k] = append(values[k], r.mean(k, at, merged))
		}
	}
	return from * r.step, merged * r.step, values
}

// mean is that of a value over some steps, as far as it was measured.
func (r *timeSeriesRing) mean(value int, from, steps int64) float32 {
	sum, n := float32(0), float32(0)
	for at := from; at < from+steps; at++ {
		if v := r.values[value][at%r.steps]; v == v {
			sum, n = sum+v, n+1
		}
	}
	return sum / n // NaN without any
}
