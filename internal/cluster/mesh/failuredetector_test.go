package mesh

import (
	"testing"
	"time"
)

// The timeout grows for a node whose heartbeats are late, but not for a node that was really down.
func TestTimeoutAdaptsToLateHeartbeats(t *testing.T) {
	for name, c := range map[string]struct {
		live func(p *failureDetector)
		want int32
	}{
		"regular":   {func(p *failureDetector) { p.recordBeat(1) }, minMissedBeats},
		"late":      {func(p *failureDetector) { p.recordBeat(6) }, 9},
		"very late": {func(p *failureDetector) { p.recordBeat(maxMissedBeats) }, maxMissedBeats},
		"false alarm": {func(p *failureDetector) {
			p.recordBeat(0)
			p.lastBeat = time.Now().Add(-8 * heartbeatInterval)
			p.markTimedOut()
			p.recordReconnect()
		}, 12},
		"was dead": {func(p *failureDetector) {
			p.recordBeat(0)
			p.lastBeat = time.Now().Add(-time.Second)
			p.markTimedOut()
			p.recordReconnect()
		}, minMissedBeats},
		"was restarted": {func(p *failureDetector) {
			p.recordBeat(0)
			p.lastBeat = time.Now().Add(-8 * heartbeatInterval)
			p.recordReconnect()
		}, minMissedBeats},
		"says it is late": {func(p *failureDetector) {
			var own failureDetector
			now := time.Now()
			own.recordSent(now, 1)
			own.recordSent(now.Add(4*heartbeatInterval), 1)
			own.recordSent(now.Add(8*heartbeatInterval), 2)
			p.setReportedGap(own.recordSent(now.Add(9*heartbeatInterval), 3))
		}, 12},
		"was asked late": {func(p *failureDetector) {
			var own failureDetector
			now := time.Now()
			own.recordSent(now, 1)
			p.setReportedGap(own.recordSent(now.Add(9*heartbeatInterval), 10))
		}, minMissedBeats},
		"late long ago": {func(p *failureDetector) {
			p.recordBeat(6)
			p.maxGapTime = time.Now().Add(-2 * gapRetention)
			p.recordBeat(0)
		}, minMissedBeats},
	} {
		p := new(failureDetector)
		if c.live(p); p.threshold() != c.want {
			t.Errorf("%s: %d beats, not %d", name, p.threshold(), c.want)
		}
	}
}
