package broker

import (
	"bytes"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// sysPrefix begins the topics on which the node tells about itself.
var sysPrefix = []byte("$SYS/")

// Between these two stands the client identifier of a bridge, in the topic on which it tells
// whether it is connected.
var statePrefix, stateSuffix = []byte("$SYS/broker/connection/"), []byte("/state")

// isBridgeState tells whether a message is what a bridge says of its own connection, as Mosquitto's
// users know it: 1 when it has connected and, by its will, 0 when it is lost. It is the one thing
// that a client may say below $SYS, since it cannot be used to exchange messages there
// ([MQTT-4.7.2-1]).
func isBridgeState(clientID string, name, payload []byte) bool {
	rest, ok := bytes.CutPrefix(name, statePrefix)
	id, whole := bytes.CutSuffix(rest, stateSuffix)
	return ok && whole && string(id) == clientID && (string(payload) == "0" || string(payload) == "1")
}

// tellsState tells whether a PUBLISH is the state of the client, which is a bridge: one has a will
// that says the rest.
func (c *Connection) tellsState(p *mqtt.Publish) bool {
	client := c.client
	if !isBridgeState(client.id(), p.Topic, p.Payload) {
		return false
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	return client.sess.HasWillOn(p.Topic)
}

// checkWill refuses a CONNECT whose will could not be published. A will below $SYS is no reason for
// that, as every bridge of Mosquitto has one: if it is not the client's to say, it is left out.
func (c *Connection) checkWill(p *mqtt.Connect) error {
	name := p.Will.Topic
	err := topic.ValidateName(name, c.b.limits.Load().MaxTopicLevels)
	switch {
	case err != nil:
		return c.refusedWill("the topic of the will has too many levels")
	case bytes.HasPrefix(name, queuePrefix):
		return c.refusedWill("a will goes to no queue by its name: use a topic that the queue captures")
	case bytes.HasPrefix(name, sysPrefix):
		if !isBridgeState(string(p.ClientID), name, p.Will.Payload) {
			c.leaveOutWill(p, "its topic belongs to the server")
		}
	case message.Reserved(name):
		return c.refusedWill("the topic of the will belongs to the server")
	}
	return nil
}

// refusedWill is the error for a will that the client must change. 3.1.1 has no code for the topic,
// and the client would not learn anything from a connection that closes.
func (c *Connection) refusedWill(reason string) error {
	code := mqtt.TopicNameInvalid
	if c.version != mqtt.V5 {
		code = mqtt.NotAuthorized
	}
	return &mqtt.Error{Code: code, Reason: reason}
}

func (c *Connection) leaveOutWill(p *mqtt.Connect, why string) {
	p.HasWill = false
	c.Log(slog.LevelInfo, "will left out", "client", string(p.ClientID), "topic", string(p.Will.Topic), "detail", why)
}
