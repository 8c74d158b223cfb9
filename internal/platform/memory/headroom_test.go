package memory

import "testing"

func TestOnlyLongLivedMemoryGetsLessHeadroom(t *testing.T) {
	for _, c := range []struct {
		name          string
		live, lasting int64 // in MiB
		want          int
	}{
		{"empty heap", 0, 0, 100},
		{"no long-lived memory", 1000, 0, 100},
		{"a few connections", 1000, 1, 100},
		{"fleet and queues", 1000, 600, 50},
		{"fleet", 5000, 5000, 15},
		{"estimate is too high", 1000, 2000, 15},
		{"small fleet", 16, 16, 50},
	} {
		if got := chooseGCPercent(c.live<<20, c.lasting<<20); got != c.want {
			t.Errorf("%s: GOGC is %d, want %d", c.name, got, c.want)
		}
	}
}
