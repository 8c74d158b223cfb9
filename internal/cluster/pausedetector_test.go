package cluster

import (
	"testing"
	"time"
)

// A node that stood still knows it before its next heartbeat.
func TestPulse(t *testing.T) {
	p := pauseDetector{began: time.Now()}
	now := p.began
	expect := func(after time.Duration, want uint64) {
		t.Helper()
		if now = now.Add(after); p.count(now) != want {
			t.Errorf("%d stops, not %d", p.count(now), want)
		}
	}
	expect(time.Minute, 0) // it has not begun
	p.beat(now)
	expect(stopTime, 0)
	expect(1, 1)
	p.beat(now)
	expect(beatTime, 1)
	p.beat(now)
	expect(time.Second, 2)
}
