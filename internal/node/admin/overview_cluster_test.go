package admin

import "testing"

func TestQuorumAlarmOfAMinorityIsDropped(t *testing.T) {
	for _, c := range []struct{ responding, reporting, want int }{{3, 1, 0}, {3, 2, 2}, {2, 1, 1}, {1, 1, 1}} {
		o := Overview{Nodes: make([]NodeSummary, c.responding)}
		for i := range c.reporting {
			name := string(rune('a' + i))
			o.addAlarm(name, Alarm{Code: "no_quorum", Text: name})
		}
		if o.dropMinorityQuorumAlarms(); len(o.Alarms) != c.want {
			t.Errorf("%+v: got the alarms %v", c, o.Alarms)
		}
	}
}
