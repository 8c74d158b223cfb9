package broker

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file publishes client and node events under $events/. Unlike $SYS messages, events are
// routed like ordinary messages: they reach subscribers on all nodes, and queues can capture them.
// Only the broker may publish events. An event is encoded only if it has a destination.

const eventPrefix = "$events/"

// IsEventTopic reports whether a topic is reserved for events.
func IsEventTopic(name []byte) bool {
	return len(name) >= len(eventPrefix) && string(name[:len(eventPrefix)]) == eventPrefix
}

// imitatesCapturedEvent reports whether a topic has the form $queue/NAME/$events/.... When a queue
// captures an event, the queue's consumers receive the event under a topic of this form.
func imitatesCapturedEvent(name []byte) bool {
	rest, ok := bytes.CutPrefix(name, queuePrefix)
	if !ok {
		return false
	}
	_, levels := queues.Split(rest)
	return IsEventTopic(levels)
}

// event is the payload of a message under $events/.
type event struct {
	Event  string `json:"event"`
	Client string `json:"client,omitempty"`
	// Order is a key that puts a client's events in order when compared as a string. It consists of
	// the connection number and the connection's phase.
	Order    string `json:"order"`
	Time     string `json:"time"`
	Node     string `json:"node"`
	User     string `json:"user,omitempty"`
	Address  string `json:"address,omitempty"`
	Listener string `json:"listener,omitempty"`
	Protocol string `json:"protocol,omitempty"`
	Resumed  *bool  `json:"resumed,omitempty"`
	Reason   string `json:"reason,omitempty"`
	Filter   string `json:"filter,omitempty"`
	QoS      *byte  `json:"qos,omitempty"`
}

// The phases of a connection, in order.
const (
	phaseOpen = iota
	phaseClosed
	phaseExpired
)

func formatOrder(number uint64, phase int) string { return fmt.Sprintf("%020d.%d", number, phase) }

// eventSequence numbers the events of a standalone node, which has no connection numbers. The
// numbers follow the node's clock, so they keep growing across restarts.
type eventSequence struct{ last atomic.Uint64 }

func (s *eventSequence) next(nowMillis int64) uint64 {
	for {
		last := s.last.Load()
		if next := max(last+1, uint64(nowMillis)*1000); s.last.CompareAndSwap(last, next) {
			return next
		}
	}
}

// eventNumber returns the number that orders an event of c. The caller must hold c.mu.
func (w *Worker) eventNumber(c *Client) uint64 {
	if w.peers != nil {
		return c.connNumber
	}
	return w.b.eventSequence.next(w.turn.Now())
}

// wantedEventTopic returns the topic $events/<kind>/<name>/<what>, or nil if no subscription in the
// cluster and no queue would receive it. It does not allocate when it returns nil.
func (w *Worker) wantedEventTopic(kind, name, what string) []byte {
	e := &w.events
	e.name = append(append(append(e.name[:0], eventPrefix...), kind...), '/')
	e.name = append(append(message.AppendTopicLevel(e.name, name), '/'), what...)
	if len(e.name) > 0xFFFF {
		return nil
	}
	w.b.router.Match(e.name, &e.to)
	wanted := len(e.to.Sets)+len(e.to.Groups) > 0 || w.peers != nil && w.peers.HasSubscribers(e.name)
	if e.to.Reset(); !wanted && w.queues != nil {
		e.probe.Topic = e.name
		capture, _ := w.queues.Capture(&e.probe, queues.Publisher{}, nil)
		wanted = capture != nil
	}
	if !wanted {
		return nil
	}
	return bytes.Clone(e.name)
}

// wantedClientEventTopic is like wantedEventTopic for a client event. It returns nil for the node's
// in-process clients, for which no events are published.
func (w *Worker) wantedClientEventTopic(c *Client, what string) []byte {
	name := w.wantedEventTopic("clients", c.id(), what)
	if name != nil && w.b.isOwnClient(c.id()) {
		return nil
	}
	return name
}

// isOwnClient reports whether id belongs to one of the node's in-process clients.
func (b *Broker) isOwnClient(id string) bool {
	return b.o.IsReservedClientID != nil && b.o.IsReservedClientID("", []byte(id))
}

// publishEvent completes e and publishes it at QoS 1 on the given topic, whose last level names the
// event. The caller must not hold a client's mutex.
func (w *Worker) publishEvent(name []byte, e *event) {
	e.Event, e.Node = string(name[bytes.LastIndexByte(name, '/')+1:]), cmp.Or(e.Node, w.b.o.Node)
	e.Time = w.b.clock.Date(w.turn.Now()).UTC().Format(time.RFC3339Nano)
	text, _ := json.Marshal(e) // cannot fail for these field types
	m := &message.Message{Topic: name, Payload: text, QoS: 1}
	w.setTimestamp(m)
	// Publish the event in the same way as a will message, because neither has a publisher that
	// could resend it after a failure.
	w.publishWillNow(e.Client, m, nil, 0)
}

// newEvent returns an event that describes the client's connection.
func (c *Connection) newEvent(client *Client, who *ClientIdentity, number uint64, phase int) *event {
	e := &event{Client: client.id(), Order: formatOrder(number, phase), Listener: c.listener}
	at := c.conn.RemoteAddr()
	if who != nil {
		if e.User = logging.Masked(who.User); at == nil {
			at = who.Remote
		}
	}
	if at != nil {
		e.Address = at.String()
	}
	return e
}

// announceConnect publishes the event for an accepted connection. The moved argument is true if the
// connection was already open and this node has just taken over the client's session.
func (c *Connection) announceConnect(w *Worker, client *Client, number uint64, resumed, moved bool) {
	what := "connected"
	if moved {
		what = "moved"
	}
	if name := w.wantedClientEventTopic(client, what); name != nil {
		e := c.newEvent(client, client.readRare().identity, number, phaseOpen)
		e.Protocol, e.Resumed = c.version.String(), new(resumed)
		w.publishEvent(name, e)
	}
}

// announceDisconnect publishes the event for a closed connection.
func (c *Connection) announceDisconnect(w *Worker, client *Client, who *ClientIdentity, number uint64) {
	if name := w.wantedClientEventTopic(client, "disconnected"); name != nil {
		e := c.newEvent(client, who, number, phaseClosed)
		e.Reason = c.end.String()
		w.publishEvent(name, e)
	}
}

// announceFilter publishes the event for an added or removed subscription. qos is the granted QoS,
// or negative for a removal.
func (c *Connection) announceFilter(w *Worker, filter []byte, qos int) {
	client, what := c.client, "subscribed"
	if qos < 0 {
		what = "unsubscribed"
	}
	name := w.wantedClientEventTopic(client, what)
	if name == nil || w.queues != nil && w.b.queues.Has(string(filter)) {
		return
	}
	client.mu.Lock()
	number := w.eventNumber(client)
	client.mu.Unlock()
	e := c.newEvent(client, client.readRare().identity, number, phaseOpen)
	if e.Filter = string(filter); qos >= 0 {
		e.QoS = new(byte(qos))
	}
	w.publishEvent(name, e)
}

// announceExpiry publishes the event for the end of an offline client's session. The caller must
// have obtained the number argument from eventNumber while the client was offline.
func (w *Worker) announceExpiry(c *Client, number uint64) {
	if name := w.wantedClientEventTopic(c, "expired"); name != nil {
		w.publishEvent(name, &event{Client: c.id(), Order: formatOrder(number, phaseExpired)})
	}
}

// AnnounceNode publishes a "started" or "down" event for the named node. The event tells consumers
// that all of that node's connections with a connection number below the "number" argument have
// ended. On a standalone node, that argument is 0. AnnounceNode must not be called from an event
// loop.
func (b *Broker) AnnounceNode(node, what string, number uint64) {
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		if name := w.wantedEventTopic("nodes", node, what); name != nil {
			w.publishEvent(name, &event{Node: node, Order: formatOrder(cmp.Or(number, b.eventSequence.next(t.Now())), phaseOpen)})
		}
	})
}
