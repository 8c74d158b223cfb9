package fairshare

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// serveWaiters queues one waiter for each letter, which is also its address, and returns the order
// in which they get the only slot. Capitals are Continuing and hold the slot for the given time.
// The others hold it for 10 ms, except for x, which gives up.
func serveWaiters(t *testing.T, letters string, continuing time.Duration) (order string) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSemaphore(1)
		first, _ := s.Acquire(t.Context(), netip.Addr{}, Starting)
		gone, leave := context.WithCancel(t.Context())
		for _, letter := range letters {
			ctx, phase, hold := t.Context(), Starting, 10*time.Millisecond
			if letter == 'x' {
				ctx = gone
			} else if letter < 'a' {
				phase, hold = Continuing, continuing
			}
			go func() { // exits once it has been served or ctx is done
				if slot, err := s.Acquire(ctx, netip.AddrFrom4([4]byte{byte(letter)}), phase); err == nil {
					order += string(letter)
					time.Sleep(hold)
					slot.Release()
				}
			}()
			synctest.Wait()
		}
		leave()
		synctest.Wait()
		first.Release()
		time.Sleep(time.Minute)
		if s.Waiting() != 0 || s.free != 1 || len(s.queues[Starting].byAddress)+s.queues[Starting].order.Len() != 0 {
			t.Errorf("left over: %+v", s)
		}
	})
	return order
}

func TestSemaphoreOrder(t *testing.T) {
	for _, c := range []struct {
		name, queued, want string
		continuing         time.Duration
	}{
		{"addresses take turns", "xaaaxab", "abaaa", 0},
		{"short later steps go first", "aaaBBBB", "BaBBBaa", time.Millisecond},
		{"long later steps get half of the time", "aaaaaaBBB", "BaaaBaaaB", 30 * time.Millisecond},
	} {
		if got := serveWaiters(t, c.queued, c.continuing); got != c.want {
			t.Errorf("%s: served %s, want %s", c.name, got, c.want)
		}
	}
}

func TestOverloadedQueueServesNewestFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, order := NewSemaphore(1), ""
		held, _ := s.Acquire(t.Context(), netip.Addr{}, Starting)
		for _, name := range []string{"a1", "b1", "c1", "c2", "c3"} {
			s.Enqueue(netip.AddrFrom4([4]byte{name[0]}), Starting, 0, func(slot Slot, _ error) {
				order += name + " "
				time.AfterFunc(time.Millisecond, slot.Release)
			})
		}
		if time.Sleep(OverloadDelay + 1); !s.Overloaded() {
			t.Error("the queue is not overloaded")
		}
		held.Release()
		time.Sleep(time.Second)
		synctest.Wait() // orders the read below after the callbacks
		if want := "c3 b1 a1 c2 c1 "; order != want {
			t.Errorf("served %s, want %s", order, want)
		}
	})
}

func TestStartingYieldsToOverloadedLaterStage(t *testing.T) {
	for _, c := range []struct {
		overloaded bool
		want       int64
	}{{false, 100}, {true, 10}} {
		synctest.Test(t, func(t *testing.T) {
			s := NewSemaphore(1)
			s.YieldTo(func() bool { return c.overloaded })
			var served atomic.Int64
			for range 200 {
				s.Enqueue(netip.Addr{}, Starting, 0, func(slot Slot, _ error) {
					served.Add(1)
					time.AfterFunc(10*time.Millisecond, slot.Release)
				})
			}
			if time.Sleep(995 * time.Millisecond); served.Load() != c.want {
				t.Errorf("later stage overloaded: %t; served %d in a second, want %d", c.overloaded, served.Load(), c.want)
			}
			time.Sleep(time.Minute)
		})
	}
}
