package broker

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/logging"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/topic"
)

// Who connects and goes is told on $SYS/broker/clients/<client identifier>/connected and
// /disconnected, to whoever may subscribe to that. Nothing is encoded unless somebody does.

// clientEvent is the payload that announces a client's connect or disconnect.
type clientEvent struct {
	Client string `json:"client"`
	User   string `json:"user,omitempty"`
	// nobody knows that of a lost client without a user any more
	Address  string `json:"address,omitempty"`
	Listener string `json:"listener"`
	Node     string `json:"node,omitempty"`
	Time     string `json:"time"`
	Protocol string `json:"protocol,omitempty"`
	Resumed  *bool  `json:"resumed,omitempty"` // whether the session is one from before
	Reason   string `json:"reason,omitempty"`  // why the connection has ended
}

// asLevel has a client identifier be one level of a topic, whatever is in it.
var asLevel = strings.NewReplacer("%", "%25", "/", "%2F", "+", "%2B", "#", "%23")

// tellConnected tells that a client has connected.
func (c *Connection) tellConnected(w *Worker, client *Client, resumed bool) {
	if name := c.heard(w, client, "/connected"); name != nil {
		c.tell(w, client, name, client.has().who, &clientEvent{Protocol: c.version.String(), Resumed: new(resumed)})
	}
}

// tellDisconnected tells that it has gone. who is whom it had logged in as.
func (c *Connection) tellDisconnected(w *Worker, client *Client, who *ClientIdentity, why session.DisconnectCause) {
	if name := c.heard(w, client, "/disconnected"); name != nil {
		c.tell(w, client, name, who, &clientEvent{Reason: why.String()})
	}
}

// heard gives the topic on which something is told of a client; nil: nobody subscribes to it. Then
// it leaves no garbage, which would be a third of what idle clients take until it is collected.
func (c *Connection) heard(w *Worker, client *Client, what string) []byte {
	if c.b.o.SysInterval == 0 {
		return nil
	}
	e := &w.events
	e.name = append(append(append(e.name[:0], "$SYS/broker/clients/"...), asLevel.Replace(client.id())...), what...)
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
	name []byte
	to   topic.Matches[subscription]
}

func (c *Connection) tell(w *Worker, client *Client, name []byte, who *ClientIdentity, e *clientEvent) {
	e.Client, e.Listener, e.Node = client.id(), c.listener, c.b.o.Node
	at := c.conn.RemoteAddr()
	if at == nil && who != nil {
		at = who.Remote
	}
	if at != nil {
		e.Address = at.String()
	}
	e.Time = c.b.clock.Date(w.turn.Now()).UTC().Format(time.RFC3339Nano)
	if c.rare != nil {
		e.User = logging.Masked(c.rare.user)
	}
	text, err := json.Marshal(e)
	if err != nil {
		panic(err) // it is text
	}
	// it is not retained
	_, _ = w.Begin(&message.Message{Topic: name, Payload: text, QoS: 1}).publish()
}
