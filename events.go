package millrace

import (
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/mqtt"
)

// A ClientEvent describes a client's connect or disconnect. See [OnConnect].
type ClientEvent struct {
	Time     time.Time    // when the event occurred; the callback may run later
	ClientID string       // the assigned identifier if the client sent none
	User     string       // the authenticated username; empty for an anonymous client
	Listener string       // a key of Config.Listeners, or InProcessListener
	Remote   net.Addr     // may be nil if the connection of an anonymous client is already closed
	Version  mqtt.Version // the MQTT version

	// SessionResumed reports whether a connect resumed an existing session.
	SessionResumed bool

	// Reason is the cause of a disconnect: "disconnect" (the client sent DISCONNECT), "lost",
	// "taken over", "keep alive timeout", "protocol error", "over a limit", "server shutting down",
	// "kicked", "access revoked", "redirected" or "removed". It is empty for a connect.
	Reason string
}

// OnConnect sets a callback that runs after a client has connected. To refuse clients, use
// [WithAccess] instead. Refused clients cause no events, and neither do connectors, the admin API,
// [Node.Publish] and [Node.Subscribe]. In a cluster, events occur on the node that serves the
// client's session, which may not be the node that the client connected to.
//
// All connection callbacks of a node run on one goroutine, one at a time. The events of a client
// identifier on that node are in order: each connect is followed by its disconnect, and then by the
// next connect. They are not ordered relative to message handlers.
//
// A callback may block and may call the methods of the node. The node is passed as an argument
// because a callback can run before [Start] has returned the node. A slow callback never delays
// clients: up to 1,048,576 events are queued while it runs. Further events are dropped, logged as
// an error, and reported to the [OnEventsDropped] callback. [Node.Stop] waits for the queued
// events.
func OnConnect(f func(*Node, ClientEvent)) Option {
	return func(o *options) { o.callbacks.connect = f }
}

// OnDisconnect sets a callback that runs after a connected client has disconnected for any reason,
// including [Node.Stop]. See [OnConnect] for ordering and blocking.
func OnDisconnect(f func(*Node, ClientEvent)) Option {
	return func(o *options) { o.callbacks.disconnect = f }
}

// OnEventsDropped sets a callback that reports how many events were dropped because the [OnConnect]
// and [OnDisconnect] callbacks were too slow. It runs on the same goroutine as those callbacks, at
// the point where the dropped events would have been reported.
func OnEventsDropped(f func(n *Node, count int)) Option {
	return func(o *options) { o.callbacks.dropped = f }
}

// maxQueuedEvents limits the memory that slow callbacks can hold. It is large enough for a million
// clients to disconnect at once.
const maxQueuedEvents = 1 << 20

// callbacks holds the connection callbacks. Each may be nil.
type callbacks struct {
	connect, disconnect func(*Node, ClientEvent)
	dropped             func(*Node, int)
}

// eventQueue passes connection events from the event loops to the goroutine that runs callbacks.
type eventQueue struct {
	callbacks
	limit int

	mu      sync.Mutex
	changed sync.Cond                // signaled when events or closed changes
	events  []broker.ConnectionEvent // guarded by mu
	lost    int                      // guarded by mu; events dropped after the last one in events
	closed  bool                     // guarded by mu
}

func newEventQueue(c callbacks, limit int) *eventQueue {
	q := &eventQueue{callbacks: c, limit: limit}
	q.changed.L = &q.mu
	return q
}

// push queues an event, or counts it as dropped if the queue is full. It never waits for a
// callback.
func (q *eventQueue) push(e broker.ConnectionEvent) {
	if q.callbackFor(&e) == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.events) >= q.limit {
		q.lost++
		return
	}
	q.events = append(q.events, e)
	q.changed.Signal()
}

func (q *eventQueue) callbackFor(e *broker.ConnectionEvent) func(*Node, ClientEvent) {
	if e.Connected {
		return q.connect
	}
	return q.disconnect
}

// close makes dispatch return once the queue is empty.
func (q *eventQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.changed.Signal()
}

// drain waits until the queue has events, then removes and returns all of them. The lost result is
// the number of events dropped since the previous call. drain returns no events if the queue is
// closed and empty.
func (q *eventQueue) drain() (events []broker.ConnectionEvent, lost int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.events) == 0 && !q.closed {
		q.changed.Wait()
	}
	events, lost = q.events, q.lost
	q.events, q.lost = nil, 0
	return events, lost
}

// dispatch runs the callbacks until the queue is closed and empty.
func (q *eventQueue) dispatch(n *Node) {
	for {
		events, lost := q.drain()
		if len(events) == 0 {
			return
		}
		for i := range events {
			q.callbackFor(&events[i])(n, newClientEvent(&events[i]))
		}
		if lost > 0 {
			n.log.Error("connection events dropped because the callbacks are too slow", "count", lost)
			if q.dropped != nil {
				q.dropped(n, lost)
			}
		}
	}
}

func newClientEvent(e *broker.ConnectionEvent) ClientEvent {
	event := ClientEvent{
		Time: e.Time, ClientID: e.ClientID, User: e.User, Listener: e.Listener, Remote: e.Remote,
		Version: e.Version, SessionResumed: e.Resumed,
	}
	if !e.Connected {
		event.Reason = e.Cause.String()
	}
	return event
}
