package monitor

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
)

// That a client acknowledges nothing is an alarm at once, as it was looked at for minutes, and ends
// when nobody says so any more.
func TestAlarmOfAStuckClient(t *testing.T) {
	found := []broker.Refusal{{Client: "telegraf", What: broker.NotAcknowledged, Times: 1, First: 1000, Last: 1000}}
	for now, want := range map[int64]int{2000: 1, 1000 + oftenFor: 0} {
		var a alarms
		if a.ofClients(now, found); len(a.now) != want || want > 0 && a.now[0].Code != "stuck_client" {
			t.Errorf("at %d the alarms are %+v", now, a.now)
		}
	}
}
