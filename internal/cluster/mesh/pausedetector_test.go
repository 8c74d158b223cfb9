package mesh

import (
	"testing"
	"time"
)

// A process pause is counted even before the next heartbeat records it.
func TestPauseIsDetectedBeforeNextHeartbeat(t *testing.T) {
	p := pauseDetector{began: time.Now()}
	now := p.began
	expect := func(after time.Duration, want uint64) {
		t.Helper()
		if now = now.Add(after); p.count(now) != want {
			t.Errorf("%d stops, not %d", p.count(now), want)
		}
	}
	expect(time.Minute, 0) // no pause is counted before the first heartbeat
	p.beat(now)
	expect(pauseThreshold, 0)
	expect(1, 1)
	p.beat(now)
	expect(heartbeatInterval, 1)
	p.beat(now)
	expect(time.Second, 2)
}
