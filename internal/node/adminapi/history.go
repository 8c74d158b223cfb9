package adminapi

import (
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
)

// PastMessage is a message from the message history.
type PastMessage struct {
	Time          string      `json:"time,omitempty" format:"date-time"`
	Topic         string      `json:"topic"`
	Client        string      `json:"client,omitempty" doc:"Client ID of the publisher."`
	QoS           int         `json:"qos"`
	Retain        bool        `json:"retain,omitempty"`
	Receivers     *int        `json:"receivers,omitempty" doc:"Number of destinations that the message was routed to. On the publisher's node, each subscriber and each shared subscription group counts as one destination. Each remote node that the message was routed to counts as one destination, regardless of its number of subscribers. The count is capped at 14. Omitted if unknown."`
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`

	Expires string           `json:"expires,omitempty" format:"date-time" doc:"Time at which the message expires. Omitted if it has no Message Expiry Interval."`
	Unknown history.GapCause `json:"unknown,omitempty" doc:"Reason why the topic's retained message at the requested time is unknown; see docs/messaging/history.md for the values. Only used in lists of retained messages. If this field is set, the item has no payload."`

	Sparkplug *sparkplug.Payload `json:"sparkplug,omitempty" doc:"Decoded payload, for Sparkplug B messages."`

	Position history.MessagePosition `json:"-"` // only set on the node
}

// Gap is a time range in which messages may be missing from the history.
type Gap struct {
	Since  string           `json:"since" format:"date-time"`
	Until  string           `json:"until" format:"date-time"`
	Cause  history.GapCause `json:"cause" doc:"Cause of the gap. See docs/messaging/history.md for the values."`
	Detail string           `json:"detail" doc:"Human-readable description of the cause."`
}

// PastEvent is a recorded client event that may explain whether the client received a message.
type PastEvent struct {
	Time     string `json:"time" format:"date-time"`
	Client   string `json:"client,omitempty" doc:"Client ID. Omitted if the event applies to all clients. In a 'dropped' event, this field holds the message's intended destination: a client ID, or a name such as $share/workers."`
	Kind     string `json:"kind" enum:"subscribed,unsubscribed,disconnected,resumed,dropped,unrecorded" doc:"Type of event. 'resumed' means that the client resumed its session. 'unrecorded' means that the client caused too many events, so its events in the next ten seconds may be missing."`
	Filter   string `json:"filter,omitempty" doc:"Topic filter of the subscription, as sent by the client."`
	QoS      int    `json:"qos,omitempty" doc:"QoS of the subscription."`
	NoLocal  bool   `json:"no_local,omitempty"`
	Checksum uint32 `json:"checksum,omitempty" doc:"CRC-32C of the dropped payload. It distinguishes messages with the same topic and timestamp."`
	Why      string `json:"why,omitempty" doc:"Name of the drop reason, as shown in traces and logs. For a disconnect or a reconnect, 'moved' means that only the session has moved between nodes."`
}

// RetainedAt lists the retained messages at a point in time.
type RetainedAt struct {
	Page[PastMessage]
	Gaps []Gap `json:"gaps,omitempty" doc:"Gaps in the history since the requested time. A retained message that was cleared during a gap is missing from the list."`
}

// TopicTree is a page of the topics in the message history.
type TopicTree struct {
	Page[PastTopic]
	Since string `json:"since,omitempty" format:"date-time" doc:"Timestamp of the oldest message in the history. Omitted if the history is empty."`
	Now   string `json:"now" format:"date-time" doc:"Current time on the node's clock."`
	Gaps  []Gap  `json:"gaps,omitempty" doc:"Gaps in the history up to the requested time. Topics whose only messages fall into a gap are missing from the list. Present only if the request has the 'at' parameter."`
}

// PastTopic is a node of the history's topic tree: a topic, a prefix of other topics, or both.
type PastTopic struct {
	Topic        string           `json:"topic"`
	Known        bool             `json:"known" doc:"Whether this entry is itself a topic. If false, it is only a prefix of other topics."`
	Below        int              `json:"below,omitempty" doc:"Number of subtopics that are not listed because they are deeper than the requested depth."`
	Message      *PastMessage     `json:"message,omitempty" doc:"Last message on the topic at the requested time. Omitted if the topic had no message yet, or if the message had expired or is unknown. A retained message that is older than the history has no timestamp."`
	Unknown      history.GapCause `json:"unknown,omitempty" doc:"Reason why the topic's last message at the requested time is unknown; see docs/messaging/history.md for the values. Omitted if the message is known."`
	Expired      bool             `json:"expired,omitempty" doc:"Whether the last message had expired at the requested time."`
	LastRecorded *PastMessage     `json:"last_recorded,omitempty" doc:"Last message recorded in the history before the requested time. Present only if 'unknown' or 'expired' is set, so do not treat this message as the topic's value at the requested time."`
	Omitted      int              `json:"omitted,omitempty" doc:"Payload size in bytes, if the payload was omitted from the response. Once a page holds 1 MiB of payloads, further payloads are omitted."`
}
