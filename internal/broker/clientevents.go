package broker

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file publishes client and node events under $events/. Unlike $SYS messages, events are
// routed like ordinary messages: they reach subscribers on all nodes, and queues can capture them.
// Only the broker may publish events. An event is encoded only if it has a destination.
//
// Connects and disconnects are also published under $SYS/broker/clients/, to this node's
// subscribers only, and passed to Options.OnConnectionEvent.

// Events publishes client and node events.
// It is safe for concurrent use.
type Events struct {
	b *Broker

	sequence eventSequence
}

// IsEventTopic reports whether a topic is reserved for events or for the statuses of clients.
func IsEventTopic(name []byte) bool {
	if len(name) == 0 || name[0] != '$' {
		return false
	}
	root, _, _ := bytes.Cut(name, []byte("/")) // the filter $events/# also matches $events
	return string(root) == "$events" || string(root) == "$presence" || string(root) == "$deliveries"
}

// imitatesCapturedEvent reports whether a topic has the form $queue/NAME/$events/.... When a queue
// captures an event, the queue's consumers receive the event under a topic of this form.
func imitatesCapturedEvent(name []byte) bool {
	rest, ok := bytes.CutPrefix(name, queuePrefix)
	if !ok {
		return false
	}
	_, levels := queues.Split(rest)
	return IsEventTopic(levels) || isReservedForTenants(levels)
}

// event is the payload of a message under $events/. Under $SYS, it has no Event and no Order.
type event struct {
	Event  string    `json:"event,omitempty"`
	Client string    `json:"client,omitempty"`
	Tenant tenant.ID `json:"tenant,omitempty"` // omitted in the tenant's own copy
	// Order is a key that puts a client's events in order when compared as a string. It consists of
	// the connection number and the connection's phase.
	Order    string `json:"order,omitempty"`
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
func (ev *Events) eventNumber(w *Worker, c *Client) uint64 {
	if w.peers != nil {
		return c.connNumber
	}
	return ev.sequence.next(w.turn.Now())
}

// eventSubscriberScratch is scratch space for finding the subscribers of client events.
type eventSubscriberScratch struct {
	name  []byte
	to    topic.Matches[subscription]
	probe message.Message // scratch message for checking whether a queue captures the topic
}

// setName sets e.name to <prefix><kind>/<name>/<what>, and reports whether that is a valid topic.
// It runs for every CONNECT, so it does not allocate. That would raise the memory use per idle
// client by a third until the next garbage collection.
func (e *eventSubscriberScratch) setName(t tenant.ID, prefix, kind, name, what string) bool {
	e.name = append(append(t.AppendTopic(e.name[:0], []byte(prefix)), kind...), '/')
	e.name = append(append(message.AppendTopicLevel(e.name, name), '/'), what...)
	return len(e.name) <= topic.MaxLength
}

func (e *eventSubscriberScratch) hasLocalSubscribers(b *Broker) bool {
	b.router.Match(e.name, &e.to)
	defer e.to.Reset()
	return len(e.to.Sets)+len(e.to.Groups) > 0
}

// wantedSysTopic is like wantedEventTopic for a client event under $SYS. It returns nil if $SYS is
// disabled.
func (ev *Events) wantedSysTopic(w *Worker, c *Client, what string) []byte {
	e := &w.events
	if w.b.o.SysInterval == 0 || !e.setName("", "$SYS/broker/", "clients", c.id(), what) {
		return nil
	}
	if loading := w.b.Shards.loader.incomplete.Load(); !e.hasLocalSubscribers(w.b) && (loading == 0 || loading&w.peers.MatchShards(e.name) == 0) {
		return nil
	}
	return bytes.Clone(e.name)
}

// wantedEventTopic returns the topic $events/<kind>/<name>/<what>, or nil if no subscription in the
// cluster and no queue would receive it. It does not allocate when it returns nil.
func (ev *Events) wantedEventTopic(w *Worker, t tenant.ID, kind, name, what string) []byte {
	e := &w.events
	if !e.setName(t, message.EventPrefix, kind, name, what) {
		return nil
	}
	wanted := w.HasSubscribers(e.name, anyGroup)
	if !wanted && w.queues != nil {
		e.probe.Topic = e.name
		capture, _ := w.queues.Capture(&e.probe, w.queues.MatchBacklogs(&e.probe, nil), queues.Publisher{}, nil)
		wanted = capture != nil
	}
	if !wanted {
		return nil
	}
	return bytes.Clone(e.name)
}

// publishClientEvent publishes the event that describe returns, if it has a destination. A tenant
// gets its own copy, with local names. The node's in-process clients have no events.
func (ev *Events) publishClientEvent(w *Worker, c *Client, what string, describe func() *event) {
	t, id := tenant.Split(c.id())
	if name := ev.wantedEventTopic(w, "", "clients", c.id(), what); name != nil && !w.b.isOwnClient(c.id()) {
		e := describe()
		e.Tenant = t
		ev.publishEvent(w, name, c.id(), e)
	}
	if t == "" {
		return
	}
	if name := ev.wantedEventTopic(w, t, "clients", id, what); name != nil {
		e := describe()
		e.Client, e.Filter = id, t.LocalFilter(e.Filter)
		ev.publishEvent(w, name, c.id(), e)
	}
}

// isOwnClient reports whether id belongs to one of the node's in-process clients.
func (b *Broker) isOwnClient(id string) bool {
	return b.o.IsReservedClientID != nil && b.o.IsReservedClientID("", []byte(id))
}

// publishEvent completes e and publishes it at QoS 1 on the given topic, whose last level names the
// event. The caller must not hold a client's mutex.
func (ev *Events) publishEvent(w *Worker, name []byte, clientID string, e *event) {
	e.Event = string(name[bytes.LastIndexByte(name, '/')+1:])
	m := ev.encodeEvent(w, name, e)
	w.setTimestamp(m)
	w.routeOwn(&reliableRouting{m: m, clientID: clientID}, firstRouting)
}

// publishSysEvent is like publishEvent for a topic under $SYS.
func (ev *Events) publishSysEvent(w *Worker, name []byte, e *event) {
	e.Event, e.Order = "", ""
	_, _ = w.Begin(ev.encodeEvent(w, name, e)).publish() // only a retained message can fail
}

func (ev *Events) encodeEvent(w *Worker, name []byte, e *event) *message.Message {
	e.Node, e.Time = cmp.Or(e.Node, w.b.o.Node), w.b.clock.Date(w.turn.Now()).UTC().Format(time.RFC3339Nano)
	text, _ := json.Marshal(e) // cannot fail for these field types
	return &message.Message{Topic: name, Payload: text, QoS: 1}
}

// newEvent returns an event that describes the client's connection c. who may be nil.
func newEvent(c *Connection, client *Client, who *ClientIdentity, number uint64, phase int) *event {
	e := &event{Client: client.id(), Order: formatOrder(number, phase), Listener: c.listener}
	if who != nil {
		e.User = logging.Masked(who.User)
	}
	if at := remoteAddress(c, who); at != nil {
		e.Address = at.String()
	}
	return e
}

// remoteAddress returns the client's address. It is nil if an anonymous client has lost its
// connection. who may be nil.
func remoteAddress(c *Connection, who *ClientIdentity) net.Addr {
	if at := c.conn.RemoteAddr(); at != nil || who == nil {
		return at
	}
	return who.Remote
}

// announceConnect publishes the events for an accepted connection. The moved argument is true if
// the connection was already open and this node has just taken over the client's session.
func (ev *Events) announceConnect(w *Worker, c *Connection, client *Client, number uint64, resumed, moved bool) {
	what := "connected"
	if moved {
		what = "moved"
	}
	describe := func() *event {
		e := newEvent(c, client, client.identity(), number, phaseOpen)
		e.Protocol, e.Resumed = c.version.String(), new(resumed)
		return e
	}
	ev.publishClientEvent(w, client, what, describe)
	if name := ev.wantedSysTopic(w, client, "connected"); name != nil && !moved {
		ev.publishSysEvent(w, name, describe())
	}
}

// announceDisconnect publishes the events for a closed connection. who is the identity that the
// client authenticated as.
func (ev *Events) announceDisconnect(w *Worker, c *Connection, client *Client, who *ClientIdentity, number uint64) {
	describe := func() *event {
		e := newEvent(c, client, who, number, phaseClosed)
		e.Reason = c.end.String()
		return e
	}
	if name := ev.wantedSysTopic(w, client, "disconnected"); name != nil {
		ev.publishSysEvent(w, name, describe())
	}
	ev.publishClientEvent(w, client, "disconnected", describe)
}

// wantsFilterEvents reports whether the client's subscriptions cause events.
func (ev *Events) wantsFilterEvents(w *Worker, c *Client) bool {
	t, id := tenant.Split(c.id())
	return ev.wantedEventTopic(w, "", "clients", c.id(), "subscribed") != nil || t != "" && ev.wantedEventTopic(w, t, "clients", id, "subscribed") != nil
}

// announceFilter publishes the event for an added or removed subscription. qos is the granted QoS,
// or negative for a removal.
func (ev *Events) announceFilter(w *Worker, c *Connection, filter []byte, qos int) {
	client, what := c.client, "subscribed"
	if qos < 0 {
		what = "unsubscribed"
	}
	if w.queues != nil && filter[0] == '$' && w.b.queues.Has(string(filter)) {
		return
	}
	ev.publishClientEvent(w, client, what, func() *event {
		client.mu.Lock()
		number := ev.eventNumber(w, client)
		client.mu.Unlock()
		e := newEvent(c, client, client.identity(), number, phaseOpen)
		// Clients without a tenant see the events of backends, whose filters can name tenants.
		if client.tenant() != "" || !isGlobalFilter(string(filter)) {
			e.Filter = string(filter)
		}
		if qos >= 0 {
			e.QoS = new(byte(qos))
		}
		return e
	})
}

// announceExpiry publishes the event for the end of an offline client's session. The caller must
// have obtained the number argument from eventNumber while the client was offline.
func (ev *Events) announceExpiry(w *Worker, c *Client, number uint64) {
	ev.publishClientEvent(w, c, "expired", func() *event { return &event{Client: c.id(), Order: formatOrder(number, phaseExpired)} })
}

// AnnounceNode publishes a "started" or "down" event for the named node. The event tells consumers
// that all of that node's connections with a connection number below the "number" argument have
// ended. On a standalone node, that argument is 0. AnnounceNode must not be called from an event
// loop.
func (ev *Events) AnnounceNode(node, what string, number uint64) {
	ev.b.poller.Turn(func(t *netpoll.Turn) {
		w := ev.b.worker(t)
		if name := ev.wantedEventTopic(w, "", "nodes", node, what); name != nil {
			ev.publishEvent(w, name, "", &event{Node: node, Order: formatOrder(cmp.Or(number, ev.sequence.next(t.Now())), phaseOpen)})
		}
	})
}

// ConnectionEvent describes a client's connect or disconnect for Options.OnConnectionEvent.
type ConnectionEvent struct {
	Time                     time.Time
	ClientID, User, Listener string
	Remote                   net.Addr // nil if the address is no longer known
	Version                  mqtt.Version
	Connected                bool                    // false for a disconnect
	Resumed                  bool                    // whether a connect resumed a session
	Cause                    session.DisconnectCause // the cause of a disconnect
}

// reportConnection completes e and passes it to Options.OnConnectionEvent. The caller must hold the
// client's mutex, which orders the events of successive connections.
func (ev *Events) reportConnection(w *Worker, c *Connection, client *Client, e ConnectionEvent) {
	report := c.b.o.OnConnectionEvent
	if report == nil {
		return
	}
	e.Time, e.ClientID, e.User = c.b.clock.Date(w.turn.Now()), client.id(), client.user()
	e.Listener, e.Remote, e.Version = c.listener, remoteAddress(c, client.identity()), c.version
	report(e)
}
