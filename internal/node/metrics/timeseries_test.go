package metrics

import (
	"math"
	"testing"
)

// The test records a week of values with a pause. Each time range must return the right values at a
// suitable resolution.
func TestTimeSeriesOverOneWeek(t *testing.T) {
	h := NewTimeSeries(2)
	if _, _, values := h.Last(3600, 100); len(values) != 2 || len(values[0]) != 0 {
		t.Errorf("before the first measurement: %v", values)
	}
	const begin, end, pause = 1_000_000_000, 1_000_000_000 + 8*86400, 1_000_000_000 + 8*86400 - 1800
	for now := int64(begin); now <= end; now += 10 {
		if now < pause || now >= pause+600 {
			h.Add(now, []float64{float64(now - begin), 1})
		}
	}
	for _, c := range []struct {
		seconds int64
		points  int
		step    int64
		count   int
	}{{600, 100, 10, 60}, {3600, 1000, 10, 359}, {3600, 100, 40, 89}, {86400, 2000, 60, 1439}, {7 * 86400, 2000, 600, 1007}, {7 * 86400, 336, 1800, 335}} {
		start, step, values := h.Last(c.seconds, c.points)
		if step != c.step || len(values[0]) != c.count || len(values[0]) > c.points {
			t.Errorf("%d s in %d points: %d steps of %d s, want %d of %d", c.seconds, c.points, len(values[0]), step, c.count, c.step)
		}
		gaps := 0
		for i, v := range values[0] {
			at := start + int64(i)*step
			middle := float64(at-begin) + float64(step-10)/2
			if v != v {
				if gaps++; at+step <= pause || at >= pause+600 {
					t.Errorf("nothing at %d", at)
				}
			} else if math.Abs(float64(v)-middle) > float64(step)/2+1 {
				t.Errorf("%d s: %v at %d, want %v", c.seconds, v, at, middle)
			}
		}
		if c.seconds == 3600 && gaps == 0 {
			t.Error("the pause is not seen")
		}
		if last := start + int64(len(values[0]))*step; last > end || last < end-2*step {
			t.Errorf("%d s end at %d, it is %d", c.seconds, last, end)
		}
	}
}
