package mqtt

// Connack is a CONNACK packet, the server's response to CONNECT (3.2).
//
//	| 0010 0000 | remaining length |
//	| 0000000 session-present | reason code (V5) or return code (V311) |
//	| property length | properties: V5 |
type Connack struct {
	SessionPresent bool // the server resumed an existing session
	// Before MQTT 5.0, sent as one of six return codes; see ReasonCode.ConnackV311.
	Code       ReasonCode
	Properties Properties // MQTT 5.0 only (3.2.2.3)
}

// connackCodes is the set of reason codes allowed in CONNACK [MQTT-3.2.2-8].
var connackCodes = newReasonCodeSet(Success, UnspecifiedError, MalformedPacket, ProtocolError, ImplementationSpecificError,
	UnsupportedProtocolVersion, ClientIdentifierNotValid, BadUserNameOrPassword, NotAuthorized, ServerUnavailable, ServerBusy,
	Banned, BadAuthenticationMethod, TopicNameInvalid, PacketTooLarge, QuotaExceeded, PayloadFormatInvalid,
	RetainNotSupported, QoSNotSupported, UseAnotherServer, ServerMoved, ConnectionRateExceeded)

// Decode parses body, the bytes after the fixed header. Decoded properties alias body. An MQTT 3.1
// or 3.1.1 return code is converted to the equivalent reason code. Decode returns an [*Error] if
// the packet is invalid.
func (c *Connack) Decode(v Version, flags byte, body []byte) error {
	c.Properties.Reset()
	if err := checkFlags(v, CONNACK, flags); err != nil {
		return err
	}
	if len(body) < 2 {
		return errTruncated
	}
	present := body[0]
	if v == V31 {
		present = 0 // MQTT 3.1 reserves the whole byte
	}
	if present > 1 { // [MQTT-3.2.2-1]
		return malformed("a reserved Connect Acknowledge flag is set")
	}
	c.SessionPresent, c.Code = present == 1, ReasonCode(body[1])
	rest := body[2:]
	if v != V5 {
		if int(c.Code) >= len(connackFromV311) {
			return errReasonCode
		}
		c.Code = connackFromV311[c.Code]
	} else {
		if !connackCodes.contains(c.Code) {
			return errReasonCode
		}
		var err error
		if rest, err = c.Properties.consume(rest, connackProperties); err != nil {
			return err
		}
		if err := c.Properties.checkAuth(); err != nil {
			return err
		}
	}
	if len(rest) > 0 {
		return errTrailing
	}
	if c.SessionPresent && c.Code != Success { // [MQTT-3.2.2-6]
		return protocolError("Session Present is set although the connection was refused")
	}
	return nil
}

// Append appends the encoded packet to dst and returns the extended slice. The Session Present flag
// is set only if Code is Success [MQTT-3.2.2-6], and never for V31, which reserves that bit. Before
// MQTT 5.0, Code is converted with [ReasonCode.ConnackV311].
func (c *Connack) Append(dst []byte, v Version) []byte {
	present := bit(c.SessionPresent && c.Code == Success && v != V31, 0)
	if v != V5 {
		return append(dst, byte(CONNACK)<<4, 2, present, c.Code.ConnackV311())
	}
	propertySize := c.Properties.size(connackProperties)
	dst = appendHeader(dst, CONNACK, 0, 2+varintSize(propertySize)+propertySize)
	dst = append(dst, present, byte(c.Code))
	return c.Properties.append(dst, connackProperties, propertySize)
}
