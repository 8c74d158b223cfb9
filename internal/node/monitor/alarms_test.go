package monitor

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/metrics"
)

// A stuck client raises an alarm on the first report, because the broker has already observed it
// for minutes. The alarm clears when the reports stop.
func TestAlarmOfAStuckClient(t *testing.T) {
	found := []broker.Refusal{{Client: "telegraf", What: broker.NotAcknowledged, Times: 1, First: 1000, Last: 1000}}
	for now, want := range map[int64]int{2000: 1, 1000 + repeatAlarmMillis: 0} {
		var a alarms
		if a.checkClients(now, found); len(a.active) != want || want > 0 && a.active[0].Code != "stuck_client" {
			t.Errorf("at %d the alarms are %+v", now, a.active)
		}
	}
}

func TestAlarmOfLoopLag(t *testing.T) {
	for microseconds, want := range map[uint64]int{249_000: 0, 250_000: 1} {
		var a alarms
		if a.checkLoopLag(&metrics.Sample{LoopWait: microseconds}); len(a.active) != want {
			t.Errorf("at %d µs the alarms are %+v", microseconds, a.active)
		}
	}
}
