package mqtt

// Error describes an invalid packet. All Decode methods return errors of type *Error. After any
// such error, the network connection must be closed (4.13). Error values may be shared and must not
// be modified.
type Error struct {
	Code ReasonCode // reason code to send in CONNACK or DISCONNECT
	// Reason describes the problem, for logs and the Reason String property. It never includes
	// bytes received from the peer.
	Reason string
}

// Error returns a message of the form "mqtt: <reason code name>: <Reason>".
func (e *Error) Error() string { return "mqtt: " + e.Code.String() + ": " + e.Reason }

// Errors with fixed text are preallocated so that rejecting a packet does not allocate.
var (
	errReservedType     = &Error{MalformedPacket, "packet type 0 is reserved"}
	errReservedFlags    = &Error{MalformedPacket, "invalid reserved flags in the fixed header"}
	errLengthTooLong    = &Error{MalformedPacket, "remaining length is encoded in more than four bytes"}
	errLengthNotMinimal = &Error{MalformedPacket, "remaining length is not minimally encoded"}
	errTruncated        = &Error{MalformedPacket, "packet is truncated"}
	errTrailing         = &Error{MalformedPacket, "unexpected bytes after the last field"}
	errString           = &Error{MalformedPacket, "string is not valid UTF-8 or contains U+0000"}
	errDisallowed       = &Error{MalformedPacket, "string contains a control character or a Unicode non-character"}
	errVarint           = &Error{MalformedPacket, "variable byte integer is longer than four bytes or not minimally encoded"}
	errPropertyLength   = &Error{MalformedPacket, "property length extends beyond the end of the packet"}
	errPacketIDZero     = &Error{ProtocolError, "packet identifier is zero"}
	errReasonCode       = &Error{ProtocolError, "reason code is not allowed in this packet type"}
	errNotInV311        = &Error{ProtocolError, "packet type does not exist in MQTT 3.1.1"}
	errTopicEmpty       = &Error{ProtocolError, "topic is empty"}
	errTopicWildcard    = &Error{TopicNameInvalid, "topic name contains a wildcard character"}
	errTooLarge         = &Error{PacketTooLarge, "packet exceeds the size limit"}
)

func malformed(reason string) error { return &Error{MalformedPacket, reason} }

func protocolError(reason string) error { return &Error{ProtocolError, reason} }
