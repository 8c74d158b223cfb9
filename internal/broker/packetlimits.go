package broker

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// A packet is handled in one turn. These limits keep a packet of many small parts from blocking its
// event loop. They apply before any part has an effect. See "Fixed limits" in
// docs/messaging/clients.md.
const (
	maxControlPacket      = 1 << 20 // bytes of a packet other than CONNECT and PUBLISH
	maxPacketFilters      = 10_000  // in a SUBSCRIBE or UNSUBSCRIBE
	maxPacketQueueFilters = 1000    // each can create a queue and a consumer group
	maxUserProperties     = 1000    // per message; scanned for each receiver
	connectorProperties   = 100     // extra User Properties allowed from a connector
)

var (
	errControlPacket = &mqtt.Error{Code: mqtt.PacketTooLarge, Reason: "only a PUBLISH may be larger than 1 MiB; divide topic filters among several packets"}
	errPacketFilters = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("the packet has more than %d topic filters; divide them among several packets", maxPacketFilters)}
	errQueueFilters  = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("the packet has more than %d queue filters; divide them among several packets", maxPacketQueueFilters)}
	errProperties    = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: message.TooManyProperties}
	errResponseTopic = &mqtt.Error{Code: mqtt.TopicNameInvalid, Reason: "the Response Topic has too many levels for a responder; see limits.max_topic_levels"}
)

// checkFilterCount returns an error for the body of a SUBSCRIBE or UNSUBSCRIBE with too many
// filters. It leaves malformed packets to the decoder.
func (c *Connection) checkFilterCount(kind mqtt.Type, body []byte) error {
	const idBytes, lengthBytes = 2, 2
	if len(body) <= maxPacketQueueFilters*lengthBytes {
		return nil
	}
	at := idBytes
	if c.version == mqtt.V5 {
		size, width := binary.Uvarint(body[at:])
		at += max(width, 0) + int(min(size, uint64(len(body))))
	}
	for filters, ofQueues := 1, 0; at+lengthBytes < len(body); filters++ {
		start := at + lengthBytes
		at = start + int(binary.BigEndian.Uint16(body[at:]))
		if kind == mqtt.SUBSCRIBE {
			if body[start] == '$' && c.b.queues != nil && c.b.queues.Has(string(body[start:min(at, len(body))])) {
				ofQueues++
			}
			at++ // the subscription options
		}
		switch {
		case filters > maxPacketFilters:
			return errPacketFilters
		case ofQueues > maxPacketQueueFilters:
			return errQueueFilters
		}
	}
	return nil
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
