package mqtt

import (
	"encoding/binary"
	"math"
)

// Publish is a PUBLISH packet, which carries an application message (3.3).
//
//	| 0011 DUP QoS QoS RETAIN | remaining length |
//	| topic length, two bytes | topic |
//	| packet identifier, two bytes: QoS 1 and 2 only |
//	| property length | properties: V5 only |
//	| payload, up to the end |
type Publish struct {
	Dup        bool       // set on a retransmission; must be false for QoS 0
	QoS        byte       // 0, 1 or 2
	Retain     bool       // the RETAIN flag (3.3.1.3)
	Topic      []byte     // in MQTT 5.0, may be empty if a Topic Alias is present
	PacketID   uint16     // 0 for QoS 0
	Properties Properties // MQTT 5.0 only (3.3.2.3)
	Payload    []byte     // may be empty
}

var (
	errQoS3           = &Error{MalformedPacket, "QoS must be 0, 1 or 2"}
	errDupQoS0        = &Error{MalformedPacket, "DUP flag is set on a QoS 0 message"}
	errTopicOrAlias   = &Error{ProtocolError, "topic is empty and no topic alias is set"}
	errTopicEmptyV311 = &Error{MalformedPacket, "topic is empty"}
)

// Decode parses the flags and body, the bytes after the fixed header. Topic, Payload and the
// properties alias body. It returns an [*Error] if the packet is invalid.
//
// On success, Topic is valid UTF-8 without wildcards, control characters or non-characters, and is
// empty only if a Topic Alias is present. [MQTT-3.3.1-2] [MQTT-3.3.1-4] [MQTT-3.3.2-1]
// [MQTT-3.3.2-2]
func (p *Publish) Decode(v Version, flags byte, body []byte) error {
	p.Dup = flags&0b1000 != 0
	p.QoS = flags >> 1 & 3
	p.Retain = flags&1 != 0
	p.PacketID = 0
	if p.QoS == 3 {
		return errQoS3
	}
	if p.QoS == 0 && p.Dup {
		return errDupQoS0
	}
	topic, rest, ok := consumeBinary(body)
	if !ok {
		return errTruncated
	}
	if !plainName(topic) {
		if err := checkTopicName(topic); err != nil {
			return err
		}
	}
	p.Topic = topic
	var err error
	if p.QoS > 0 {
		if p.PacketID, rest, err = consumePacketID(rest); err != nil {
			return err
		}
	}
	if v != V5 {
		p.Properties.Reset()
		p.Payload = rest
		if len(topic) == 0 { // 3.1.1: [MQTT-4.7.3-1]
			return errTopicEmptyV311
		}
		return nil
	}
	if rest, err = p.Properties.consume(rest, publishProperties); err != nil {
		return err
	}
	if len(topic) == 0 && !p.Properties.Has.Contains(PropTopicAlias) {
		return errTopicOrAlias
	}
	p.Payload = rest
	return nil
}

// Append appends the encoded packet to dst and returns the extended slice. It panics if the topic
// or a property is longer than 65,535 bytes, or if the remaining length exceeds [MaxRemaining].
func (p *Publish) Append(dst []byte, v Version) []byte {
	remaining := 2 + len(p.Topic) + len(p.Payload)
	if p.QoS > 0 {
		remaining += 2
	}
	propertySize := 0
	if v == V5 {
		propertySize = p.Properties.size(publishProperties)
		remaining += varintSize(propertySize) + propertySize
	}
	dst = appendHeader(dst, PUBLISH, publishFlags(p.Dup, p.QoS, p.Retain), remaining)
	dst = appendBytes(dst, p.Topic)
	if p.QoS > 0 {
		dst = binary.BigEndian.AppendUint16(dst, p.PacketID)
	}
	if v == V5 {
		dst = p.Properties.append(dst, publishProperties, propertySize)
	}
	return append(dst, p.Payload...)
}

// PublishHead holds the fields of a PUBLISH that can differ between the receivers of one message.
// It is an argument to [AppendPublish] and [PublishSize]. Set Expiry to -1 for a message that does
// not expire; the zero value encodes an expiry interval of 0.
type PublishHead struct {
	Dup             bool
	QoS             byte
	Retain          bool
	PacketID        uint16   // encoded only if QoS is 1 or 2
	Alias           uint16   // Topic Alias; 0 omits it
	Expiry          int64    // Message Expiry Interval in seconds; -1 omits it
	SubscriptionIDs []uint32 // each from 1 to 268,435,455
}

// AppendPublish appends a complete PUBLISH packet to dst and returns the extended slice. It is
// intended for servers that store properties in encoded form.
//
// props holds MQTT 5.0 properties without a length prefix, as produced by
// [Properties.AppendForward]. The expiry interval, topic alias and subscription identifiers in h
// are added to them. Before MQTT 5.0, all properties are omitted. topic may be empty if h has an
// alias.
//
// AppendPublish panics if topic is longer than 65,535 bytes or the remaining length exceeds
// [MaxRemaining]. Use [PublishSize] to check first.
func AppendPublish(dst []byte, v Version, h PublishHead, topic, props, payload []byte) []byte {
	return append(AppendPublishHeader(dst, v, h, topic, props, len(payload)), payload...)
}

// AppendPublishHeader is like [AppendPublish], but omits the payload. The caller must send
// payloadSize bytes after the result.
func AppendPublishHeader(dst []byte, v Version, h PublishHead, topic, props []byte, payloadSize int) []byte {
	remaining := 2 + len(topic) + payloadSize
	if h.QoS > 0 {
		remaining += 2
	}
	propertySize := 0
	if v == V5 {
		propertySize = len(props) + h.propertySize()
		remaining += varintSize(propertySize) + propertySize
	}
	dst = appendHeader(dst, PUBLISH, publishFlags(h.Dup, h.QoS, h.Retain), remaining)
	dst = appendBytes(dst, topic)
	if h.QoS > 0 {
		dst = append(dst, byte(h.PacketID>>8), byte(h.PacketID))
	}
	if v == V5 {
		dst = appendVarint(dst, uint32(propertySize))
		dst = h.appendProperties(dst)
		dst = append(dst, props...)
	}
	return dst
}

// PublishSize returns the number of bytes that [AppendPublish] appends for a topic, properties and
// payload of the given lengths. This is the size to compare with Maximum Packet Size. If the packet
// is too large to encode, PublishSize returns math.MaxInt, which exceeds every limit.
func PublishSize(v Version, h PublishHead, topic, props, payload int) int {
	remaining := 2 + uint64(topic) + uint64(payload)
	if h.QoS > 0 {
		remaining += 2
	}
	if v == V5 {
		propertySize := uint64(props) + uint64(h.propertySize())
		if propertySize > MaxRemaining {
			return math.MaxInt
		}
		remaining += uint64(varintSize(int(propertySize))) + propertySize
	}
	if topic > 0xFFFF || remaining > MaxRemaining {
		return math.MaxInt
	}
	return 1 + varintSize(int(remaining)) + int(remaining)
}

func (h *PublishHead) propertySize() int {
	size := subscriptionIDsSize(h.SubscriptionIDs)
	if h.Expiry >= 0 {
		size += 1 + 4
	}
	if h.Alias > 0 {
		size += 1 + 2
	}
	return size
}

func (h *PublishHead) appendProperties(dst []byte) []byte {
	if h.Expiry >= 0 {
		dst = append(dst, byte(PropMessageExpiry))
		dst = binary.BigEndian.AppendUint32(dst, uint32(min(h.Expiry, math.MaxUint32)))
	}
	dst = appendSubscriptionIDs(dst, h.SubscriptionIDs)
	if h.Alias > 0 {
		dst = append(dst, byte(PropTopicAlias), byte(h.Alias>>8), byte(h.Alias))
	}
	return dst
}

func publishFlags(dup bool, qos byte, retain bool) byte {
	return bit(dup, 3) | qos<<1 | bit(retain, 0)
}
