package drop

import (
	"strings"
	"testing"
)

func TestReasonsAreDescribed(t *testing.T) {
	labels := map[string]bool{"": true}
	for r := range Reasons {
		if parsed, _ := ParseReason(r.String()); parsed != r || labels[r.Label()] || !strings.HasSuffix(r.Description(), ".") {
			t.Errorf("reason %d needs its own label, its own phrase and a description", r)
		}
		labels[r.Label()] = true
	}
}

// A purge ends a full disk. The timeline must not count it as the effect of that outage.
func TestPurgesAreIntended(t *testing.T) {
	r := NewReporter(nil)
	for _, reason := range []Reason{QueuePurged, SessionPurged, SessionQueueFull} {
		r.Report(Event{Reason: reason, Count: 2})
	}
	if r.Total() != 6 || r.Unintended() != 2 {
		t.Errorf("%d of %d drops are unintended, want 2 of 6", r.Unintended(), r.Total())
	}
}
