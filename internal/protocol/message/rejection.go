package message

import "github.com/millrace-mq/millrace/mqtt"

// The reason strings for a message that is rejected as too large. A PUBACK cannot carry the reason
// code Packet too large (MQTT 5.0, 3.4.2.1). The broker sends Quota exceeded (0x97) instead, which
// normally indicates a temporary condition. Connectors, including those of other Millrace versions,
// recognize a permanent rejection by these strings, so the strings must not change.
const (
	TooLargeForQueue = "the message is larger than the queue's max_message_size"
	TooLargeToStore  = "the message is larger than can be stored"
)

// RejectedForSize reports whether ack is a Millrace broker's rejection of a message that is too
// large. Sending that message again would fail in the same way.
func RejectedForSize(ack *mqtt.Ack) bool {
	reason := string(ack.Properties.ReasonString)
	return ack.Code == mqtt.QuotaExceeded && (reason == TooLargeForQueue || reason == TooLargeToStore)
}
