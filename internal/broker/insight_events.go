package broker

import (
	"bytes"
	"encoding/json"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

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
func (c *Connection) reportConnection(w *Worker, client *Client, e ConnectionEvent) {
	report := c.b.o.OnConnectionEvent
	if report == nil {
		return
	}
	e.Time, e.ClientID, e.User = c.b.clock.Date(w.turn.Now()), client.id(), client.user()
	e.Listener, e.Remote, e.Version = c.listener, c.conn.RemoteAddr(), c.version
	if who := client.readRare().identity; e.Remote == nil && who != nil {
		e.Remote = who.Remote
	}
	report(e)
}

// Client connects and disconnects are published to $SYS/broker/clients/<client
// identifier>/connected and /disconnected. An event is encoded only if its topic has a subscriber.

// clientEvent is the payload that announces a client's connect or disconnect.
type clientEvent struct {
	Client string `json:"client"`
	User   string `json:"user,omitempty"`
	// Address may be empty when an anonymous client has lost its connection, because the address is
	// then no longer available.
	Address  string `json:"address,omitempty"`
	Listener string `json:"listener"`
	Node     string `json:"node,omitempty"`
	Time     string `json:"time"`
	Protocol string `json:"protocol,omitempty"`
	Resumed  *bool  `json:"resumed,omitempty"` // whether an existing session was resumed
	Reason   string `json:"reason,omitempty"`  // cause of the disconnect
}

// publishConnectedEvent publishes the client's "connected" event if it has subscribers.
func (c *Connection) publishConnectedEvent(w *Worker, client *Client, resumed bool) {
	if name := c.subscribedEventTopic(w, client, "/connected"); name != nil {
		c.publishClientEvent(w, client, name, client.readRare().identity, &clientEvent{Protocol: c.version.String(), Resumed: new(resumed)})
	}
}

// publishDisconnectedEvent publishes the client's "disconnected" event if the event has
// subscribers. The who parameter is the identity that the client authenticated as.
func (c *Connection) publishDisconnectedEvent(w *Worker, client *Client, who *ClientIdentity, why session.DisconnectCause) {
	if name := c.subscribedEventTopic(w, client, "/disconnected"); name != nil {
		c.publishClientEvent(w, client, name, who, &clientEvent{Reason: why.String()})
	}
}

// subscribedEventTopic returns the topic for a client event, or nil if the topic has no subscribers
// or $SYS is disabled. It runs for every CONNECT, so it does not allocate when it returns nil. Such
// allocations would raise the memory use per idle client by a third until the next garbage
// collection.
func (c *Connection) subscribedEventTopic(w *Worker, client *Client, what string) []byte {
	if c.b.o.SysInterval == 0 {
		return nil
	}
	e := &w.events
	e.name = append(message.AppendTopicLevel(append(e.name[:0], "$SYS/broker/clients/"...), client.id()), what...)
	if len(e.name) > topic.MaxLength {
		return nil
	}
	w.b.router.Match(e.name, &e.to)
	heard := len(e.to.Sets)+len(e.to.Groups) > 0
	e.to.Reset()
	if !heard {
		return nil
	}
	return bytes.Clone(e.name)
}

// eventSubscriberScratch is scratch space for finding the subscribers of client events.
type eventSubscriberScratch struct {
	name  []byte
	to    topic.Matches[subscription]
	probe message.Message // scratch message for checking whether a queue captures the topic
}

func (c *Connection) publishClientEvent(w *Worker, client *Client, name []byte, who *ClientIdentity, e *clientEvent) {
	e.Client, e.Listener, e.Node = client.id(), c.listener, c.b.o.Node
	at := c.conn.RemoteAddr()
	if at == nil && who != nil {
		at = who.Remote
	}
	if at != nil {
		e.Address = at.String()
	}
	e.Time = c.b.clock.Date(w.turn.Now()).UTC().Format(time.RFC3339Nano)
	if who != nil {
		e.User = logging.Masked(who.User)
	}
	text, err := json.Marshal(e)
	if err != nil {
		panic(err) // cannot happen: the event holds only strings and a bool
	}
	// Only retained messages can fail to publish, and this one is not retained.
	_, _ = w.Begin(&message.Message{Topic: name, Payload: text, QoS: 1}).publish()
}
