package netpoll

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// An attacker could reach the connection limit with connections that never send a request. Such
// connections are called silent. At the limit, the loop therefore finds the source address with the
// most silent connections and evicts the oldest of them. During a flood, the attacker's own
// connections are thus evicted, and slow clients from other addresses are not.

// silentGrace is how long a new connection has to send its first request before it can normally be
// evicted.
const silentGrace = time.Second

var errSilent = errors.New("netpoll: connection limit reached; closed this connection because it had not completed its handshake")

// silentConn is an accepted connection for which Conn.MarkActive has not been called yet.
type silentConn struct {
	c     *Conn
	since uint32 // timing wheel tick at which it was accepted
}

// trackSilent adds a newly accepted connection to the list of connections that have not sent a
// request yet.
func (l *Loop) trackSilent(c *Conn) {
	c.flags.Or(flagSilent)
	l.silent = append(l.silent, silentConn{c, l.wheel.tick})
}

// MarkActive records that the peer has sent its first request, which exempts the connection from
// eviction at the connection limit. It must be called on the connection's loop.
func (c *Conn) MarkActive() {
	c.flags.And(^flagSilent)
	c.loop.trimSilent()
}

// trimSilent removes the leading entries of l.silent whose connections have become active or
// closed. It does so only when these entries make up at least half of the list. It compacts the
// list in place, so that later appends for new connections need not allocate.
func (l *Loop) trimSilent() {
	for l.silentStart < len(l.silent) && l.silent[l.silentStart].c.flags.Load()&(flagSilent|flagClosed) != flagSilent {
		l.silentStart++
	}
	if 2*l.silentStart >= len(l.silent) {
		l.silent, l.silentStart = slices.Delete(l.silent, 0, l.silentStart), 0
	}
	if len(l.silent) == 0 && cap(l.silent) > maxEmptySilentCap {
		l.silent = nil
	}
}

// maxEmptySilentCap is the largest capacity that the silent list retains while it is empty.
const maxEmptySilentCap = 1024

// evictionCandidate is a silent connection chosen for eviction, with the source address under which
// it is counted.
type evictionCandidate struct {
	silentConn
	from netip.Addr
}

// evictSilent makes space for a new connection by closing a silent connection, one that has not
// sent a request yet. The argument is the new connection's source address. evictSilent reports
// whether it closed a connection.
//
// A connection younger than silentGrace is closed only if its source address has far more silent
// connections than the new connection's address: at least 2n+2, if the new connection's address has
// n.
func (l *Loop) evictSilent(from net.Addr) bool {
	for comes := fairshare.Origin(from); len(l.evictNext) > 0 || l.chooseEvictions(); {
		y := l.evictNext[0]
		if y.c.flags.Load()&(flagSilent|flagClosed) == flagSilent {
			if !l.graceExpired(y.silentConn) && l.silentFrom[y.from] < 2*l.silentFrom[comes]+2 {
				return false
			}
			l.silentFrom[y.from]--
			l.silentFrom[comes]++
			l.poller.listener(y.c).refuse(TimedOut, y.c.RemoteAddr(), errSilent)
			l.abort(y.c, errSilent)
			l.evictNext = l.evictNext[1:]
			return true
		}
		l.evictNext = l.evictNext[1:]
	}
	return false
}

// evictSilentAndWait runs evictSilent on the loop and waits for the result. It must not be called
// on the loop.
func (l *Loop) evictSilentAndWait(from net.Addr) bool {
	made := make(chan bool, 1)
	return l.Do(func(*Turn) { made <- l.evictSilent(from) }) && <-made
}

func (l *Loop) graceExpired(s silentConn) bool {
	return l.wheel.tick-s.since > uint32(silentGrace.Milliseconds()/tickMillis)
}

// chooseEvictions selects the next batch of silent connections to evict and reports whether there
// are any. Batching avoids scanning the whole list for every new connection, which a flood could
// exploit.
func (l *Loop) chooseEvictions() bool {
	l.silent = slices.DeleteFunc(l.silent, func(s silentConn) bool { return s.c.flags.Load()&(flagSilent|flagClosed) != flagSilent })
	l.silentStart = 0
	all := make([]evictionCandidate, len(l.silent))
	l.silentFrom = make(map[netip.Addr]int)
	for i, s := range l.silent {
		all[i] = evictionCandidate{s, fairshare.Origin(s.c.RemoteAddr())}
		l.silentFrom[all[i].from]++
	}
	l.evictNext = nil
	for _, i := range fairshare.EvictionOrder(all, func(y evictionCandidate) netip.Addr { return y.from })[:(len(all)+evictionBatchDivisor-1)/evictionBatchDivisor] {
		l.evictNext = append(l.evictNext, all[i])
	}
	return len(l.evictNext) > 0
}

// chooseEvictions selects 1/evictionBatchDivisor of the silent connections at a time.
const evictionBatchDivisor = 16
