package monitor

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/metrics"
)

// A stuck client raises an alarm on the first report, because the broker has already observed it
// for minutes. The alarm clears when the reports stop.
func TestAlarmOfAStuckClient(t *testing.T) {
	found := []insight.Refusal{{Client: "telegraf", What: insight.NotAcknowledged, Times: 1, First: 1000, Last: 1000}}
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

func TestAlarmOfASlowClient(t *testing.T) {
	for name, c := range map[string]struct {
		backlogs []int
		settled  uint32 // in each interval
		want     int
	}{
		"growing":           {[]int{100, 300, 500}, 50, 1},
		"not acknowledging": {[]int{300, 300, 300}, 0, 1},
		"brief":             {[]int{100, 300}, 0, 0},
		"catching up":       {[]int{900, 800, 700}, 100, 0},
		"fast":              {[]int{200, 300, 400}, 50_000, 0},
	} {
		var a alarms
		for i, messages := range c.backlogs {
			a.trackBacklogs(map[string]broker.Backlog{"c": {Messages: messages, Settled: uint32(i) * c.settled}})
		}
		if a.checkSlowClients(); len(a.active) != c.want {
			t.Errorf("%s: the alarms are %+v", name, a.active)
		}
	}
}

func TestAlarmOfAGroupWithoutConsumers(t *testing.T) {
	for backlog, want := range map[uint64]string{1: "1 message", 2: "2 messages"} {
		if got := describeNoMembers("g", backlog); got != "consumer group g has no consumers and a backlog of "+want {
			t.Errorf("with a backlog of %d: %s", backlog, got)
		}
	}
}
