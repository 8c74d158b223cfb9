package mqtt

import "encoding/binary"

// Ack is a PUBACK (3.4), PUBREC (3.5), PUBREL (3.6) or PUBCOMP (3.7) packet. All four have the same
// layout:
//
//	| type | reserved flags | remaining length |
//	| packet identifier, two bytes |
//	| reason code: V5; absent when it is Success and there are no properties |
//	| property length | properties: V5; absent when there are none |
type Ack struct {
	Type       Type       // must be set before calling Decode or Append
	PacketID   uint16     // identifier of the PUBLISH; never 0
	Code       ReasonCode // always Success before MQTT 5.0
	Properties Properties // may contain Reason String and User Property
}

// NewPuback returns a PUBACK, the response to a QoS 1 PUBLISH.
func NewPuback(id uint16, code ReasonCode) Ack { return Ack{Type: PUBACK, PacketID: id, Code: code} }

// NewPubrec returns a PUBREC, the response to a QoS 2 PUBLISH.
func NewPubrec(id uint16, code ReasonCode) Ack { return Ack{Type: PUBREC, PacketID: id, Code: code} }

// NewPubrel returns a PUBREL, the response to a PUBREC.
func NewPubrel(id uint16, code ReasonCode) Ack { return Ack{Type: PUBREL, PacketID: id, Code: code} }

// NewPubcomp returns a PUBCOMP, the response to a PUBREL.
func NewPubcomp(id uint16, code ReasonCode) Ack { return Ack{Type: PUBCOMP, PacketID: id, Code: code} }

var (
	receivedCodes = newReasonCodeSet(Success, NoMatchingSubscribers, UnspecifiedError, ImplementationSpecificError, NotAuthorized,
		// [MQTT-3.4.2-1] [MQTT-3.5.2-1]
		TopicNameInvalid, PacketIdentifierInUse, QuotaExceeded, PayloadFormatInvalid)
	// [MQTT-3.6.2-1] [MQTT-3.7.2-1]
	releasedCodes = newReasonCodeSet(Success, PacketIdentifierNotFound)
)

// allows reports whether code is a valid reason code for the packet's type.
func (a *Ack) allows(code ReasonCode) bool {
	if a.Type == PUBACK || a.Type == PUBREC {
		return receivedCodes.contains(code)
	}
	return releasedCodes.contains(code)
}

// Decode parses body, the bytes after the fixed header, as the packet type in the Type field.
// Decoded properties alias body. It returns an [*Error] if the packet is invalid, for example if
// the packet identifier is zero or the reason code is not allowed for the type.
func (a *Ack) Decode(v Version, flags byte, body []byte) error {
	a.Code = Success
	a.Properties.Reset()
	if err := checkFlags(v, a.Type, flags); err != nil {
		return err
	}
	id, rest, err := consumePacketID(body)
	if err != nil {
		return err
	}
	a.PacketID = id
	if len(rest) == 0 {
		return nil
	}
	if v != V5 {
		return errTrailing
	}
	a.Code, rest = ReasonCode(rest[0]), rest[1:]
	if !a.allows(a.Code) {
		return errReasonCode
	}
	if len(rest) == 0 {
		return nil
	}
	if rest, err = a.Properties.consume(rest, ackProperties); err != nil {
		return err
	}
	if len(rest) > 0 {
		return errTrailing
	}
	return nil
}

// ShortAckSize is the size in bytes of an acknowledgement that consists of only the fixed header
// and the packet identifier.
const ShortAckSize = 4

// DecodeShort is a fast path for acknowledgements of [ShortAckSize] bytes, which are encoded
// identically in all protocol versions. If b starts with a valid one, fixed header included,
// DecodeShort sets all fields, including Type, and returns true. Otherwise it returns false and
// leaves the receiver unchanged.
func (a *Ack) DecodeShort(b []byte) bool {
	if len(b) < ShortAckSize || b[1] != 2 {
		return false
	}
	t, id := Type(b[0]>>4), binary.BigEndian.Uint16(b[2:])
	if t < PUBACK || t > PUBCOMP || b[0]&0xF != t.reservedFlags() || id == 0 {
		return false
	}
	a.Type = t
	a.PacketID = id
	a.Code = Success
	a.Properties.Reset()
	return true
}

// Append appends the shortest encoding of the packet to dst and returns the extended slice. Before
// MQTT 5.0, Code and Properties are omitted.
func (a *Ack) Append(dst []byte, v Version) []byte {
	if v != V5 || a.Properties.Has&ackProperties == 0 {
		return AppendAck(dst, v, a.Type, a.PacketID, a.Code)
	}
	propertySize := a.Properties.size(ackProperties)
	dst = appendHeader(dst, a.Type, a.Type.reservedFlags(), 2+1+varintSize(propertySize)+propertySize)
	dst = binary.BigEndian.AppendUint16(dst, a.PacketID)
	dst = append(dst, byte(a.Code))
	return a.Properties.append(dst, ackProperties, propertySize)
}

// AppendAck appends a PUBACK, PUBREC, PUBREL or PUBCOMP without properties to dst and returns the
// extended slice. The packet is 4 bytes long, or 5 bytes if v is V5 and code is not Success.
func AppendAck(dst []byte, v Version, t Type, id uint16, code ReasonCode) []byte {
	first := byte(t)<<4 | t.reservedFlags()
	if v != V5 || code == Success {
		return append(dst, first, 2, byte(id>>8), byte(id))
	}
	return append(dst, first, 3, byte(id>>8), byte(id), byte(code))
}
