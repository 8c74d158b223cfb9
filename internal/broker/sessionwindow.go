package broker

import (
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// sessionWindow is an event loop's window for the messages whose acknowledgements wait for the
// session store or for other nodes. A message's destinations are known only once it has been
// routed, so the window applies to the publishers whose previous message waited.
type sessionWindow struct {
	PublishWindow
	hasMoved  bool // a message has been stored since the last check
	isWatched bool // a check is due
	// briefRoom is what holdBriefly has taken since the awake time briefSince.
	briefRoom  int
	briefSince int64
}

// stallInterval is how long a full window may store nothing before it grows. The messages for an
// unavailable destination would otherwise keep out those for all others.
const stallInterval = 100 * time.Millisecond

// take counts the message for which a waits.
func (v *sessionWindow) take(w *Worker, a *pendingAck, size int) {
	a.room, a.takenAt = v.Take(w, size), w.turn.Awake()
	v.watch(w)
}

// While sessions have been behind within limitedMillis, a message that waits for nothing uses the
// window for briefHold. That limits the rate of messages for clean sessions, too.
const (
	limitedMillis = 1000
	briefHold     = 10 * time.Millisecond
)

// holdBriefly counts a message that has been acknowledged at once.
func (v *sessionWindow) holdBriefly(w *Worker, size int) {
	if v.briefRoom == 0 {
		v.briefSince = w.turn.Awake()
		w.after(briefHold, v.endBriefHold)
	}
	v.briefRoom += v.Take(w, size)
}

func (v *sessionWindow) endBriefHold(w *Worker) {
	v.Release(w, v.briefRoom, v.briefSince, w.b.Overload.areSessionsBehind(w.turn.Now()))
	v.briefRoom, v.hasMoved = 0, true
	v.watch(w)
}

// after runs a task on the worker's event loop after a delay.
func (w *Worker) after(delay time.Duration, task func(*Worker)) {
	b, loop := w.b, w.turn.Loop()
	time.AfterFunc(delay, func() { loop.Do(func(t *netpoll.Turn) { task(b.worker(t)) }) })
}

// enterSessionWindow counts a QoS 1 or 2 message of size bytes that has been routed. a is nil if
// its acknowledgement waits for nothing. The publisher's connection may have closed.
func (c *Client) enterSessionWindow(w *Worker, a *pendingAck, size int, hasSubscribers bool) {
	isLimited := a != nil || hasSubscribers && w.turn.Now() < w.b.Overload.sessionsBehindAt.Load()+limitedMillis
	if isLimited != c.hasFlag(usesSessionWindow) {
		c.mu.Lock()
		c.setFlag(usesSessionWindow, isLimited)
		c.mu.Unlock()
	}
	switch {
	case !isLimited || w.Outside():
	case a != nil:
		w.intake.sessions.take(w, a, size)
	default:
		w.intake.sessions.holdBriefly(w, size)
	}
}

// release reverses take, if that was called for a.
func (v *sessionWindow) release(w *Worker, a *pendingAck) {
	switch {
	case a.room == 0:
	case a.reason() != nil:
		v.Cancel(w, a.room)
	default:
		v.hasMoved = true
		v.Release(w, a.room, a.takenAt, w.b.Overload.areSessionsBehind(w.turn.Now()))
		v.watch(w)
	}
}

// watch checks a full window for a stall after stallInterval.
func (v *sessionWindow) watch(w *Worker) {
	if v.isWatched || !v.Line.IsClosed() {
		return
	}
	v.isWatched, v.hasMoved = true, false
	w.after(stallInterval, v.checkStall)
}

func (v *sessionWindow) checkStall(w *Worker) {
	if v.isWatched = false; !v.hasMoved && v.Line.IsClosed() {
		v.control.size = v.control.used + restingWindow
		w.SetLineClosed(&v.Line, false)
	}
	v.watch(w)
}
