package broker

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Packets for the owner of a session must not overtake the messages of its publisher, so they wait
// for a flush. See "Order" in docs/design/publishing.md.

// flushGoal says what a flush does about messages that are buffered for an unreachable node. Every
// flush also waits until each message has an outcome, and has reached the linked nodes.
type flushGoal uint8

const (
	// flushReceived leaves the buffered messages on this node. It is used if the session's owner
	// publishes nothing for the client that could overtake them.
	flushReceived flushGoal = iota
	// flushHandedOver passes the buffered messages to the owner, which routes all later messages of
	// the connection.
	flushHandedOver
	// flushUnbuffered waits until the buffered messages are sent or dropped. It is used before a
	// will is published, where the delay holds up no client. Handing the messages over instead
	// could reorder them with the messages of the client's next connection.
	flushUnbuffered
)

// isFlushed reports whether a flush has nothing to do.
func (k *connectionTracker) isFlushed(goal flushGoal) bool {
	if k.isUnflushed && !k.hasQoS0 && !k.publisher.isBusy() {
		k.isUnflushed = false
	}
	if !k.isUnflushed && goal != flushReceived && !k.b.peers.BuffersForLivePeer() {
		k.isHandedOver = true
	}
	return !k.isUnflushed && (goal == flushReceived || k.isHandedOver)
}

// pendingFlush is a call of awaitFlush.
type pendingFlush struct {
	tracker *connectionTracker
	goal    flushGoal
	done    func(*netpoll.Turn)
	until   func() bool // if not nil, done runs once this returns true, without a flush
}

// flushPollInterval is how often an event loop checks its pending flushes.
const flushPollInterval = time.Millisecond

// awaitFlush calls done on the event loop after a flush. The connection must not publish meanwhile.
func (w *Worker) awaitFlush(k *connectionTracker, goal flushGoal, done func(*netpoll.Turn)) {
	w.addFlush(pendingFlush{tracker: k, goal: goal, done: done})
}

func (w *Worker) addFlush(f pendingFlush) {
	w.flushes = append(w.flushes, f)
	if len(w.flushes) == 1 {
		w.turn.Loop().Do(w.b.advanceFlushes)
	}
}

// handOverBuffered does the handovers of all pending flushes, with one pass over each buffer.
func (w *Worker) handOverBuffered() {
	owners := map[uint64]uint64{}
	for i := range w.flushes {
		switch f := &w.flushes[i]; {
		case f.goal != flushHandedOver || f.tracker.publisher.isBusy():
		case proxy.IsProxied(f.tracker.socket) && f.tracker.Owner != 0:
			owners[session.SenderOf(f.tracker.clientID)] = f.tracker.Owner
		// The session has moved. A later flush hands the messages to its next owner.
		case !proxy.IsProxied(f.tracker.socket):
			f.goal = flushReceived
		}
	}
	if len(owners) > 0 {
		w.b.peers.HandOver(owners)
	}
}

// awaitsBuffers reports whether the session's owner must not publish for the client yet. That is
// the case while this node buffers messages of the client, or any messages for the owner. An owner
// that has had no link to this node must catch up first. Otherwise the retained messages that it
// publishes could get lower versions than earlier ones.
func (k *connectionTracker) awaitsBuffers() bool {
	return k.b.peers.BuffersFor(k.Owner) || k.b.peers.BuffersMessagesOf(session.SenderOf(k.clientID))
}

// advanceFlushes completes the pending flushes whose messages have left this node, and schedules
// another check for the rest. If receipts from the peers are needed, those flushes share one
// request to each peer.
func (b *Broker) advanceFlushes(t *netpoll.Turn) {
	w, loop := b.worker(t), t.Loop()
	var sent, local []pendingFlush
	needsReceipts, isBuffering := false, b.peers.BuffersForLivePeer()
	if isBuffering {
		w.handOverBuffered()
	}
	w.flushes = slices.DeleteFunc(w.flushes, func(f pendingFlush) bool {
		if f.until != nil && f.until() {
			local = append(local, f)
			return true
		}
		k, followsBuffers := f.tracker, isBuffering && f.goal != flushReceived
		if f.until != nil || k.publisher.isBusy() || followsBuffers && k.awaitsBuffers() {
			return false
		}
		sent, needsReceipts = append(sent, f), needsReceipts || k.hasQoS0 || followsBuffers
		return true
	})
	if len(w.flushes) > 0 { // polling stops when the event loop stops
		time.AfterFunc(flushPollInterval, func() { loop.Do(b.advanceFlushes) })
	}
	for _, f := range local {
		f.done(t)
	}
	finish := func(t *netpoll.Turn) {
		for _, f := range sent {
			k := f.tracker
			k.isUnflushed, k.hasQoS0, k.isHandedOver = false, false, k.isHandedOver || f.goal != flushReceived
			f.done(t)
		}
	}
	if !needsReceipts || !w.peers.WhenReceived(func() { loop.Do(finish) }) {
		finish(t)
	}
}

// whenFlushed calls done on the event loop, now or after a flush. k may be nil.
func (k *connectionTracker) whenFlushed(w *Worker, goal flushGoal, done func(*netpoll.Turn)) {
	if k == nil || k.isFlushed(goal) {
		done(w.turn)
	} else {
		w.awaitFlush(k, goal, done)
	}
}

// goalBeforeClose returns the goal of the flush before the owner ends the connection. k may be nil.
func (k *connectionTracker) goalBeforeClose() flushGoal {
	if k == nil || k.IsLeaving() || !k.hasWill && !k.ViaOwner {
		return flushReceived
	}
	return flushUnbuffered
}

// noteClosed ends the publishing of a connection whose socket has closed. k may be nil.
func (k *connectionTracker) noteClosed(w *Worker) {
	if k != nil && k.socket != nil {
		k.endPublisher(w)
		k.whenFlushed(w, flushReceived, func(*netpoll.Turn) { k.b.sockets.remove(k) })
	}
}
