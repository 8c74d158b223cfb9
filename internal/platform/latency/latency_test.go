package latency

import (
	"testing"
	"time"
)

func TestQuantilesOfAnInterval(t *testing.T) {
	var h Histogram
	var before, after Distribution
	h.Record(time.Hour, 5)
	h.AddTo(&before)
	h.Record(-time.Second, 10)
	h.Record(10*time.Millisecond, 80) // a bound is inclusive
	h.Record(2*time.Second, 10)
	h.AddTo(&after)
	s := after.Since(before)
	for q, want := range map[float64]time.Duration{0.5: 7500 * time.Microsecond, 0.9: 10 * time.Millisecond, 1: 2500 * time.Millisecond} {
		if got := s.Quantile(q); got != want {
			t.Errorf("quantile %v is %v, want %v", q, got, want)
		}
	}
	if s.Total() != 100 || s.Microseconds != 20_800_000 || before.Quantile(0.5) != time.Minute || (Distribution{}).Quantile(0.5) != 0 {
		t.Errorf("wrong total, sum, or quantile of the last or of no bucket: %+v", s)
	}
}
