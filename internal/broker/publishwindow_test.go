package broker

import "testing"

// runWindow keeps a window full for some round trips, and returns the time afterwards.
func runWindow(c *windowControl, now int64, trips int, delayOf func(size int) int64, isBehind bool) int64 {
	for range trips {
		size := c.size
		delay := delayOf(size)
		c.take(size)
		now += max(minWindowPeriod, delay)
		c.release(size, delay, isBehind, now)
	}
	return now
}

func TestWindowFollowsTheBottleneck(t *testing.T) {
	fixed := func(delay int64) func(int) int64 { return func(int) int64 { return delay } }
	t.Run("a long path gets a large window", func(t *testing.T) {
		c := newWindowControl()
		if runWindow(&c, 1, 8, fixed(300), false); c.size < 16<<20 {
			t.Errorf("the window is %d bytes", c.size)
		}
	})
	t.Run("a standing queue stays short", func(t *testing.T) {
		const bytesPerMilli = 30 << 10
		c, delayOf := newWindowControl(), func(size int) int64 { return int64(size / bytesPerMilli) }
		if runWindow(&c, 1, 100, delayOf, false); delayOf(c.size) > 3*toleratedDelay {
			t.Errorf("messages wait for %d ms", delayOf(c.size))
		}
	})
	t.Run("a disk that becomes slow is not taken for a queue", func(t *testing.T) {
		c := newWindowControl()
		now := runWindow(&c, 1, 3, fixed(1), false)
		if runWindow(&c, now, 30, fixed(200), false); c.size < 4*restingWindow {
			t.Errorf("the window is %d bytes", c.size)
		}
	})
	t.Run("deliveries that are behind slow publishers for only that long", func(t *testing.T) {
		c := newWindowControl()
		now := runWindow(&c, 1, 10, fixed(1), true)
		if c.size != minWindow {
			t.Errorf("the window is %d bytes", c.size)
		}
		if runWindow(&c, now, 20, fixed(1), false); c.size < restingWindow {
			t.Errorf("afterwards, the window is %d bytes", c.size)
		}
	})
}
