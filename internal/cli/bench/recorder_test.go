package bench

import (
	"testing"
	"time"
)

// An hour-long stage produces one point per second but does not keep a histogram for every second,
// regardless of which worker lags.
func TestLongStageHoldsFewIntervals(t *testing.T) {
	const seconds, workers, behind = 3600, 3, 5
	c := &coordinator{result: &Result{Errors: map[string]uint64{}}, plans: make([]Plan, workers)}
	c.plans[0].Stages = []Stage{{Name: "hold", Op: opHold, Unit: "pings", Measured: true}}
	r := newStageRecorder(c, 0, 0)
	s := intervalSample{Latencies: newLatencies(), Counters: counters{Pings: 1}}
	s.Latencies.Ping.record(int64(time.Millisecond))
	for second := range int64(seconds + behind) {
		for w := range workers {
			at := second - int64(w)*behind/(workers-1)
			if at < 0 || at >= seconds {
				continue
			}
			s.From, s.To, s.Connected = at*int64(time.Second), (at+1)*int64(time.Second), w+1
			r.sample(w, s)
		}
		if len(r.points) > behind+1 {
			t.Fatalf("%d intervals are held after %d seconds", len(r.points), second)
		}
	}
	r.finish()
	stage := c.result.Stages[0]
	if len(stage.Series) != seconds || len(r.points) != 0 {
		t.Fatalf("%d points of %d seconds, %d intervals left", len(stage.Series), seconds, len(r.points))
	}
	for i, p := range stage.Series {
		if p.Connected != 1+2+3 || p.P50 < int64(900*time.Microsecond) {
			t.Fatalf("point %d: %+v", i, p)
		}
	}
	if stage.Units != seconds*workers {
		t.Errorf("%d pings", stage.Units)
	}
}
