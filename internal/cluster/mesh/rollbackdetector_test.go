package mesh

import "testing"

func TestRolledBackFrom(t *testing.T) {
	known := LogEnd{Run: 1, Log: 7, Segment: 5, Offset: 1000}
	for name, c := range map[string]struct {
		start LogEnd
		want  bool
	}{
		"the same run, which says where it began": {LogEnd{Run: 1, Log: 7, Segment: 1, Offset: 10}, false},
		"as far as it was":                        {LogEnd{Run: 2, Log: 7, Segment: 5, Offset: 1000}, false},
		"further than others had heard":           {LogEnd{Run: 2, Log: 7, Segment: 6, Offset: 10}, false},
		"less of the same segment":                {LogEnd{Run: 2, Log: 7, Segment: 5, Offset: 999}, true},
		"fewer segments":                          {LogEnd{Run: 2, Log: 7, Segment: 4, Offset: 5000}, true},
		"another log":                             {LogEnd{Run: 2, Log: 8, Segment: 9, Offset: 5000}, true},
		"an older program, which does not say it": {LogEnd{}, false},
	} {
		if got := c.start.rolledBackFrom(&known); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if (&LogEnd{Run: 2, Log: 8}).rolledBackFrom(&LogEnd{}) {
		t.Error("a node that nobody knows")
	}
}
