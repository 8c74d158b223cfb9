package netpoll

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/fairshare"
)

// Anybody can open connections and say nothing, and take with them all places that there are. So
// where there is none, a silent connection of the loop makes room: the oldest of the address that
// has most of them. Whoever comes from elsewhere, and is just slow, is left alone by a flood.

// silentTime is how long a connection is left alone.
const silentTime = time.Second

var errSilent = errors.New("netpoll: silent, while others want in")

// silentConn is a connection that has said nothing yet.
type silentConn struct {
	c     *Conn
	since uint32 // tick of the wheel
}

// greet notes a connection that was accepted just now.
func (l *Loop) greet(c *Conn) {
	c.flags.Or(flagSilent)
	l.silent = append(l.silent, silentConn{c, l.wheel.tick})
}

// Heard says that the peer has said what it wants, so that the connection is not closed for the
// sake of others any more. Only for the connection's loop.
func (c *Conn) Heard() {
	c.flags.And(^flagSilent)
	c.loop.forgetHeard()
}

// forgetHeard drops those at the beginning of the list that are not silent, when they are half of
// it. The others move up, so that who connects leaves no garbage.
func (l *Loop) forgetHeard() {
	for l.heard < len(l.silent) && l.silent[l.heard].c.flags.Load()&(flagSilent|flagClosed) != flagSilent {
		l.heard++
	}
	if 2*l.heard >= len(l.silent) {
		l.silent, l.heard = slices.Delete(l.silent, 0, l.heard), 0
	}
	if len(l.silent) == 0 && cap(l.silent) > silentKept {
		l.silent = nil
	}
}

// silentKept is for how many connections an empty list keeps its memory.
const silentKept = 1024

// evictionCandidate is the silent connection that is closed next when room is needed, and the
// address that it counts for.
type evictionCandidate struct {
	silentConn
	from netip.Addr
}

// makeRoom closes a silent connection for somebody who comes from an address, if there is one that
// has had its time, or is from an address that has far more of them.
func (l *Loop) makeRoom(from net.Addr) bool {
	for comes := fairshare.Origin(from); len(l.yield) > 0 || l.chooseYielding(); {
		y := l.yield[0]
		if y.c.flags.Load()&(flagSilent|flagClosed) == flagSilent {
			if !l.hadItsTime(y.silentConn) && l.silentFrom[y.from] < 2*l.silentFrom[comes]+2 {
				return false
			}
			l.silentFrom[y.from]--
			l.silentFrom[comes]++
			l.poller.listener(y.c).refuse(TooLate, y.c.RemoteAddr(), errSilent)
			l.abort(y.c, errSilent)
			l.yield = l.yield[1:]
			return true
		}
		l.yield = l.yield[1:]
	}
	return false
}

// awaitRoom is makeRoom for another goroutine than the loop's.
func (l *Loop) awaitRoom(from net.Addr) bool {
	made := make(chan bool, 1)
	return l.Do(func(*Turn) { made <- l.makeRoom(from) }) && <-made
}

func (l *Loop) hadItsTime(s silentConn) bool {
	return l.wheel.tick-s.since > uint32(silentTime.Milliseconds()/tickMillis)
}

// chooseYielding finds those that make room next, a part of all: to look at all of them for each
// who comes would be what a flood wants. It tells whether there are any.
func (l *Loop) chooseYielding() bool {
	l.silent = slices.DeleteFunc(l.silent, func(s silentConn) bool { return s.c.flags.Load()&(flagSilent|flagClosed) != flagSilent })
	l.heard = 0
	all := make([]evictionCandidate, len(l.silent))
	l.silentFrom = make(map[netip.Addr]int)
	for i, s := range l.silent {
		all[i] = evictionCandidate{s, fairshare.Origin(s.c.RemoteAddr())}
		l.silentFrom[all[i].from]++
	}
	l.yield = nil
	for _, i := range fairshare.MakeWay(all, func(y evictionCandidate) netip.Addr { return y.from })[:(len(all)+yieldPart-1)/yieldPart] {
		l.yield = append(l.yield, all[i])
	}
	return len(l.yield) > 0
}

// yieldPart says which part of the silent connections is chosen at once: one in so many.
const yieldPart = 16
