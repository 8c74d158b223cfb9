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
}

// stallInterval is how long a full window may store nothing before it grows. The messages for an
// unavailable destination would otherwise keep out those for all others.
const stallInterval = 100 * time.Millisecond

// take counts the message for which a waits.
func (v *sessionWindow) take(w *Worker, a *pendingAck, size int) {
	a.room, a.takenAt = v.Take(w, size), w.turn.Awake()
	v.watch(w)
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
	b, loop := w.b, w.turn.Loop()
	time.AfterFunc(stallInterval, func() { loop.Do(func(t *netpoll.Turn) { v.checkStall(b.worker(t)) }) })
}

func (v *sessionWindow) checkStall(w *Worker) {
	if v.isWatched = false; !v.hasMoved && v.Line.IsClosed() {
		v.control.size = v.control.used + restingWindow
		w.SetLineClosed(&v.Line, false)
	}
	v.watch(w)
}
