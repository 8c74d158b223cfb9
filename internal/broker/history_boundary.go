package broker

import (
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// boundaryRequests collects the replays that are waiting for a boundary. A boundary consists of one
// time for each node, which separates that node's replayed messages from its live ones. To obtain
// the times, the nodes are queried. Only one query runs at a time, and its result answers all
// requests that were made before the query began.
type boundaryRequests struct {
	mu      sync.Mutex
	waiting []func(*history.LiveCutover)
	running bool
}

// requestCutTimes queries the nodes for their current times, and passes the result to the "answer"
// callback on another goroutine. The nodes read their clocks only after requestCutTimes is called.
// Callbacks run in the order of the requests.
func (h *historyState) requestCutTimes(answer func(*history.LiveCutover)) {
	q := &h.boundaries
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting = append(q.waiting, answer); !q.running {
		q.running = true
		go h.serveCutTimes() // exits when no request is left or the broker stops
	}
}

func (h *historyState) serveCutTimes() {
	for q := &h.boundaries; ; {
		q.mu.Lock()
		batch := q.waiting
		q.waiting, q.running = nil, len(batch) > 0
		q.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		cut := h.source.CutTimes(h.ctx)
		if h.ctx.Err() != nil {
			return
		}
		for _, answer := range batch {
			answer(cut)
		}
	}
}

// requestBoundary queries the nodes for the replay's boundary. The subscription must already be in
// the router.
func (r *historyRewind) requestBoundary(w *Worker) {
	c, loop := owner(r.s), w.turn.Loop()
	r.requested = w.turn.Now()
	r.b.history.requestCutTimes(func(cut *history.LiveCutover) {
		loop.Do(func(t *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if r.phase == awaitingBoundary {
				// An unresponsive node may not be routing to the subscription yet, so report a
				// possible gap to the client.
				if len(cut.Silent) > 0 {
					r.gaps = append(r.gaps, history.Gap{Since: r.requested, Until: t.Now() + 1, Why: history.NodeLost})
				}
				r.setBoundary(r.b.worker(t), &history.Boundary{Times: cut.Times, Default: cut.Asked})
			}
			if len(r.subacks) == 0 {
				r.schedule() // otherwise, sending the waiting SUBACK resumes the replay
			}
			for _, send := range r.subacks {
				send()
			}
			r.subacks = nil
		})
	})
}

// forceBoundary sets the replay's boundary without waiting for the nodes' times. It is called when
// the buffer for live messages is full. The client may then miss messages published in the same
// millisecond as a node's first live message, so the client is sent a gap notice.
func (r *historyRewind) forceBoundary(w *Worker) {
	now := w.turn.Now()
	r.gaps = append(r.gaps, history.Gap{Since: r.requested - 1, Until: now + 1, Why: history.Interrupted})
	r.setBoundary(w, &history.Boundary{Default: now})
}

// setBoundary stores the boundary between replayed and live messages, and processes the live
// messages buffered so far. A message before the boundary is discarded, because the replay delivers
// it. Of the rest, QoS 0 messages stay buffered and the others enter the session. From now on, live
// QoS 1 and 2 messages go directly to the session.
func (r *historyRewind) setBoundary(w *Worker, b *history.Boundary) {
	r.Boundary, r.boundaryUntil = b.Clone(), w.turn.Awake()+lateCopyWindow
	r.openCursor()
	r.storeBookmark()
	r.filterHeld(func(h *heldMessage) bool {
		switch {
		case h.own && r.precedesBoundary(w, h.m.Stamp):
			return false
		case min(h.m.QoS, h.opts.QoS) == 0:
			return true
		}
		r.sendHeld(w, h)
		return false
	})
	if d := owner(r.s).durable; d != nil && !d.ending {
		// The SUBACK waits until the boundary and these messages are on disk.
		d.gen, d.changed = d.shard.Subscribe(sessionstore.CommitWaiters{First: d}, d.sid, r.s.Filter, &r.s.SubOptions, r.bookmark()), true
		w.MarkDirty()
	}
}

// answerFunc sends a SUBACK, possibly after a wait. After that it calls the done callback.
type answerFunc func(c *Connection, w *Worker, suback encodablePacket, done func(*Connection, *Worker))

// answerAfterBoundaries calls the answerFunc once every replay of the client has its boundary. That
// call runs on the connection's event loop. Because the SUBACK is sent only after the boundaries
// are set, every message that is published after the SUBACK is delivered live.
func (c *Connection) answerAfterBoundaries(w *Worker, suback encodablePacket, answer answerFunc, done func(*Connection, *Worker)) {
	client := c.client
	client.mu.Lock()
	for _, r := range slices.Backward(client.readRare().rewinding) {
		if r.phase != awaitingBoundary {
			continue
		}
		packet := encodedPacket(suback.Append(nil, c.version))
		r.subacks = append(r.subacks, func() {
			c.do(func(t *netpoll.Turn) {
				if c.state == connLive {
					answer(c, c.b.worker(t), packet, done)
					return
				}
				client.mu.Lock()
				defer client.mu.Unlock()
				r.schedule() // the client may have reconnected
			})
		})
		client.mu.Unlock()
		return
	}
	client.mu.Unlock()
	answer(c, w, suback, done)
}
