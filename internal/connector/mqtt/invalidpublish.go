package mqtt

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/mqtt"
)

var errTopicAlias = errors.New("the message uses a Topic Alias, but topic aliases were not negotiated")

// refuseInvalid stores an invalid PUBLISH in the connector's queue of refused messages, without its
// invalid parts, and acknowledges it. Closing the connection would only make the remote broker
// resend the PUBLISH. If the packet identifier or the payload cannot be located, refuseInvalid
// returns decodeErr, which ends the connection.
func (b *inboundBridge) refuseInvalid(ctx context.Context, head mqtt.Header, body []byte, decodeErr error) error {
	p, ok := splitPublish(b.remote.version, head.Flags, body)
	if !ok {
		return decodeErr
	}
	// Validate the topic alone by decoding it as an MQTT 3.1.1 PUBLISH at QoS 0 without a payload.
	if new(mqtt.Publish).Decode(mqtt.V311, 0, body[:2+len(p.Topic)]) != nil {
		decodeErr, p.Topic = fmt.Errorf("invalid topic %+.200q: %w", p.Topic, decodeErr), nil
	}
	return b.deadLetter(ctx, &p, decodeErr)
}

// splitPublish reads a PUBLISH without validating its topic, and keeps only its valid properties.
// It reports false if the QoS, the packet identifier or a length is invalid.
func splitPublish(v mqtt.Version, flags byte, body []byte) (p mqtt.Publish, ok bool) {
	end := skipString(body, 0)
	p.QoS = flags >> 1 & 3
	if p.QoS == 3 || end > len(body) {
		return p, false
	}
	p.Topic, body = body[2:end], body[end:]
	if p.QoS > 0 {
		if len(body) < 2 || binary.BigEndian.Uint16(body) == 0 {
			return p, false
		}
		p.PacketID, body = binary.BigEndian.Uint16(body), body[2:]
	}
	if v == mqtt.V5 {
		size, n := binary.Uvarint(body)
		if n <= 0 || size > uint64(len(body)-n) {
			return p, false
		}
		if p.Properties.DecodeForward(selectValidProperties(body[n:][:size])) != nil {
			return p, false
		}
		body = body[n:][size:]
	}
	p.Payload = body
	return p, true
}

// selectValidProperties returns the encoded properties that are valid and are forwarded with a
// message. It stops at an unknown or truncated property, whose end cannot be found.
func selectValidProperties(props []byte) (valid []byte) {
	var seen mqtt.PropertySet
	var scratch mqtt.Properties
	for len(props) > 0 {
		id, size := mqtt.Property(props[0]), measureProperty(props)
		if size > len(props) {
			break
		}
		if (id == mqtt.PropUser || !seen.Contains(id)) && scratch.DecodeForward(props[:size]) == nil {
			valid, seen = append(valid, props[:size]...), seen.With(id)
		}
		props = props[size:]
	}
	return valid
}

// measureProperty returns the size of the first property of a PUBLISH (MQTT 5.0, 3.3.2.3). The
// result exceeds len(props) if the property is unknown or truncated.
func measureProperty(props []byte) int {
	switch mqtt.Property(props[0]) {
	case mqtt.PropPayloadFormat:
		return 1 + 1
	case mqtt.PropTopicAlias:
		return 1 + 2
	case mqtt.PropMessageExpiry:
		return 1 + 4
	case mqtt.PropContentType, mqtt.PropResponseTopic, mqtt.PropCorrelationData:
		return skipString(props, 1)
	case mqtt.PropUser:
		return skipString(props, skipString(props, 1))
	case mqtt.PropSubscriptionID:
		if _, n := binary.Uvarint(props[1:]); n > 0 {
			return 1 + n
		}
	}
	return len(props) + 1
}

// skipString returns the index after the length-prefixed string at b[at:]. The result exceeds
// len(b) if the string is truncated.
func skipString(b []byte, at int) int {
	if at+2 > len(b) {
		return len(b) + 1
	}
	return at + 2 + int(binary.BigEndian.Uint16(b[at:]))
}
