package broker

import (
	"testing"
	"time"
)

func TestChecksOfPausesShareTimers(t *testing.T) {
	var checks pauseChecks
	for at := range int64(10 * pauseCheckMillis) {
		checks.add(new(Connection), at, 24*time.Hour)
	}
	timers, first := len(checks.byPeriod), len(checks.take(0))
	if timers != 10 || first != pauseCheckMillis || len(checks.byPeriod) != 9 {
		t.Errorf("%d timers, of which the first has %d connections and leaves %d", timers, first, len(checks.byPeriod))
	}
}
