package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// These limits keep a packet of many small parts from blocking its event loop. They apply before
// any part has an effect. See "Fixed limits" in docs/messaging/clients.md.
const (
	maxControlPacket    = 1 << 20 // bytes of an acknowledgement, an AUTH or a DISCONNECT
	maxUserProperties   = 1000    // per message; scanned for each receiver
	connectorProperties = 100     // extra User Properties allowed from a connector
)

var (
	errControlPacket = &mqtt.Error{Code: mqtt.PacketTooLarge, Reason: "only a PUBLISH, SUBSCRIBE or UNSUBSCRIBE may be larger than 1 MiB"}
	errProperties    = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: message.TooManyProperties}
	errResponseTopic = &mqtt.Error{Code: mqtt.TopicNameInvalid, Reason: "the Response Topic has too many levels for a responder; see limits.max_topic_levels"}
)

// mayBeLarge reports whether only limits.max_packet_size limits packets of a type.
func mayBeLarge(t mqtt.Type) bool {
	return t == mqtt.PUBLISH || t == mqtt.CONNECT || t == mqtt.SUBSCRIBE || t == mqtt.UNSUBSCRIBE
}

// checkProperties returns an error for the properties of a message or will from tenant t that
// would slow down its delivery, or disconnect a client that responds to it.
func (c *Connection) checkProperties(t tenant.ID, p *mqtt.Properties) error {
	limit := maxUserProperties
	if c.rare != nil && c.rare.connector {
		limit += connectorProperties
	}
	const minPropertyBytes = 5
	if len(p.User) > limit*minPropertyBytes && p.User.Len() > limit {
		return errProperties
	}
	if !p.Has.Contains(mqtt.PropResponseTopic) {
		return nil
	}
	const tenantLevels = 2 // a backend responds to $tenants/NAME/TOPIC
	levels := c.b.limits.Load().MaxTopicLevels
	if t != "" && levels > tenantLevels {
		levels -= tenantLevels
	}
	if topic.ValidateName(p.ResponseTopic, levels) != nil && topic.ValidateName(p.ResponseTopic, 0) == nil {
		return errResponseTopic
	}
	return nil
}
