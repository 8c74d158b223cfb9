package message

import "github.com/millrace-mq/millrace/mqtt"

// The reason strings for a message that is rejected as too large. A PUBACK cannot carry the reason
// code Packet too large (MQTT 5.0, 3.4.2.1). The broker sends Quota exceeded (0x97) instead, but
// that code normally indicates a temporary condition. Connectors therefore check the reason string
// to recognize that the rejection is permanent. The strings must not change, because the connectors
// of other Millrace versions check them too.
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
