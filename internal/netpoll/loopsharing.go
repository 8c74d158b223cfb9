package netpoll

import (
	"slices"
	"sync/atomic"
	"time"
)

// A node with little to do wakes up for each packet, and then a second loop costs more than it
// gives: every packet wakes another thread on another processor (measured at 5,000 messages/s over
// 50 pairs: 1.4 times the floor with two loops, 1.26 with one). So loops with little to do share
// the goroutine of the first one, their host: it drives them as well, each still with connections,
// mail, alarms and turns of its own, so that handlers see no difference. When there is more to do,
// and a processor for them, the host releases its guests: their own goroutines drive them again.
// When others take that processor they come back, see contention; unless single passes take as long
// as a time slice, as those of a fan-out do: then nobody waits less, and a second thread costs no
// more.
//
//	guest's goroutine                              host's goroutine (loop 0)
//	joinHost: hosted, guest's set into host's  ->  wakes, passes for itself and for each guest
//	                                               with something to do
//	waits for released                             releaseGuests: guest's set out of host's
//	drives itself again                        <-  released
//
// A loop is driven by one goroutine at any time; hosted and released hand it over, and with it
// everything that is the loop's own.
type loopSharing struct {
	hosted   atomic.Bool
	released chan struct{}

	// Owned by whoever drives the loop.
	ready     bool      // guest: an alarm is due
	since     time.Time // when the window began
	busy      time.Duration
	passes    int           // in the window
	pass      time.Duration // the mean one of the last window
	streak    int           // waits in a row that found something at once
	cooldown  time.Time     // guest: not before this time does it join its host again
	releasing bool          // host: guests are to be released

	use    atomic.Int32            // of the last window, in thousandths
	guests atomic.Pointer[[]*Loop] // of the host, else nil; replaced under Poller.sharing
}

const (
	// useWindow is the time over which a loop's use is measured.
	useWindow = 20 * time.Millisecond
	// hostBelow is the use of guest and host together, in thousandths, below which a guest joins.
	hostBelow = 300
	// releaseAbove is the host's use above which guests are released; a pass longer than
	// releasePass or releaseStreak waits without rest say so sooner.
	releaseAbove  = 600
	releasePass   = 2 * time.Millisecond
	releaseStreak = 64
	// slice is about how long the kernel lets a thread run while others wait. Where processors are
	// scarce, guests are released when the host's mean pass is longer, and join with passes of less
	// than a third.
	slice = 3 * time.Millisecond
	// cooldownTime is how long a guest that was released drives itself at least.
	cooldownTime = time.Second
)

// note counts a pass from begin to end, and whether the wait before it rested.
func (c *loopSharing) note(begin, end time.Time, rested bool) {
	c.busy += end.Sub(begin)
	c.passes++
	if rested {
		c.streak = 0
	} else {
		c.streak++
	}
	if end.Sub(begin) > releasePass || c.streak >= releaseStreak {
		c.releasing = true
	}
	if window := end.Sub(c.since); window >= useWindow {
		use := int32(c.busy * 1000 / window)
		c.use.Store(use)
		c.releasing = c.releasing || use > releaseAbove
		c.pass = c.busy / time.Duration(c.passes)
		c.since, c.busy, c.passes = end, 0, 0
	}
}

// wantsHost tells whether the loop, which is driven by its own goroutine, should be the first one's
// guest.
func (l *Loop) wantsHost(now time.Time) bool {
	c := &l.sharing
	host := l.poller.loops.all[0]
	if l == host || l.ended || c.since != now {
		return false // not at the end of a window
	}
	if c.use.Load() > hostBelow && c.pass < slice/3 && l.poller.contention.judge(now, false) {
		return true
	}
	if c.streak > 0 {
		return false
	}
	if c.releasing {
		c.releasing, c.cooldown = false, now.Add(cooldownTime)
	}
	return now.After(c.cooldown) && c.use.Load()+host.sharing.use.Load() < hostBelow
}

// wantsRelease tells whether the host, which has much to do, should have its guests drive
// themselves.
func (l *Loop) wantsRelease(now time.Time) bool {
	if !l.sharing.releasing {
		return false
	}
	l.sharing.releasing = false
	return !l.poller.contention.judge(now, len(l.guests()) > 0) || l.sharing.pass > slice
}

// guests are the loops that this one drives.
func (l *Loop) guests() []*Loop {
	if all := l.sharing.guests.Load(); all != nil {
		return *all
	}
	return nil
}

// joinHost hands the loop to the host and returns when it is back. By the loop's own goroutine.
func (l *Loop) joinHost() {
	p := l.poller
	host := p.loops.all[0]
	p.sharing.Lock()
	if host.sharing.guests.Load() == nil || host.poll.invite(l.poll, l.index) != nil {
		p.sharing.Unlock() // the host has ended, or the kernel has no memory
		return
	}
	l.box.sleeping.Store(true) // so that mail wakes the host, by way of the guest's set
	l.sharing.hosted.Store(true)
	more := append(slices.Clone(host.guests()), l)
	host.sharing.guests.Store(&more)
	p.sharing.Unlock()
	host.nudge() // the host must learn of the guest's mail and alarms
	<-l.sharing.released
}

// releaseGuests has the guests drive themselves. By the host.
func (l *Loop) releaseGuests() {
	if len(l.guests()) == 0 {
		return
	}
	p := l.poller
	p.sharing.Lock()
	defer p.sharing.Unlock()
	for _, g := range l.guests() {
		l.poll.dismiss(g.poll)
		g.sharing.ready, g.sharing.cooldown = false, time.Now().Add(cooldownTime)
		g.sharing.hosted.Store(false)
		g.sharing.released <- struct{}{}
	}
	l.sharing.guests.Store(new([]*Loop))
	p.contention.restart(time.Now())
}

// releaseForGood has everybody drive himself for good. By the host when it ends.
func (l *Loop) releaseForGood() {
	for l.sharing.guests.Load() != nil {
		l.releaseGuests()
		l.poller.sharing.Lock()
		if len(l.guests()) == 0 {
			l.sharing.guests.Store(nil)
		}
		l.poller.sharing.Unlock()
	}
}

// guestReady drives a guest whose set has events: at once, amid the host's own, so that packets are
// handled in the order in which they came, whichever loops their connections have. Who publishes
// right after somebody has subscribed reaches him.
func (l *Loop) guestReady(index int) {
	if g := l.poller.loops.all[index]; g.sharing.hosted.Load() {
		g.passAsGuest()
	}
}

// passGuests drives the guests that have something else to do. One that has ended meanwhile stays
// until the host ends too, as Poller.Stop ends all.
func (l *Loop) passGuests() {
	for _, g := range l.guests() {
		if !g.sharing.ready && !g.box.filled.Load() {
			continue
		}
		g.passAsGuest()
	}
}

func (l *Loop) passAsGuest() {
	l.sharing.ready = false
	l.poll.wait(time.Time{}, 0)
	l.pass(time.Now())
}
