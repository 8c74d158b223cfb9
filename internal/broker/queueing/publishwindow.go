package queueing

import (
	"bytes"
	"maps"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Each event loop has a window for each queue. See docs/design/overload.md.

// sweepMillis is the interval at which stale windows are deleted.
const sweepMillis = 10_000

// publishWindow is the window of one queue on one event loop.
type publishWindow struct {
	broker.PublishWindow
	isListed bool // in publishWindows.throttled
	// These fields are for a backlog.
	route, orderedRoute backlogRoute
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
		all.sweepAt = now + sweepMillis
		maps.DeleteFunc(all.byQueue, func(_ *queues.Queue, v *publishWindow) bool {
			return !v.isListed && v.IsStale(now) && len(v.route.batches)+len(v.orderedRoute.batches) == 0
		})
	}
	all.byQueue[q] = &publishWindow{PublishWindow: broker.NewPublishWindow()}
	return all.byQueue[q]
}

// takeRoom counts a message of n bytes that was added to a batch.
func (w *worker) takeRoom(b *publishBatch, n int) {
	v, all := b.window, &w.windows
	if v == nil {
		return
	}
	b.size, b.room, all.unsynced = b.size+n, b.room+v.Take(w.Worker, n), all.unsynced+n
	all.listIfFull(v)
	if all.unsynced > w.all.o.MaxUnderWay {
		w.SetLineClosed(&all.unsyncedLine, true)
	}
}

// releaseRoom reverses takeRoom for a batch that has an outcome.
func (w *worker) releaseRoom(b *publishBatch) {
	v, all := b.window, &w.windows
	if v == nil {
		return
	}
	all.unsynced -= b.size
	if b.outcome.Err == nil {
		v.Release(w.Worker, b.room, b.begunAt, b.p.Queue().IsBehind(w.Turn().Now()))
	} else {
		v.Cancel(w.Worker, b.room)
	}
	all.listIfFull(v)
	w.SetLineClosed(&all.unsyncedLine, all.unsynced > w.all.o.MaxUnderWay)
}

func (all *publishWindows) listIfFull(v *publishWindow) {
	if v.Line.IsClosed() && !v.isListed {
		v.isListed, all.throttled = true, append(all.throttled, v)
	}
}

// IsThrottling implements broker.WorkerQueues.
func (w *worker) IsThrottling() bool {
	all := &w.windows
	for n := len(all.throttled); n > 0; n-- {
		v := all.throttled[n-1]
		if v.Line.IsInUse() {
			return true
		}
		v.isListed, all.throttled[n-1], all.throttled = false, nil, all.throttled[:n-1]
	}
	return all.unsyncedLine.IsInUse()
}

// FindLine implements broker.WorkerQueues.
func (w *worker) FindLine(name []byte, qos byte) (line *broker.WaitingLine) {
	all := &w.windows
	all.matched = w.matchQueues(all.matched[:0], name, qos)
	defer clear(all.matched)
	for _, q := range all.matched {
		if v := all.byQueue[q]; v != nil {
			line = broker.ChooseLine(line, &v.Line)
		}
	}
	if len(all.matched) > 0 {
		line = broker.ChooseLine(line, &all.unsyncedLine)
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
