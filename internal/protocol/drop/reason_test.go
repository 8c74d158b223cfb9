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
