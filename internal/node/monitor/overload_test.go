package monitor

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/metrics"
)

func TestAlarmsOfOverload(t *testing.T) {
	for name, c := range map[string]struct {
		after       metrics.Sample // ten seconds
		codes, text string
	}{
		"short waits of one fast publisher": {metrics.Sample{PublisherWaits: 10_000, PublisherWaitTime: 9e6}, "", ""},
		"one long wait":                     {metrics.Sample{PublisherWaits: 1, PublisherWaitTime: 1e6}, "", ""},
		"a fleet waits":                     {metrics.Sample{PublisherWaits: 40_000, PublisherWaitTime: 20_000e6}, "overloaded ", "2000 publishers wait for 500ms on average; add CPU cores"},
		"a CPU limit":                       {metrics.Sample{ThrottledPeriods: 90}, "cpu_throttled ", "90%"},
		"both":                              {metrics.Sample{PublisherWaits: 100, PublisherWaitTime: 100e6, ThrottledPeriods: 90}, "cpu_throttled overloaded ", "average; raise the CPU limit"},
	} {
		var a alarms
		a.checkOverload(new(metrics.Sample), 100_000)
		a.checkOverload(&c.after, 110_000)
		var codes, text string
		for _, alarm := range a.active {
			codes, text = codes+alarm.Code+" ", text+alarm.Text
		}
		if codes != c.codes || !strings.Contains(text, c.text) {
			t.Errorf("%s: the alarms are %+v", name, a.active)
		}
	}
}
