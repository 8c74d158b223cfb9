package broker

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// sysPrefix is the prefix of the topics on which the node publishes its own status.
var sysPrefix = []byte(message.SysPrefix)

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
