package fairshare

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestPacerRatesFollowLag(t *testing.T) {
	const many = 30_000
	type span struct{ min, max int64 }
	for lag, want := range map[time.Duration]struct{ connects, tasks span }{
		0:                     {span{many, many}, span{10_000, many}},
		15 * time.Millisecond: {span{many, many}, span{950, 1100}},
		time.Second:           {span{1000, 1500}, span{950, 1100}},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := NewPacer(1, many, func() time.Duration { return lag })
			var connects, tasks atomic.Int64
			for range many {
				_, _ = p.EnqueueConnect(netip.Addr{}, 1, func() { connects.Add(1) })
				p.Submit(Announcing, 100*time.Microsecond, func() { tasks.Add(1) })
			}
			if _, err := p.EnqueueConnect(netip.Addr{}, 1, nil); err != ErrShed {
				t.Errorf("above the memory limit: got %v", err)
			}
			time.Sleep(2 * time.Second)
			if c, k := connects.Load(), tasks.Load(); c < want.connects.min || c > want.connects.max || k < want.tasks.min || k > want.tasks.max {
				t.Errorf("lag %v: %d connects and %d tasks, want %v", lag, c, k, want)
			}
			p.Stop()
			time.Sleep(3 * paceInterval)
			if done := connects.Load() + tasks.Load(); done != 2*many {
				t.Errorf("lag %v: %d ran by the stop", lag, done)
			}
		})
	}
}

// The test fails if the Pacer's goroutine outlives its work.
func TestPacerRunsByPriorityAndRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPacer(1, 0, func() time.Duration { return 0 })
		p.Wait(Loading, paceInterval)
		var order []Priority
		for _, priority := range []Priority{Reattaching, Loading, Announcing, Cleanup} {
			p.Submit(priority, time.Millisecond, func() { order = append(order, priority) })
		}
		p.Wait(Reattaching, 0)
		if len(order) != 4 || !slices.IsSorted(order) {
			t.Errorf("got the order %v", order)
		}
		time.Sleep(time.Second)
	})
}

func TestProbeShowsAStallBeforeItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Probe
		p.Lag(func() {})
		time.Sleep(time.Second)
		if lag := p.Lag(nil); lag != time.Second {
			t.Errorf("during the stall: got %v", lag)
		}
		p.Finish()
		time.Sleep(probeResultTime)
		if lag := p.Lag(func() {}); lag != 0 {
			t.Errorf("long after the stall: got %v", lag)
		}
	})
}
