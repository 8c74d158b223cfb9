package session

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// queueExpiring queues a message that expires after the given milliseconds, or never for 0.
func (r *rig) queueExpiring(after int64) (expires int64) {
	m := r.message("m", 1)
	if after != 0 {
		m.Expires = r.now + after
	}
	r.Deliver(r.now, m, &SubOptions{QoS: 1}, true)
	return m.Expires
}

func newOfflineRig(t *testing.T) *rig {
	r := newRig(t)
	r.limits.MaxQueued = 1 << 20
	r.connect(connect5(false, sessionExpiry(Never)))
	r.Close(r.now, Lost)
	return r
}

// With only the timers that the session asks for, each message leaves soon after its expiry, and
// none before.
func TestTimersDropExpiredMessages(t *testing.T) {
	for name, intervals := range map[string][]int64{"equal": {5000}, "similar": {5000, 5900}, "mixed": {0, 1000, 20_000, 2 * maxExpiryTimer}} {
		t.Run(name, func(t *testing.T) {
			r, rng := newOfflineRig(t), tier.NewRand(t)
			var times []int64
			countAlive := func(now int64) int {
				return len(slices.DeleteFunc(slices.Clone(times), func(at int64) bool { return at != 0 && at <= now }))
			}
			var timer int64
			for step := range 1000 {
				if r.now += 100; step == 900 {
					r.now += 2 * maxExpiryTimer
				}
				if step < 600 && rng.IntN(2) == 0 {
					times = append(times, r.queueExpiring(intervals[rng.IntN(len(intervals))]))
				}
				if timer != 0 && timer <= r.now {
					want(t, "fired timer", r.TakeMessageExpiryTimer(), timer)
					r.DropExpired(r.now)
					timer = 0
				}
				if at, replaced := r.ScheduleMessageExpiry(r.now); at != 0 {
					want(t, "replaced timer", replaced, timer)
					timer = at
				}
				if n := r.Load(); n < countAlive(r.now) || n > countAlive(r.now-maxScanPause-1000) {
					t.Fatalf("step %d: %d messages are queued, and %d have not expired", step, n, countAlive(r.now))
				}
			}
			want(t, "last timer", timer, 0)
			want(t, "scanned", r.out != nil && r.out.queue.expiry.scannedAt != 0, name == "mixed")
		})
	}
}

func TestLongQueueExpiresInStepsAndShrinks(t *testing.T) {
	for _, isOrdered := range []bool{true, false} {
		r := newOfflineRig(t)
		if !isOrdered {
			r.queueExpiring(0)
		}
		for range 2*minExpiryStep + 1 {
			r.queueExpiring(1000)
		}
		r.queueExpiring(0)
		steps := 1
		for r.DropExpired(r.now + 1000) {
			steps++
		}
		want(t, "steps", steps, 3)
		if n := len(r.out.queue.ring); r.Load() > 2 || n > maxIdleQueueSlots {
			t.Errorf("%d messages are left in %d slots", r.Load(), n)
		}
	}
}
