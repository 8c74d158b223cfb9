package admin

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func TestQuorumAlarmOfAMinorityIsDropped(t *testing.T) {
	for _, c := range []struct{ responding, reporting, want int }{{3, 1, 0}, {3, 2, 2}, {2, 1, 1}, {1, 1, 1}} {
		o := adminapi.Overview{Nodes: make([]adminapi.NodeSummary, c.responding)}
		for i := range c.reporting {
			name := string(rune('a' + i))
			addAlarm(&o, name, adminapi.Alarm{Code: "no_quorum", Text: name})
		}
		if dropMinorityQuorumAlarms(&o); len(o.Alarms) != c.want {
			t.Errorf("%+v: got the alarms %v", c, o.Alarms)
		}
	}
}
