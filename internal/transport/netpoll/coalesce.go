package netpoll

import "time"

// wakeupCoalescer decides when a loop's goroutine polls at a fixed interval instead of waking up
// for each packet.
//
// When many devices each send an occasional packet, a wake-up costs about as much as the packet
// that caused it. Such devices do not wait for each other, so a short delay lets their packets
// share a wake-up and a disk sync without slowing them down. A client that waits for each response
// would lose throughput instead. The packet rate does not distinguish these two kinds of traffic,
// so the coalescer also counts the connections that the packets come from.
//
// The coalescer is owned by the loop's own goroutine. If that goroutine also drives other loops
// (see loopSharing), the coalescer counts their events too.
type wakeupCoalescer struct {
	since   time.Time  // start of the current window
	seen    [64]uint64 // bit set of the descriptors with events in this window, modulo its size
	conns   int        // number of bits set in seen
	events  int        // connection events in this window
	batch   int        // connection events since the last call to recordTurn
	sparse  int        // consecutive windows with sparse traffic, up to sparseWindows
	nextRun time.Time  // earliest start of the next turn while the coalescer is active
}

const (
	// Traffic is sparse if at least sparseConns connections have events within one sparseWindow,
	// and they average at most sparseEventsPerConn events each.
	sparseWindow        = 20 * time.Millisecond
	sparseConns         = 112
	sparseEventsPerConn = 4
	// Coalescing starts after sparseWindows consecutive windows with sparse traffic, and ends after
	// the first window whose traffic is not sparse. A program that uses many connections one at a
	// time can look like sparse traffic, but is slowed down by coalescing. Starting late and ending
	// early limits the delay for such a program.
	sparseWindows = 5
	// After a turn with at least fullBatch events, the loop polls again without pausing. Collecting
	// a larger batch would save little, and more events may be waiting.
	fullBatch = 64
)

// countEvent records an event of the connection with descriptor fd. The event is counted in the
// coalescer of the goroutine that currently drives l.
func (l *Loop) countEvent(fd int32) {
	if l.sharing.hosted.Load() {
		l = l.poller.loops.all[0]
	}
	c := &l.coalescer
	c.batch++
	word, bit := &c.seen[int(fd/64)%len(c.seen)], uint64(1)<<(fd%64)
	if *word&bit == 0 {
		*word |= bit
		c.conns++
	}
}

// recordTurn updates the coalescer after its goroutine has run one round of turns. The argument
// begin is the time at which the round started, and interval is Options.CoalesceInterval.
func (c *wakeupCoalescer) recordTurn(begin time.Time, interval time.Duration) {
	c.nextRun = begin
	if c.isActive() && c.batch < fullBatch {
		// Schedule the next run at the next multiple of the interval. All loops then run at the
		// same times, so their writes share a disk sync.
		c.nextRun = begin.Add(interval - time.Duration(begin.Nanosecond())%interval)
	}
	c.events, c.batch = c.events+c.batch, 0
	window := begin.Sub(c.since)
	if window < sparseWindow {
		return
	}
	many := time.Duration(c.conns)*(sparseWindow/sparseConns) >= window
	if interval > 0 && many && c.events <= c.conns*sparseEventsPerConn {
		c.sparse = min(c.sparse+1, sparseWindows)
	} else {
		c.sparse = 0
	}
	clear(c.seen[:])
	c.since = begin
	c.conns = 0
	c.events = 0
}

// isActive reports whether wake-ups are being coalesced.
func (c *wakeupCoalescer) isActive() bool { return c.sparse == sparseWindows }

// pauseUntilNextRun sleeps for the rest of the coalescing interval, and reports whether it slept.
// Neither events nor tasks end the pause.
func (l *Loop) pauseUntilNextRun(now time.Time) bool {
	rest := l.coalescer.nextRun.Sub(now)
	if rest <= 0 {
		return false
	}
	l.poll.pause(rest)
	l.calls.pauses.Add(1)
	return true
}
