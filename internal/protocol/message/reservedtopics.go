package message

import (
	"bytes"
	"strings"
)

// These prefixes begin the topic names and filters that have a meaning to the broker.
const (
	SysPrefix      = "$SYS/"        // statistics of a node
	SharePrefix    = "$share/"      // shared subscriptions (MQTT 5.0, section 4.8.2)
	QueuePrefix    = "$queue/"      // durable queues
	StreamPrefix   = "$stream/"     // reading a queue without consuming it
	HistoryPrefix  = "$history/"    // replays of the message history
	EventPrefix    = "$events/"     // client and node events
	PresencePrefix = "$presence/"   // statuses of clients
	DeliveryPrefix = "$deliveries/" // delivery events
)

// Reserved reports whether a topic name or filter is in a namespace reserved by the server: $SYS,
// $share, $queue, $stream, $history or $CONTROL. In these namespaces, clients may publish only to
// topics that the server defines. $CONTROL is reserved because Mosquitto's tools publish commands
// to it that can contain passwords. Other topics starting with '$' are not reserved in this sense,
// because devices built for cloud services publish to $aws/... and $iothub/...
func Reserved(topic []byte) bool {
	// Keep this function short enough to be inlined.
	return len(topic) > 0 && topic[0] == '$' && hasReservedPrefix(topic)
}

func hasReservedPrefix(topic []byte) bool {
	first, _, _ := bytes.Cut(topic, []byte{'/'})
	switch string(first) {
	case "$SYS", "$share", "$queue", "$stream", "$history", "$CONTROL":
		return true
	}
	return false
}

// EndMarkerTopic is the topic of the marker that follows a client's retained messages. A client
// requests the marker by subscribing to this topic, or to one below it. The topic is reserved, so
// only the server can send it.
const EndMarkerTopic = "$SYS/retained/end"

// IsEndMarker reports whether a topic name or filter is EndMarkerTopic or a topic below it. A
// filter with wildcards is not.
func IsEndMarker(name string) bool {
	tag, ok := strings.CutPrefix(name, EndMarkerTopic)
	return ok && (tag == "" || tag[0] == '/' && !strings.ContainsAny(tag, "+#"))
}
