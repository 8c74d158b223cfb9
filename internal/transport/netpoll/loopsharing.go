package netpoll

import (
	"slices"
	"sync/atomic"
	"time"
)

// loopSharing holds the state that lets several loops share one goroutine.
//
// A lightly loaded node wakes up for every packet. A second thread then costs more than it gains,
// because each packet wakes a thread on another CPU. At 5,000 messages/s over 50
// publisher/subscriber pairs, two loops cost 1.4 times as much as the baseline in
// tools/bench/floor, and one loop costs 1.26 times as much. The goroutine of loop 0 therefore also
// drives the other loops while they are lightly loaded. Loop 0 is called the host, and the loops
// that it drives are its guests. Each guest keeps its own connections, tasks, alarms and turns, so
// handlers see no difference.
//
// When the load rises and a CPU is available, the host releases its guests to their own goroutines.
// If other processes then take that CPU (see cpuContention), the loops become guests again. The
// exception is a load under which a single turn lasts as long as a scheduler time slice, such as a
// large fan-out. With turns that long, sharing a goroutine does not reduce latency, and a second
// thread costs nothing extra.
//
//	guest's goroutine                          host's goroutine (loop 0)
//	joinHost: set hosted, add epoll set   ->   wake, run own turns and the turns of
//	to the host's                              guests that have work
//	wait on released                           releaseGuests: remove guest's epoll set
//	drive own loop again                  <-   send on released
//
// Exactly one goroutine drives a loop at any time. The hosted flag and the released channel
// transfer ownership of the loop and all of its loop-owned state.
type loopSharing struct {
	hosted   atomic.Bool
	released chan struct{}

	// Owned by the goroutine that currently drives the loop.
	ready     bool      // true if this guest loop has an alarm that is due
	since     time.Time // start of the current measurement window
	busy      time.Duration
	turns     int           // number of turns in the current window
	meanTurn  time.Duration // mean turn duration in the last window
	streak    int           // consecutive waits that returned without sleeping
	cooldown  time.Time     // earliest time at which this loop may rejoin the host
	releasing bool          // true if the loop has become too busy to share a goroutine

	utilization atomic.Int32 // utilization in the last window, in thousandths
	// guests lists the other loops that this loop's goroutine drives. It is nil except on loop 0.
	// Poller.sharing must be held to replace it.
	guests atomic.Pointer[[]*Loop]
}

const (
	// utilizationWindow is the interval over which a loop's utilization is measured.
	utilizationWindow = 20 * time.Millisecond
	// A loop joins the goroutine of loop 0 (the host) if its own utilization plus the host's is
	// below hostBelow, in thousandths.
	hostBelow = 300
	// The host (loop 0) returns its guests to their own goroutines if its utilization exceeds
	// releaseAbove, in thousandths. It also does so after one turn longer than releaseTurn, or
	// after releaseStreak consecutive waits without sleeping.
	releaseAbove  = 600
	releaseTurn   = 2 * time.Millisecond
	releaseStreak = 64
	// timeSlice approximates the kernel scheduler's time slice. It matters only under CPU
	// contention. In that case, the host releases its guests if the host's mean turn duration
	// exceeds timeSlice, and a loop joins the host if its own mean turn duration is less than a
	// third of timeSlice.
	timeSlice = 3 * time.Millisecond
	// cooldownTime is the minimum time that a loop runs on its own goroutine after the host has
	// released it.
	cooldownTime = time.Second
)

// recordTurn updates the utilization statistics with a turn that ran from begin to end. The rested
// argument is true if the loop slept before that turn.
func (s *loopSharing) recordTurn(begin, end time.Time, rested bool) {
	s.busy += end.Sub(begin)
	s.turns++
	if rested {
		s.streak = 0
	} else {
		s.streak++
	}
	if end.Sub(begin) > releaseTurn || s.streak >= releaseStreak {
		s.releasing = true
	}
	if window := end.Sub(s.since); window >= utilizationWindow {
		use := int32(s.busy * 1000 / window)
		s.utilization.Store(use)
		s.releasing = s.releasing || use > releaseAbove
		s.meanTurn = s.busy / time.Duration(s.turns)
		s.since = end
		s.busy = 0
		s.turns = 0
	}
}

// shouldJoinHost reports whether this loop, which runs on its own goroutine, should become a guest
// of loop 0.
func (l *Loop) shouldJoinHost(now time.Time) bool {
	c := &l.sharing
	host := l.poller.loops.all[0]
	if l == host || l.ended || c.since != now {
		return false // decide only at the end of a measurement window
	}
	if c.utilization.Load() > hostBelow && c.meanTurn < timeSlice/3 && l.poller.contention.isContended(now, false) {
		return true
	}
	if c.streak > 0 {
		return false
	}
	if c.releasing {
		c.releasing, c.cooldown = false, now.Add(cooldownTime)
	}
	return now.After(c.cooldown) && c.utilization.Load()+host.sharing.utilization.Load() < hostBelow
}

// shouldReleaseGuests reports whether this loop is so busy that the other loops it drives (its
// guests) should return to their own goroutines.
func (l *Loop) shouldReleaseGuests(now time.Time) bool {
	if !l.sharing.releasing {
		return false
	}
	l.sharing.releasing = false
	return !l.poller.contention.isContended(now, len(l.guests()) > 0) || l.sharing.meanTurn > timeSlice
}

// guests returns the other loops that this loop's goroutine drives.
func (l *Loop) guests() []*Loop {
	if all := l.sharing.guests.Load(); all != nil {
		return *all
	}
	return nil
}

// joinHost hands the loop over to the goroutine of loop 0 (the host), and blocks until the host
// releases it. It must be called by the loop's own goroutine.
func (l *Loop) joinHost() {
	p := l.poller
	host := p.loops.all[0]
	p.sharing.Lock()
	if host.sharing.guests.Load() == nil || host.poll.addGuest(l.poll, l.index) != nil {
		p.sharing.Unlock() // the host has stopped, or the kernel is out of memory
		return
	}
	l.poll.pause(0) // only the host needs to wake up for this loop's events
	// Mark the loop as sleeping. Posting a task to it then raises an event in its epoll set, and
	// that event wakes the host.
	l.queue.sleeping.Store(true)
	l.sharing.hosted.Store(true)
	more := append(slices.Clone(host.guests()), l)
	host.sharing.guests.Store(&more)
	p.sharing.Unlock()
	host.wake() // the host must check the guest's tasks and alarms
	<-l.sharing.released
}

// releaseGuests returns the other loops that this loop drives (its guests) to their own goroutines.
// It must be called on loop 0.
func (l *Loop) releaseGuests() {
	if len(l.guests()) == 0 {
		return
	}
	p := l.poller
	p.sharing.Lock()
	defer p.sharing.Unlock()
	for _, g := range l.guests() {
		l.poll.removeGuest(g.poll)
		g.sharing.ready, g.sharing.cooldown = false, time.Now().Add(cooldownTime)
		g.sharing.hosted.Store(false)
		g.sharing.released <- struct{}{}
	}
	l.sharing.guests.Store(new([]*Loop))
	p.contention.restart(time.Now())
}

// stopHosting releases all guests and prevents new ones from joining. The host calls it when it
// stops.
func (l *Loop) stopHosting() {
	for l.sharing.guests.Load() != nil {
		l.releaseGuests()
		l.poller.sharing.Lock()
		if len(l.guests()) == 0 {
			l.sharing.guests.Store(nil)
		}
		l.poller.sharing.Unlock()
	}
}

// guestReady is called when the epoll set of a guest has events, and runs one turn of that guest. A
// guest is another loop that this loop's goroutine drives. The turn runs immediately, among this
// loop's own events, so that packets are handled in arrival order across loops. A PUBLISH that
// arrives just after another client's SUBSCRIBE therefore reaches that client.
func (l *Loop) guestReady(index int) {
	if g := l.poller.loops.all[index]; g.sharing.hosted.Load() {
		g.runTurnAsGuest()
	}
}

// runGuestTurns runs a turn of each guest that has queued tasks or a due alarm. A guest that has
// stopped stays in the list until the host stops too, since Poller.Stop stops all loops.
func (l *Loop) runGuestTurns() {
	for _, g := range l.guests() {
		if !g.sharing.ready && !g.queue.filled.Load() {
			continue
		}
		g.runTurnAsGuest()
	}
}

func (l *Loop) runTurnAsGuest() {
	l.sharing.ready = false
	l.poll.wait(time.Time{}, 0)
	l.runTurn(time.Now())
}
