package mqtt

import "encoding/binary"

// Suback is a SUBACK packet, the response to SUBSCRIBE (3.9). It has one reason code per topic
// filter, in the order of the filters.
//
//	| 1001 0000 | remaining length |
//	| packet identifier, two bytes |
//	| property length | properties: V5 |
//	| code | code | ...
type Suback struct {
	PacketID   uint16     // identifier of the SUBSCRIBE; never 0
	Properties Properties // may contain Reason String and User Property
	// The granted QoS or a failure code; MQTT 3.1.1 has only the failure code 0x80.
	Codes []ReasonCode
}

var (
	subackCodes = newReasonCodeSet(GrantedQoS0, GrantedQoS1, GrantedQoS2, UnspecifiedError, ImplementationSpecificError,
		NotAuthorized, TopicFilterInvalid, PacketIdentifierInUse, QuotaExceeded, SharedSubscriptionsNotSupported,
		SubscriptionIdentifiersNotSupported, WildcardSubscriptionsNotSupported) // [MQTT-3.9.3-2]
	// 3.1.1: [MQTT-3.9.3-2]
	subackCodesV311 = newReasonCodeSet(GrantedQoS0, GrantedQoS1, GrantedQoS2, UnspecifiedError)

	errNoCodes = &Error{ProtocolError, "packet contains no reason codes"}
)

// Decode parses body, the bytes after the fixed header. Decoded properties alias body, and the
// backing array of Codes is reused. It returns an [*Error] if the packet is invalid, has no reason
// codes, or has a code that is not allowed in SUBACK [MQTT-3.9.3-2].
func (s *Suback) Decode(v Version, flags byte, body []byte) error {
	s.Codes = s.Codes[:0]
	rest, err := consumeVariableHeader(v, SUBACK, flags, body, &s.PacketID, &s.Properties, ackProperties)
	if err != nil {
		return err
	}
	allowed := &subackCodesV311
	if v == V5 {
		allowed = &subackCodes
	}
	s.Codes, err = decodeReasonCodes(s.Codes, rest, allowed)
	return err
}

// decodeReasonCodes decodes all of b as reason codes, reusing the backing array of codes.
func decodeReasonCodes(codes []ReasonCode, b []byte, allowed *reasonCodeSet) ([]ReasonCode, error) {
	if len(b) == 0 {
		return codes, errNoCodes
	}
	codes = resetWithCapacity(codes, len(b))
	for _, code := range b {
		if !allowed.contains(ReasonCode(code)) {
			return codes, errReasonCode
		}
		codes = append(codes, ReasonCode(code))
	}
	return codes, nil
}

// Append appends the encoded packet to dst and returns the extended slice. Before MQTT 5.0, every
// failure code is encoded as 0x80.
func (s *Suback) Append(dst []byte, v Version) []byte {
	remaining := 2 + len(s.Codes)
	propertySize := 0
	if v == V5 {
		propertySize = s.Properties.size(ackProperties)
		remaining += varintSize(propertySize) + propertySize
	}
	dst = appendHeader(dst, SUBACK, 0, remaining)
	dst = binary.BigEndian.AppendUint16(dst, s.PacketID)
	if v == V5 {
		dst = s.Properties.append(dst, ackProperties, propertySize)
	}
	for _, code := range s.Codes {
		if v != V5 && code.IsError() {
			code = UnspecifiedError
		}
		dst = append(dst, byte(code))
	}
	return dst
}
