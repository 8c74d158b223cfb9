package broker

import (
	"bytes"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// sysPrefix is the prefix of the topics on which the node publishes its own status.
var sysPrefix = []byte("$SYS/")

// A bridge publishes its connection state to the topic statePrefix + client identifier +
// stateSuffix.
var statePrefix, stateSuffix = []byte("$SYS/broker/connection/"), []byte("/state")

// isBridgeState reports whether a message is a Mosquitto-style bridge notification. The payload is
// "1" when the bridge has connected, and "0" in the bridge's will message. This is the only message
// that a client may publish under $SYS. Allowing it is safe because its topic and payload are so
// restricted that clients cannot use it to exchange messages ([MQTT-4.7.2-1]).
func isBridgeState(clientID string, name, payload []byte) bool {
	rest, ok := bytes.CutPrefix(name, statePrefix)
	id, whole := bytes.CutSuffix(rest, stateSuffix)
	return ok && whole && string(id) == clientID && (string(payload) == "0" || string(payload) == "1")
}

// isOwnBridgeState reports whether p is a bridge notification about this client. The client counts
// as a bridge only if the client has a will message on the same topic.
func (c *Connection) isOwnBridgeState(p *mqtt.Publish) bool {
	client := c.client
	t, id := tenant.Split(client.id())
	if !isBridgeState(id, p.Topic, p.Payload) {
		return false
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	return client.sess.HasWillOn(t.AppendTopic(nil, p.Topic))
}

// checkWill validates the will topic of a CONNECT, and returns an error if the CONNECT must be
// refused. A CONNECT is not refused for having a will under $SYS, because every Mosquitto bridge
// sets such a will. The will is kept if it is the client's own bridge notification, and is
// discarded otherwise.
func (c *Connection) checkWill(p *mqtt.Connect) error {
	name := p.Will.Topic
	err := topic.ValidateName(name, c.b.limits.Load().MaxTopicLevels)
	switch {
	case err != nil:
		return c.invalidWillError("invalid will topic: " + c.b.limits.Load().DescribeTopicError(err))
	case bytes.HasPrefix(name, queuePrefix):
		return c.invalidWillError("a will message cannot be published directly to a queue: use a topic that matches the queue's 'capture' setting")
	case bytes.HasPrefix(name, sysPrefix):
		if !isBridgeState(string(p.ClientID), name, p.Will.Payload) {
			c.discardWill(p, "the will topic is reserved for the server")
		}
	case message.Reserved(name) || IsEventTopic(name) || isReservedForTenants(name):
		return c.invalidWillError("the will topic is reserved for the server")
	}
	return nil
}

// invalidWillError returns the error for a CONNECT with an invalid will topic. MQTT 3.1.1 has no
// code for an invalid topic, so an MQTT 3.1.1 client gets Not authorized (0x87). That code is more
// informative than a closed connection.
func (c *Connection) invalidWillError(reason string) error {
	code := mqtt.TopicNameInvalid
	if c.version != mqtt.V5 {
		code = mqtt.NotAuthorized
	}
	return &mqtt.Error{Code: code, Reason: reason}
}

func (c *Connection) discardWill(p *mqtt.Connect, why string) {
	p.HasWill = false
	c.Log(slog.LevelInfo, "will message ignored", "client", string(p.ClientID), "topic", string(p.Will.Topic), "detail", why)
}
