package millrace

import (
	"bufio"
	"bytes"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// A Message is an MQTT application message. Only Topic is required.
type Message struct {
	Topic   string // a topic name without wildcards; $queue/NAME addresses a durable queue
	Payload []byte
	QoS     byte // 0 (at most once), 1 (at least once) or 2 (exactly once)

	// Retain makes Publish store the message as the topic's retained message. In a received
	// message, it reports that the message was retained before the subscription was created.
	Retain bool

	// The remaining fields are MQTT 5.0 properties. MQTT 3.1.1 subscribers do not receive them.

	ContentType     string
	ResponseTopic   string
	CorrelationData []byte
	// Expiry is the remaining lifetime, rounded up to whole seconds. Zero means no expiry.
	Expiry         time.Duration
	UserProperties []UserProperty
}

// A UserProperty is an MQTT 5.0 user property. A message may have several with the same key.
type UserProperty struct{ Key, Value string }

// maxRemainingLength is the size of the largest packet body that MQTT can encode.
const maxRemainingLength = 1<<28 - 1

// packet validates m and returns it as a PUBLISH packet that shares no memory with m.
func (m *Message) packet() (*mqtt.Publish, error) {
	if err := m.checkRanges(); err != nil {
		return nil, err
	}
	p := &mqtt.Publish{Topic: []byte(m.Topic), QoS: m.QoS, Retain: m.Retain, PacketID: 1, Properties: m.properties()}
	if err := topic.ValidateName(p.Topic, 0); err != nil {
		return nil, fmt.Errorf("invalid topic %q: %w", m.Topic, err)
	}
	// Validate the packet by encoding it and then decoding it as the broker will. All calls of
	// Publish share one connection, and a malformed packet would make the broker close it. The
	// round trip also copies the properties.
	encoded := p.Append(nil, mqtt.V5)
	head, body, err := mqtt.ReadPacket(bufio.NewReaderSize(bytes.NewReader(encoded), 16), 0)
	if err == nil {
		p = new(mqtt.Publish)
		err = p.Decode(mqtt.V5, head.Flags, body)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid message for topic %q: %w", m.Topic, err)
	}
	if len(m.Payload) > maxRemainingLength-len(body) {
		return nil, fmt.Errorf("message with a payload of %d bytes exceeds the MQTT limit of 256 MiB", len(m.Payload))
	}
	p.Payload = bytes.Clone(m.Payload)
	return p, nil
}

// checkRanges returns an error if a field of m cannot be encoded in a packet.
func (m *Message) checkRanges() error {
	longest := max(len(m.Topic), len(m.ContentType), len(m.ResponseTopic), len(m.CorrelationData))
	for _, u := range m.UserProperties {
		longest = max(longest, len(u.Key), len(u.Value))
	}
	switch {
	case m.QoS > 2:
		return fmt.Errorf("invalid QoS %d: must be 0, 1 or 2", m.QoS)
	case m.Expiry < 0 || m.Expiry > math.MaxUint32*time.Second:
		return fmt.Errorf("invalid expiry %v: must be between 0 and 136 years", m.Expiry)
	case longest > math.MaxUint16:
		return fmt.Errorf("topic or property of %d bytes exceeds the MQTT limit of 65535 bytes", longest)
	}
	return nil
}

func (m *Message) properties() (p mqtt.Properties) {
	if m.ContentType != "" {
		p.Has, p.ContentType = p.Has.With(mqtt.PropContentType), []byte(m.ContentType)
	}
	if m.ResponseTopic != "" {
		p.Has, p.ResponseTopic = p.Has.With(mqtt.PropResponseTopic), []byte(m.ResponseTopic)
	}
	if m.CorrelationData != nil {
		p.Has, p.CorrelationData = p.Has.With(mqtt.PropCorrelationData), m.CorrelationData
	}
	if m.Expiry > 0 {
		p.Has, p.MessageExpiry = p.Has.With(mqtt.PropMessageExpiry), uint32((m.Expiry+time.Second-1)/time.Second)
	}
	for _, u := range m.UserProperties {
		p.Has, p.User = p.Has.With(mqtt.PropUser), p.User.Append(u.Key, u.Value)
	}
	return p
}

// newMessage converts a received packet. The message shares the packet's memory.
func newMessage(p *mqtt.Publish) Message {
	props := &p.Properties
	m := Message{
		Topic: string(p.Topic), Payload: p.Payload, QoS: p.QoS, Retain: p.Retain,
		ContentType: string(props.ContentType), ResponseTopic: string(props.ResponseTopic),
		CorrelationData: slices.Clip(props.CorrelationData), Expiry: time.Duration(props.MessageExpiry) * time.Second,
	}
	for key, value := range props.User.All() {
		m.UserProperties = append(m.UserProperties, UserProperty{string(key), string(value)})
	}
	return m
}
