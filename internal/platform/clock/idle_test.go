package clock

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// An idle node ticks a tenth as often, without mistaking that for a pause. Activity restores the
// ordinary periods, and Refresh notices a change of the date between two polls.
func TestIdleNodeTicksRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var polls, ticks, step, saved atomic.Int64
		c := New(TimeSource{
			Wall: func() time.Time { polls.Add(1); return time.Now().Add(time.Duration(step.Load())) },
			Up:   func() time.Duration { return 0 },
		})
		stop, tick := make(chan struct{}), time.NewTicker(time.Second)
		defer close(stop)
		defer c.SlowWhenIdle(tick, time.Second)()
		c.AllowIdle()
		go c.Run(stop, true, func(set time.Duration) bool { saved.Add(int64(set)); return true })
		go func() {
			for {
				select {
				case <-tick.C:
					ticks.Add(1)
				case <-stop:
					return
				}
			}
		}()
		expect := func(what string, d time.Duration, wantPolls, wantTicks int64) {
			t.Helper()
			synctest.Wait()
			polls.Store(0)
			ticks.Store(0)
			time.Sleep(d)
			if synctest.Wait(); polls.Load() != wantPolls || ticks.Load() != wantTicks || c.Lag() != 0 {
				t.Errorf("%s: %d polls, %d ticks and a lag of %d ms; want %d, %d and 0", what, polls.Load(), ticks.Load(), c.Lag(), wantPolls, wantTicks)
			}
		}
		time.Sleep(3 * time.Second)
		expect("idle", time.Minute, 12, 6)
		c.NoteActivity()
		expect("active", 10*time.Second, 20, 10)
		time.Sleep(time.Second)
		expect("idle again", time.Minute, 12, 6)

		step.Store(int64(time.Hour))
		if c.Refresh(); !c.Date(c.Now()).Equal(time.Now().Add(time.Hour)) {
			t.Errorf("the date is %v after Refresh", c.Date(c.Now()))
		}
		if synctest.Wait(); saved.Load() != int64(time.Hour) {
			t.Errorf("a change of %v was saved, want 1h", time.Duration(saved.Load()))
		}
	})
}
