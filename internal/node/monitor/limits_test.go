package monitor

import (
	"strings"
	"testing"
	"time"
)

func TestLimitAlarmNamesTheTimeLeft(t *testing.T) {
	for name, c := range map[string]struct {
		from, to float64
		within   time.Duration
		want     string
	}{
		"far":          {0.1, 0.4, time.Minute, ""},
		"fast":         {0.4, 0.5, time.Minute, "at 50% of L, and reaches it in about 5 minutes"},
		"slow":         {0.5, 0.5001, time.Minute, ""},
		"slow, nearer": {0.75, 0.7501, time.Minute, "in about 42 hours"},
		"shrinking":    {0.9, 0.8, time.Minute, "is not growing now"},
		"reached":      {0.9, 1, time.Minute, "has reached L"},
	} {
		var a alarms
		for i, used := range []float64{c.from, c.to} {
			a.active = nil
			a.limits.begin(1 + int64(i)*c.within.Milliseconds())
			a.watchLimit(holderUse{Code: "c", Used: used, Limit: "L"})
		}
		if len(a.active) > 0 != (c.want != "") || c.want != "" && !strings.Contains(a.active[0].Text, c.want) {
			t.Errorf("%s: got %v, want %q", name, a.active, c.want)
		}
	}
}
