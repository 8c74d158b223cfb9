package queueing

import (
	"bytes"
	"maps"
	"math"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Each event loop has a window for each queue, which limits the messages that it has accepted and
// that are not stored yet. Like a congestion window of TCP, it grows while it is the limit, and
// shrinks if messages wait on their way or the queue's leader cannot deliver them. See
// docs/design/overload.md.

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

// publishWindow is the window of one queue on one event loop.
type publishWindow struct {
	windowControl
	line     broker.WaitingLine
	isListed bool // in publishWindows.throttled
}

// publishWindows holds the windows of a worker.
type publishWindows struct {
	byQueue map[*queues.Queue]*publishWindow
	sweepAt int64 // awake time at which idle windows are deleted
	// throttled lists the windows that are full or have publishers, and may list some others.
	throttled []*publishWindow

	// unsynced is the size in bytes of all batches in flight. Publishers wait in unsyncedLine
	// while it exceeds Options.MaxUnderWay.
	unsynced     int
	unsyncedLine broker.WaitingLine

	matched []*queues.Queue // scratch space for FindLine
}

// windowOf returns the window of q, or nil for a worker that cannot pause publishers.
func (w *worker) windowOf(q *queues.Queue) *publishWindow {
	all := &w.windows
	if w.Outside() {
		return nil
	}
	if v := all.byQueue[q]; v != nil {
		return v
	}
	if now := w.Turn().Awake(); now >= all.sweepAt {
		all.sweepAt = now + usualDelayPeriod
		maps.DeleteFunc(all.byQueue, func(_ *queues.Queue, v *publishWindow) bool {
			return v.used == 0 && !v.isListed && v.periodEnd+usualDelayPeriod < now && v.periodEnd != 0
		})
	}
	all.byQueue[q] = &publishWindow{windowControl: newWindowControl()}
	return all.byQueue[q]
}

// takeRoom counts a message of n bytes that was added to a batch.
func (w *worker) takeRoom(b *publishBatch, n int) {
	v, all := b.window, &w.windows
	if v == nil {
		return
	}
	b.size, b.room, all.unsynced = b.size+n, b.room+n+messageOverhead, all.unsynced+n
	if v.take(n + messageOverhead); v.isFull() {
		w.SetLineClosed(&v.line, true)
		if !v.isListed {
			v.isListed, all.throttled = true, append(all.throttled, v)
		}
	}
	if all.unsynced > w.all.o.MaxUnderWay {
		w.SetLineClosed(&all.unsyncedLine, true)
	}
}

// releaseRoom reverses takeRoom for a batch that has an outcome.
func (w *worker) releaseRoom(b *publishBatch) {
	v, all, now := b.window, &w.windows, w.Turn().Awake()
	if v == nil {
		return
	}
	all.unsynced -= b.size
	if b.outcome.Err == nil {
		v.release(b.room, now-b.begunAt, b.p.Queue().IsBehind(w.Turn().Now()), now)
	} else {
		v.used -= b.room
	}
	w.SetLineClosed(&v.line, v.isFull())
	if v.isFull() && !v.isListed {
		v.isListed, all.throttled = true, append(all.throttled, v)
	}
	w.SetLineClosed(&all.unsyncedLine, all.unsynced > w.all.o.MaxUnderWay)
}

func isInUse(l *broker.WaitingLine) bool { return l.IsClosed() || l.Len() > 0 }

// IsThrottling implements broker.WorkerQueues.
func (w *worker) IsThrottling() bool {
	all := &w.windows
	for n := len(all.throttled); n > 0; n-- {
		v := all.throttled[n-1]
		if isInUse(&v.line) {
			return true
		}
		v.isListed, all.throttled[n-1], all.throttled = false, nil, all.throttled[:n-1]
	}
	return isInUse(&all.unsyncedLine)
}

// FindLine implements broker.WorkerQueues.
func (w *worker) FindLine(name []byte, qos byte) (line *broker.WaitingLine) {
	all := &w.windows
	all.matched = w.matchQueues(all.matched[:0], name, qos)
	defer clear(all.matched)
	consider := func(l *broker.WaitingLine) {
		if line == nil && isInUse(l) || l.IsClosed() && !line.IsClosed() {
			line = l
		}
	}
	for _, q := range all.matched {
		if v := all.byQueue[q]; v != nil {
			consider(&v.line)
		}
	}
	if len(all.matched) > 0 {
		consider(&all.unsyncedLine)
	}
	return line
}

// matchQueues appends the queues that would store a message to dst.
func (w *worker) matchQueues(dst []*queues.Queue, name []byte, qos byte) []*queues.Queue {
	if rest, isAddressed := bytes.CutPrefix(name, queuePrefix); isAddressed {
		queue, _ := queues.Split(rest)
		if q := w.all.set.Find(queue); q != nil {
			dst = append(dst, q)
		}
		return dst
	}
	if message.Reserved(name) {
		return dst
	}
	if qos > 0 {
		dst = w.all.set.MatchBacklogs(name, &w.matches, dst)
	}
	return w.all.set.Captures(name, &w.matches, dst)
}
