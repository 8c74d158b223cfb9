package adminapi

import (
	"unicode/utf8"

	"github.com/millrace-mq/millrace/mqtt"
)

// Properties is the JSON form of the MQTT properties of a message or acknowledgement.
type Properties struct {
	PayloadFormat         string   `json:"payload_format,omitempty"` // "utf-8" or empty
	MessageExpiry         *uint32  `json:"message_expiry,omitempty"` // seconds
	ContentType           string   `json:"content_type,omitempty"`
	ResponseTopic         string   `json:"response_topic,omitempty"`
	CorrelationData       string   `json:"correlation_data,omitempty"`
	CorrelationDataBase64 []byte   `json:"correlation_data_base64,omitempty"`
	SubscriptionIDs       []uint32 `json:"subscription_ids,omitempty"`
	ReasonString          string   `json:"reason_string,omitempty"`
	User                  []User   `json:"user,omitempty"` // in order; keys may repeat
}

// User is an MQTT user property.
type User struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// PropertiesOf converts MQTT properties to their JSON form. It returns nil if there are none.
func PropertiesOf(p *mqtt.Properties) *Properties {
	if p == nil || p.Has == 0 {
		return nil
	}
	has := p.Has.Contains
	r := new(Properties)
	if has(mqtt.PropPayloadFormat) && p.PayloadFormat == 1 {
		r.PayloadFormat = "utf-8"
	}
	if has(mqtt.PropMessageExpiry) {
		r.MessageExpiry = &p.MessageExpiry
	}
	if has(mqtt.PropContentType) {
		r.ContentType = string(p.ContentType)
	}
	if has(mqtt.PropResponseTopic) {
		r.ResponseTopic = string(p.ResponseTopic)
	}
	if has(mqtt.PropCorrelationData) {
		if utf8.Valid(p.CorrelationData) {
			r.CorrelationData = string(p.CorrelationData)
		} else {
			r.CorrelationDataBase64 = p.CorrelationData
		}
	}
	if has(mqtt.PropSubscriptionID) {
		r.SubscriptionIDs = p.SubscriptionIDs
	}
	if has(mqtt.PropReasonString) {
		r.ReasonString = string(p.ReasonString)
	}
	if has(mqtt.PropUser) {
		for key, value := range p.User.All() {
			r.User = append(r.User, User{string(key), string(value)})
		}
	}
	return r
}

// TopicMessage is a message to be published to an ordinary topic.
type TopicMessage struct {
	Topic         string         `json:"topic"`
	Payload       *string        `json:"payload,omitempty"`
	PayloadBase64 []byte         `json:"payload_base64,omitempty"`
	QoS           *byte          `json:"qos,omitempty" doc:"QoS level; the default is 1. With QoS 0, the response does not confirm that the message was accepted."`
	Retain        bool           `json:"retain,omitempty"`
	Properties    *Properties    `json:"properties,omitempty"`
	Delivery      *DeliveryWatch `json:"delivery,omitempty" doc:"Asks for delivery events, which are published to $deliveries/CLIENT/ID."`
}

// DeliveryWatch asks for the delivery events of a message.
type DeliveryWatch struct {
	Client string `json:"client" doc:"ID of the client whose delivery is reported."`
	ID     string `json:"id" doc:"Your name for this delivery: a topic name of at most 128 bytes."`
}

// PublishResult is the response to a publish to a topic.
type PublishResult struct {
	Matched *bool `json:"matched,omitempty" doc:"Whether a subscription or a queue matched the topic. The subscriber may be offline. Omitted for QoS 0."`
}

// MessageBatch is a list of messages that are published in order.
type MessageBatch struct {
	Messages []TopicMessage `json:"messages" minItems:"1" maxItems:"1000"`
}

// BatchResult is the response to a MessageBatch.
type BatchResult struct {
	Results []MessageOutcome `json:"results" doc:"The outcome of each message, in the order of the request."`
}

// MessageOutcome is what became of one message of a batch.
type MessageOutcome struct {
	Outcome    string `json:"outcome" enum:"stored,no_subscriber,sent,rejected,unknown" doc:"'stored' and 'no_subscriber' mean that the broker has acknowledged the message. 'sent' is for QoS 0, which has no acknowledgement. A 'rejected' message is not delivered. An 'unknown' one may be."`
	Detail     string `json:"detail,omitempty" doc:"Why the outcome is 'rejected' or 'unknown'."`
	ReasonCode int    `json:"reason_code,omitempty" doc:"MQTT reason code of the broker's rejection."`
}

// Request is a command whose sender waits for its result.
type Request struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	QoS           *byte       `json:"qos,omitempty" minimum:"1" maximum:"2" doc:"QoS level; the default is 1."`
	Properties    *Properties `json:"properties,omitempty" doc:"The default of message_expiry is the timeout. Use reply_topic instead of response_topic to wait for a reply."`
	Wait          string      `json:"wait,omitempty" enum:"stored,acknowledged,reply" doc:"What to wait for. The default is 'reply'."`
	Client        string      `json:"client,omitempty" doc:"ID of the client that the command is for. Required to wait for 'acknowledged', and for the outcome 'queued'. Its delivery events are published too."`
	ReplyTopic    string      `json:"reply_topic,omitempty" doc:"Topic on which the device replies, for devices that cannot read a Response Topic. It serves one request at a time. By default, a topic under replies/ is generated."`
	Timeout       string      `json:"timeout,omitempty" doc:"How long to wait, at most 5m. The default is 10s."`
}

// RequestResult is the response to a Request.
type RequestResult struct {
	Outcome    string `json:"outcome" enum:"replied,acknowledged,stored,queued,no_subscriber,rejected,timed_out,unknown" doc:"After 'no_subscriber' and 'rejected', the client does not execute the command. After 'queued', it gets the command if it connects before the expiry. After 'timed_out' and 'unknown', it may have got it."`
	Detail     string `json:"detail,omitempty" doc:"Why the outcome is 'rejected', 'timed_out' or 'unknown'."`
	ReasonCode int    `json:"reason_code,omitempty" doc:"MQTT reason code of the broker's rejection."`
	DeliveryID string `json:"delivery_id,omitempty" doc:"ID in the delivery events of the command. Only set if the request names a client."`
	Reply      *Reply `json:"reply,omitempty" doc:"Only set if the outcome is 'replied'."`
}

// Reply is a device's reply to a Request.
type Reply struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Level is one level of the tree of topics that have retained messages.
type Level struct {
	Level    string `json:"level"`
	Topic    string `json:"topic" doc:"Topic path up to and including this level."`
	Retained bool   `json:"retained" doc:"Whether this exact topic has a retained message."`
	Below    bool   `json:"below" doc:"Whether there are retained messages at deeper levels."`
}

// RetainedTopic is a retained message in a list.
type RetainedTopic struct {
	Topic   string `json:"topic"`
	QoS     int    `json:"qos"`
	Bytes   int    `json:"bytes" doc:"Size of the topic, properties and payload, in bytes."`
	Time    string `json:"time,omitempty" format:"date-time" doc:"When the message was published. Omitted if it was imported, or stored by an earlier version."`
	Expires string `json:"expires,omitempty" format:"date-time"`
}

// RetainedMessage is a retained message with its payload and properties.
type RetainedMessage struct {
	RetainedTopic
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Cleared is the result of clearing retained messages.
type Cleared struct {
	Cleared int  `json:"cleared"`
	Left    bool `json:"left" doc:"Whether more matching messages may remain. If so, repeat the request."`
}
