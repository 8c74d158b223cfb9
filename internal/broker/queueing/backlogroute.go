package queueing

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A sealed partition of a backlog reports messages as moved, and the publisher's loop then stores
// them in the next layout. Newer messages wait meanwhile. See "Spreading" in
// docs/design/shared-subscriptions.md.

// backlogRoute keeps the order of one loop's messages for one backlog across its layouts. Ordered
// batches and the others have a route each.
type backlogRoute struct {
	batches    []*publishBatch // that are not finished, oldest first
	held       []heldMessage   // wait for the batches of older layouts, oldest first
	isRunning  bool            // storeWaiting is on the stack
	isRetrying bool            // a timer will call advance
}

type heldMessage struct {
	m                partition.Message
	to               broker.AckTarget
	hasOtherReceiver bool
	room             int // in the window
}

// layoutPollInterval is how often moved messages check whether this node knows their layout.
const layoutPollInterval = 5 * time.Millisecond

// routeFor returns the route for the batches of one kind.
func (v *publishWindow) routeFor(isOrdered bool) *backlogRoute {
	if isOrdered {
		return &v.orderedRoute
	}
	return &v.route
}

// hasBatchBefore reports whether a layout older than the given one may still move messages.
func (r *backlogRoute) hasBatchBefore(layout int) bool {
	return layout > 0 && slices.ContainsFunc(r.batches, func(b *publishBatch) bool { return b.layout < layout })
}

// yieldsToOtherRoute reports whether a message of route r for a layout must wait, because its
// publisher may have an earlier one on the other route. Only ordered messages can.
func (v *publishWindow) yieldsToOtherRoute(r *backlogRoute, layout int) bool {
	return r == &v.orderedRoute && (len(v.route.held) > 0 || v.route.hasBatchBefore(layout))
}

// chooseLayout returns the layout to which a new message goes first. It skips a recent layout only
// when that is sealed, because an ordered message that follows could be stored there.
func (w *worker) chooseLayout(q *queues.Queue, m *partition.Message, to broker.AckTarget) int {
	layout := q.OldestRecentLayout(w.Turn().Now())
	for !to.IsRetried() && layout < q.NewestLayout() && q.Place(layout, m).HasMovedMessages() {
		layout++
	}
	return layout
}

// storeInBacklog is store for a backlog.
func (w *worker) storeInBacklog(q *queues.Queue, m *partition.Message, to broker.AckTarget, hasOtherReceiver bool) {
	if m.QoS == 0 {
		q.Place(q.DispatchingLayout(), m).DispatchTransient(m, w.Turn().Now())
		w.Acknowledge(to, broker.PublishResult{})
		return
	}
	layout := w.chooseLayout(q, m, to)
	if layout > 0 && !w.Outside() {
		v := w.windowOf(q)
		if r := v.routeFor(to.IsRetried()); len(r.held) > 0 || r.hasBatchBefore(layout) || v.yieldsToOtherRoute(r, layout) {
			r.held = append(r.held, heldMessage{m.Clone(), to, hasOtherReceiver, v.Take(w.Worker, m.Size())})
			w.windows.listIfFull(v)
			return
		}
	}
	w.storeInLayout(q, layout, m, to, hasOtherReceiver)
}

func (w *worker) storeInLayout(q *queues.Queue, layout int, m *partition.Message, to broker.AckTarget, hasOtherReceiver bool) {
	w.storeIn(q.Place(layout, m), layout, m, to, hasOtherReceiver)
}

// enterRoute adds a batch to its route, if it is for a backlog and belongs to an event loop.
func (b *publishBatch) enterRoute(layout int) {
	if b.layout = layout; b.route == nil && b.window != nil && b.p.Queue().IsBacklog() {
		b.route = b.window.routeFor(b.ordered)
		b.route.batches = append(b.route.batches, b)
	}
}

// hasMoved reports whether the partition has reported any of the batch's messages as moved.
func (b *publishBatch) hasMoved() bool {
	isMoved := func(o partition.AppendOutcome) bool { return o.Status == partition.Moved }
	return b.outcome.Err == nil && slices.ContainsFunc(replicas.ResultOf(&b.outcome).Outcomes, isMoved)
}

// complete handles the final outcome of a batch.
func (b *publishBatch) complete(w *worker) {
	q := b.p.Queue()
	if b.hasMoved() {
		b.p.NoteMovedMessages()
		if b.movedAt = time.Now(); b.route == nil { // it was proposed outside the event loops
			b.route = w.windowOf(q).routeFor(b.ordered)
			b.route.batches = append(b.route.batches, b)
		}
		b.route.advance(w, q)
		return
	}
	r := b.route
	if b.finish(w); r != nil {
		r.advance(w, q)
	}
}

// leaveRoute reverses enterRoute.
func (b *publishBatch) leaveRoute() {
	if r := b.route; r != nil {
		i := slices.Index(r.batches, b)
		r.batches = slices.Delete(r.batches, i, i+1)
	}
}

// advance stores the messages that need no longer wait, also those that have yielded to r.
func (r *backlogRoute) advance(w *worker, q *queues.Queue) {
	if q.NewestLayout() == 0 && (len(r.batches) == 0 || r.batches[0].movedAt.IsZero()) {
		return
	}
	v := w.windowOf(q)
	if r.storeWaiting(w, q, v); r != &v.orderedRoute {
		v.orderedRoute.storeWaiting(w, q, v)
	}
}

// storeWaiting stores the moved messages that no earlier batch precedes, and then the held ones.
func (r *backlogRoute) storeWaiting(w *worker, q *queues.Queue, v *publishWindow) {
	if r.isRunning {
		return
	}
	r.isRunning = true
	defer func() { r.isRunning = false }()
	for len(r.batches) > 0 && !r.batches[0].movedAt.IsZero() {
		switch b := r.batches[0]; {
		case v.yieldsToOtherRoute(r, b.layout+1):
			return
		case b.layout < q.NewestLayout():
			b.storeMoved(w)
			b.finish(w)
		case q.IsDeleted() || !b.ordered && time.Since(b.movedAt) >= queues.MaxLayoutWait:
			b.fail(replog.ErrUnknown)
			b.finish(w)
		default:
			r.retryLater(w, q)
			return
		}
	}
	for len(r.held) > 0 {
		h := r.held[0]
		layout := w.chooseLayout(q, &h.m, h.to)
		if r.hasBatchBefore(layout) || v.yieldsToOtherRoute(r, layout) {
			return
		}
		r.held[0], r.held = heldMessage{}, r.held[1:]
		v.Cancel(w.Worker, h.room)
		w.storeInLayout(q, layout, &h.m, h.to, h.hasOtherReceiver)
	}
}

func (r *backlogRoute) retryLater(w *worker, q *queues.Queue) {
	if r.isRetrying {
		return
	}
	r.isRetrying = true
	loop := w.Turn().Loop()
	time.AfterFunc(layoutPollInterval, func() {
		loop.Do(func(t *netpoll.Turn) {
			r.isRetrying = false
			r.advance(w.all.worker(t), q)
		})
	})
}

// storeMoved passes the moved messages, and their publishers, to the next layout.
func (b *publishBatch) storeMoved(w *worker) {
	results := replicas.ResultOf(&b.outcome)
	var messages []partition.Message
	for _, m := range partition.Messages(b.command) {
		messages = append(messages, m)
	}
	for i, to := range b.publishers {
		before, isDropped := slices.BinarySearch(b.dropped, i)
		if isDropped || results.Outcome(i-before).Status != partition.Moved {
			continue
		}
		var m *partition.Message
		if b.ordered { // its command lacks the dropped messages
			m = &messages[i-before]
		} else {
			m = &messages[i]
			m.Origin = partition.DedupOrigin{} // the next batch gives it a number of its own
		}
		b.publishers[i] = broker.AckTarget{}
		w.storeInLayout(b.p.Queue(), b.layout+1, m, to, b.displaces)
	}
}
