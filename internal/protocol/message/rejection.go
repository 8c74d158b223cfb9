package message

import "github.com/millrace-mq/millrace/mqtt"

// The reason strings for a message that is rejected as too large. A PUBACK cannot carry the reason
// code Packet too large (MQTT 5.0, 3.4.2.1). The broker sends Quota exceeded (0x97) instead, but
// that code normally indicates a temporary condition. Connectors therefore check the reason string
// to recognize that the rejection is permanent. The strings must not change, because the connectors
// of other Millrace versions check them too.
const (
	TooLargeForQueue  = "the message is larger than the queue's max_message_size"
	TooLargeToStore   = "the message is larger than can be stored"
	TooManyProperties = "the message has too many user properties"
)

// RefusedForTenant is the reason string for a message from a connector that exceeds a limit of
// its tenant. A route can serve many tenants, so it must not wait for one of them.
const RefusedForTenant = "a queue of the tenant is full, or the tenant has too many retained messages"

// IsFinalReason reports whether a connector gives up on a message after Quota exceeded (0x97) with
// the given reason string.
func IsFinalReason(reason string) bool {
	return reason == TooLargeForQueue || reason == TooLargeToStore || reason == RefusedForTenant || reason == TooManyProperties
}

// IsRejectedFinally reports whether ack is a Millrace broker's rejection with a final reason.
func IsRejectedFinally(ack *mqtt.Ack) bool {
	return ack.Code == mqtt.QuotaExceeded && IsFinalReason(string(ack.Properties.ReasonString))
}
