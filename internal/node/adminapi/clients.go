package adminapi

import (
	"time"
)

// Client describes a connected or offline client and its session.
type Client struct {
	ID        string `json:"id"`
	Connected bool   `json:"connected"`
	User      string `json:"user,omitempty" doc:"User name that the client authenticated as."`
	Address   string `json:"address,omitempty" doc:"Remote address and port of the current or last connection."`
	Listener  string `json:"listener,omitempty"`
	Node      string `json:"node,omitempty" doc:"Node that holds the session, or that last served a client without a session. Only set in a cluster."`
	Protocol  string `json:"protocol,omitempty" enum:"3.1,3.1.1,5.0" doc:"MQTT version of the most recent connection. Omitted for an offline client without a session."`
	KeepAlive int    `json:"keep_alive,omitempty" doc:"Keep alive interval in seconds. Omitted if keep alive is disabled."`
	Since     string `json:"since,omitempty" format:"date-time" doc:"Time when the client connected or, if it is offline, when it disconnected. Omitted if unknown."`
	Reason    string `json:"reason,omitempty" example:"keep alive timeout" doc:"Cause of an offline client's last disconnect. See docs/operations/managing-clients.md for the values."`

	Issuer             string `json:"certificate_issuer,omitempty" doc:"Issuer of the client's verified certificate. For an offline client, it is known until the session's node restarts or the session moves."`
	CertificateExpires string `json:"certificate_expires,omitempty" format:"date-time" doc:"Time when that certificate expires."`

	SessionExpiry uint32 `json:"session_expiry" doc:"Session expiry interval in seconds. 4294967295 means that the session never expires. An offline client with the value 0 has no session."`
	Ends          string `json:"ends,omitempty" format:"date-time" doc:"Time when the session of an offline client expires."`
	Subscriptions int    `json:"subscriptions"`
	InFlight      int    `json:"in_flight" doc:"Number of messages sent to the client and not yet acknowledged."`
	Waiting       int    `json:"waiting" doc:"Number of queued messages not yet sent to the client."`
}

// HasSession reports whether the client is connected or has a persistent session.
func (c *Client) HasSession() bool { return c.Connected || c.SessionExpiry > 0 }

// ClientDetail extends Client with its subscriptions, pending messages and recent errors. Each list
// has at most maxDetailItems entries.
type ClientDetail struct {
	Client
	WaitingBytes        int             `json:"waiting_bytes" doc:"Memory used by the queued messages, in bytes."`
	MaxInFlight         int             `json:"max_in_flight" doc:"Maximum number of unacknowledged messages. It is the lower of the client's Receive Maximum and limits.max_inflight."`
	MaxWaiting          int             `json:"max_waiting" doc:"Maximum number of queued messages, or -1 if the queue grows while the disk has room. Set by limits.max_queued_messages or by the client's quota."`
	UnacknowledgedSince string          `json:"silent,omitempty" format:"date-time" doc:"Time since which the client has had messages in flight without acknowledging any of them."`
	Quotas              []string        `json:"quotas,omitempty" doc:"Names of the quotas that apply to the client: its own, and those of its tenant."`
	Throttled           string          `json:"throttled,omitempty" example:"quotas.sensors.client.message_rate" doc:"The rate limit that currently slows down the client's publishes. Omitted if there is none."`
	Will                *ClientMessage  `json:"will,omitempty"`
	Filters             []Subscription  `json:"filters" doc:"The first 100 subscriptions. Use /subscriptions to list all of them."`
	Messages            []ClientMessage `json:"messages" doc:"The first 100 in-flight and queued messages, oldest first."`
	Refusals            []Refusal       `json:"refusals" doc:"Recent errors and refusals for this client, on all nodes."`
	Missing             []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond. The 'refusals' list omits events recorded on these nodes."`
}

// ClientMessage describes an in-flight or queued message of a client, or its will message.
type ClientMessage struct {
	State     string `json:"state,omitempty" enum:"in_flight,waiting"`
	Topic     string `json:"topic,omitempty" doc:"Topic. Omitted if the client has received the message and only the QoS 2 handshake remains."`
	QoS       int    `json:"qos"`
	Bytes     int    `json:"bytes,omitempty" doc:"Size of the topic, properties and payload, in bytes."`
	PacketID  int    `json:"packet_id,omitempty"`
	Published string `json:"published,omitempty" format:"date-time" doc:"Timestamp of the message in the message history. Omitted if unknown."`
}

// Subscription is a subscription of a client.
type Subscription struct {
	Client            string `json:"client"`
	Filter            string `json:"filter" doc:"Topic filter, as sent by the client."`
	Group             string `json:"group,omitempty" doc:"Group name, for a shared subscription."`
	QoS               int    `json:"qos"`
	NoLocal           bool   `json:"no_local,omitempty"`
	RetainAsPublished bool   `json:"retain_as_published,omitempty"`
	RetainHandling    int    `json:"retain_handling,omitempty"`
	Identifier        uint32 `json:"id,omitempty"`
}

// Refusal describes a problem with a client and how often it has occurred. The problem is a refused
// request, a session takeover, dropped messages, or messages that the client rejected.
type Refusal struct {
	Client  string `json:"client,omitempty" doc:"Client ID. Omitted if the connection had not sent one."`
	Address string `json:"address,omitempty" doc:"IP address. For IPv6, only the first 64 bits."`
	What    string `json:"what" example:"publish refused" doc:"Type of event. 'connect refused', 'publish refused' and 'subscribe refused': the broker rejected a CONNECT, PUBLISH or SUBSCRIBE packet. 'connection refused': the broker closed the connection because of a client error. 'session taken over': another connection used the same client ID. 'access revoked': the broker disconnected a client that could no longer log in. 'TLS handshake failed': the connection ended before it could send a client ID. 'messages dropped': the broker discarded messages. 'messages rejected': a queue consumer rejected messages. 'nothing acknowledged': the client has stopped acknowledging messages."`
	Code    int    `json:"code" doc:"MQTT 5.0 reason code."`
	Reason  string `json:"reason" doc:"Name of the reason code."`
	Drop    string `json:"drop_reason,omitempty" doc:"Reason why messages were dropped. The values match the 'reason' label of millrace_messages_dropped_total. For dropped messages, the 'client' field holds their intended destination: a client ID, or a name such as $queue/jobs."`
	About   string `json:"about,omitempty" doc:"Topic or topic filter involved the last time that this event occurred."`
	Detail  string `json:"detail,omitempty" doc:"Additional details that were not sent to the client. Omitted for a tenant's API key."`
	Times   uint64 `json:"times"`
	First   string `json:"first" format:"date-time"`
	Last    string `json:"last" format:"date-time"`
	Node    string `json:"node,omitempty" doc:"Node that recorded the event. Only set in a cluster."`
}

// Usage is the quota usage of a client, a user, or all clients that a quota matches.
type Usage struct {
	Key         string `json:"key" doc:"Sort key of the entry, used for pagination."`
	Quota       string `json:"quota" doc:"Name of the quota, as defined in the 'quotas' section of the configuration."`
	Scope       string `json:"scope" enum:"client,user,tenant,together" doc:"Whether the entry covers one client, one user, one tenant, or all clients of the quota together."`
	Name        string `json:"name,omitempty" doc:"Client ID or user name. Omitted for anonymous clients."`
	Connections int    `json:"connections"`
	Behind      int64  `json:"behind" doc:"How far publishing exceeds the rate limit, expressed as the pause (in milliseconds) needed to get back within the limit. While this value is above 1000, the broker stops reading from the affected connections."`
}

// EndedConnection describes a past connection of a client.
type EndedConnection struct {
	Since   string `json:"since" format:"date-time" doc:"Time when the client connected."`
	Until   string `json:"until" format:"date-time" doc:"Time when the connection ended."`
	Reason  string `json:"reason" example:"keep alive timeout" doc:"Cause of the disconnect. See docs/operations/managing-clients.md for the values."`
	Address string `json:"address,omitempty" doc:"Remote address and port. Omitted if unknown."`
	Node    string `json:"node,omitempty" doc:"Node that served the connection. Only set in a cluster."`
}

// SessionMessage is a message that a client has not acknowledged yet.
type SessionMessage struct {
	ID            string      `json:"id" doc:"Identifies the message within its session."`
	State         string      `json:"state" enum:"waiting,in_flight" doc:"Only a waiting message can be canceled. One that is in flight has been sent."`
	Topic         string      `json:"topic"`
	QoS           int         `json:"qos"`
	Expires       string      `json:"expires,omitempty" format:"date-time"`
	Published     string      `json:"published,omitempty" format:"date-time" doc:"Timestamp of the message in the message history. Omitted if unknown."`
	DeliveryID    string      `json:"delivery_id,omitempty" doc:"Set if the publisher has asked for this client's delivery events."`
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// ExplainQuery selects a client, or a message in the history, to explain.
type ExplainQuery struct {
	NodeParam
	Client  string    `query:"client" doc:"Client ID, IP address, or a destination such as $queue/NAME. With a selected message, only this subscriber."`
	Topic   string    `query:"topic" doc:"Whether messages on this topic would reach the client. Ignored with a selected message."`
	Filter  string    `query:"filter" doc:"Select the latest message that matches this topic filter."`
	At      time.Time `query:"at" doc:"Select the message that was published closest to this time."`
	Payload string    `query:"payload" doc:"Select the latest message whose payload contains this text."`
}

// SelectsMessage reports whether q is about a past message.
func (q *ExplainQuery) SelectsMessage() bool {
	return q.Filter != "" || q.Payload != "" || !q.At.IsZero()
}

// Findings is the response to an ExplainQuery.
type Findings struct {
	Findings  []string          `json:"findings" doc:"Sentences for a person to read. Their wording can change."`
	Receivers []ReceiverOutcome `json:"receivers,omitempty" doc:"For a selected message, the outcome for each matching subscription."`
}

// ReceiverOutcome is the result of delivering a message to one subscriber.
type ReceiverOutcome struct {
	Client  string `json:"client"`
	Filter  string `json:"filter"`
	Outcome string `json:"outcome" doc:"From a recorded event: later, denied, dropped, unacknowledged or rejected. From the client's session: in_flight or waiting. From the absence of such facts: acknowledged, sent, own, away or shared. Otherwise unknown."`
	Detail  string `json:"detail"`
}
