package memory

import (
	"testing"
	"time"
)

func TestMemoryReleaseRequiresIdleAndIsRateLimited(t *testing.T) {
	var r releaser
	now := usage{inUse: 80 << 20}
	// releases returns how often memory is released in the given number of checks. Before each
	// check, the process uses the given CPU time and allocates the given bytes.
	releases := func(looks int, cpu time.Duration, allocated int64) (n int) {
		for range looks {
			now.cpu += cpu
			now.allocated += allocated
			if r.shouldRelease(now) {
				n++
			}
		}
		return n
	}
	for _, c := range []struct {
		when      string
		got, want int
	}{
		{"at work", releases(100, idleInterval/10, 1<<20), 0},
		{"at the first rest", releases(1, 0, 0), 1},
		{"while nothing happens", releases(1000, 0, 0), 0},
		{"with little garbage beside what is in use", releases(9, 0, 1<<20), 0},
		{"with more", releases(1, 0, 1<<20), 1},
		{"in ten minutes of much garbage", releases(600, idleInterval/100, 20<<20), 10},
	} {
		if c.got != c.want {
			t.Errorf("%s: %d releases, want %d", c.when, c.got, c.want)
		}
	}
}
