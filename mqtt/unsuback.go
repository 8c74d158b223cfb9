package mqtt

import "encoding/binary"

// Unsuback is an UNSUBACK packet, the response to UNSUBSCRIBE (3.11). In MQTT 5.0 it has one reason
// code per topic filter.
//
//	| 1011 0000 | remaining length |
//	| packet identifier, two bytes |
//	| property length | properties | code | code | ...   V5 only
type Unsuback struct {
	PacketID   uint16       // identifier of the UNSUBSCRIBE; never 0
	Properties Properties   // may contain Reason String and User Property
	Codes      []ReasonCode // in the order of the filters; empty before MQTT 5.0
}

// unsubackCodes is the set of reason codes allowed in UNSUBACK [MQTT-3.11.3-2].
var unsubackCodes = newReasonCodeSet(Success, NoSubscriptionExisted, UnspecifiedError, ImplementationSpecificError, NotAuthorized,
	TopicFilterInvalid, PacketIdentifierInUse)

// Decode parses body, the bytes after the fixed header. Decoded properties alias body, and the
// backing array of Codes is reused. It returns an [*Error] if the packet is invalid or has a code
// that is not allowed in UNSUBACK [MQTT-3.11.3-2].
func (u *Unsuback) Decode(v Version, flags byte, body []byte) error {
	u.Codes = u.Codes[:0]
	rest, err := consumeVariableHeader(v, UNSUBACK, flags, body, &u.PacketID, &u.Properties, ackProperties)
	if err != nil {
		return err
	}
	if v != V5 {
		if len(rest) > 0 {
			return errTrailing
		}
		return nil
	}
	u.Codes, err = decodeReasonCodes(u.Codes, rest, &unsubackCodes)
	return err
}

// Append appends the encoded packet to dst and returns the extended slice. Before MQTT 5.0, Codes
// and Properties are omitted.
func (u *Unsuback) Append(dst []byte, v Version) []byte {
	if v != V5 {
		return append(dst, byte(UNSUBACK)<<4, 2, byte(u.PacketID>>8), byte(u.PacketID))
	}
	propertySize := u.Properties.size(ackProperties)
	dst = appendHeader(dst, UNSUBACK, 0, 2+varintSize(propertySize)+propertySize+len(u.Codes))
	dst = binary.BigEndian.AppendUint16(dst, u.PacketID)
	dst = u.Properties.append(dst, ackProperties, propertySize)
	for _, code := range u.Codes {
		dst = append(dst, byte(code))
	}
	return dst
}
