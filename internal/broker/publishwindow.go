package broker

import "math"

// A window limits the messages that an event loop has accepted for one destination, and that are
// not stored yet. Like a congestion window of TCP, it grows while it is the limit, and shrinks if
// messages wait on their way or cannot be delivered. See docs/design/overload.md.

// The sizes count the bytes of the messages, and messageOverhead for each.
const (
	messageOverhead = 256
	// restingWindow is the size of a new window, and the smallest that delay alone causes.
	restingWindow = 256 << 10
	// minWindow keeps publishers moving however far the deliveries are behind.
	minWindow = 8 << 10
)

// These times are in milliseconds.
const (
	minWindowPeriod = 20
	// toleratedDelay is how much longer than usual storing may take before the window shrinks.
	toleratedDelay = 50
	// usualDelayPeriod is how long the shortest delay counts as the usual one, at least.
	usualDelayPeriod = 10_000
)

// windowControl chooses the size of a window. It does no I/O.
type windowControl struct {
	size, used int

	// These fields describe the current period, which lasts about one round trip.
	periodEnd int64
	peak      int   // of used
	shortest  int64 // delay of a batch
	isBehind  bool  // see queues.Queue.IsBehind

	// usual holds the shortest delays of this and the previous usualDelayPeriod.
	usual    [2]int64
	usualEnd int64
	// threshold is the size from which the window grows slowly.
	threshold int
}

func newWindowControl() windowControl {
	return windowControl{size: restingWindow, shortest: math.MaxInt64, usual: [2]int64{math.MaxInt64, math.MaxInt64}, threshold: math.MaxInt}
}

func (c *windowControl) isFull() bool { return c.used >= c.size }

func (c *windowControl) take(n int) {
	c.used += n
	c.peak = max(c.peak, c.used)
}

// release returns the room of a batch that has taken delay milliseconds.
func (c *windowControl) release(n int, delay int64, isBehind bool, now int64) {
	c.used -= n
	c.shortest, c.isBehind = min(c.shortest, delay), c.isBehind || isBehind
	if now < c.periodEnd {
		return
	}
	if now >= c.usualEnd {
		c.usual, c.usualEnd = [2]int64{c.shortest, c.usual[0]}, now+usualDelayPeriod
	}
	c.usual[0] = min(c.usual[0], c.shortest)
	c.resize(c.shortest > 2*min(c.usual[0], c.usual[1])+toleratedDelay)
	c.periodEnd, c.peak, c.shortest, c.isBehind = now+max(minWindowPeriod, delay), c.used, math.MaxInt64, false
}

// resize ends a period.
func (c *windowControl) resize(isDelayed bool) {
	switch {
	case c.isBehind:
		c.size = max(minWindow, min(c.size, c.peak)/2)
		c.threshold = c.size
	case isDelayed && c.size > restingWindow:
		c.size = max(restingWindow, min(c.size, c.peak)*3/4)
		c.threshold = c.size
	case isDelayed:
		c.usual = [2]int64{c.shortest, c.shortest} // so few messages cannot be the cause
	case c.peak < c.size: // a window that is not in use says nothing about the capacity
		c.size, c.threshold = max(restingWindow, min(c.size, 4*c.peak)), math.MaxInt
	case c.size < c.threshold:
		c.size *= 2
	default:
		c.size += c.size / 4
	}
}

// PublishWindow is a window with the publishers that wait for it. One event loop owns it.
type PublishWindow struct {
	control windowControl
	// Line is closed while the window is full.
	Line WaitingLine
}

// NewPublishWindow returns an empty window.
func NewPublishWindow() PublishWindow { return PublishWindow{control: newWindowControl()} }

// Take counts a message of the given size, and returns the room that it uses.
func (v *PublishWindow) Take(w *Worker, size int) (room int) {
	if v.control.take(size + messageOverhead); v.control.isFull() {
		w.SetLineClosed(&v.Line, true)
	}
	return size + messageOverhead
}

// Release returns the room of stored messages that were accepted at the awake time takenAt.
func (v *PublishWindow) Release(w *Worker, room int, takenAt int64, isBehind bool) {
	now := w.turn.Awake()
	v.control.release(room, now-takenAt, isBehind, now)
	w.SetLineClosed(&v.Line, v.control.isFull())
}

// Cancel returns the room of messages that have failed, so that their delay means nothing.
func (v *PublishWindow) Cancel(w *Worker, room int) {
	v.control.used -= room
	w.SetLineClosed(&v.Line, v.control.isFull())
}

// IsStale reports whether the window has been unused for so long that its size means nothing.
func (v *PublishWindow) IsStale(now int64) bool {
	c := &v.control
	return c.used == 0 && c.periodEnd != 0 && c.periodEnd+usualDelayPeriod < now
}
