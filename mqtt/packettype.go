package mqtt

import "strconv"

// Version is an MQTT protocol version. Its value is the protocol level sent in CONNECT.
type Version byte

// The supported protocol versions. V31, which older devices still use, is handled like V311 except
// in [Connect], [Connack] and [Header.Check].
const (
	V31  Version = 3 // MQTT 3.1
	V311 Version = 4 // MQTT 3.1.1
	V5   Version = 5 // MQTT 5.0
)

// String returns "3.1", "3.1.1" or "5.0", or "level N" for an unknown protocol level.
func (v Version) String() string {
	switch v {
	case V31:
		return "3.1"
	case V311:
		return "3.1.1"
	case V5:
		return "5.0"
	}
	return "level " + strconv.Itoa(int(v))
}

// Type is a control packet type, stored in the high four bits of the packet's first byte (2.1.2).
type Type byte

// The control packet types. AUTH exists only in MQTT 5.0.
const (
	CONNECT     Type = 1
	CONNACK     Type = 2
	PUBLISH     Type = 3
	PUBACK      Type = 4
	PUBREC      Type = 5
	PUBREL      Type = 6
	PUBCOMP     Type = 7
	SUBSCRIBE   Type = 8
	SUBACK      Type = 9
	UNSUBSCRIBE Type = 10
	UNSUBACK    Type = 11
	PINGREQ     Type = 12
	PINGRESP    Type = 13
	DISCONNECT  Type = 14
	AUTH        Type = 15
)

var typeNames = [16]string{
	"RESERVED", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP",
	"SUBSCRIBE", "SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
}

// String returns the name of the packet type as written in the specification, such as "PUBLISH".
func (t Type) String() string {
	if int(t) < len(typeNames) {
		return typeNames[t]
	}
	return "TYPE " + strconv.Itoa(int(t))
}

// reservedFlags returns the required value of the low four bits of the first byte. It does not
// apply to PUBLISH, which uses these bits for DUP, QoS and RETAIN.
func (t Type) reservedFlags() byte {
	switch t {
	case PUBREL, SUBSCRIBE, UNSUBSCRIBE:
		return 0b0010
	}
	return 0
}

// checkFlags returns an error if the reserved flags do not have their required value.
// [MQTT-2.1.3-1], 3.1.1: [MQTT-2.2.2-2]
//
// In MQTT 3.1, PUBREL, SUBSCRIBE and UNSUBSCRIBE are sent with QoS 1, which is the origin of their
// reserved flags. MQTT 3.1 clients set DUP when they retransmit these packets, so DUP is accepted
// for V31.
func checkFlags(v Version, t Type, flags byte) error {
	want := t.reservedFlags()
	if flags == want || t == PUBLISH || v == V31 && want != 0 && flags == want|flagDup {
		return nil
	}
	return errReservedFlags
}

// flagDup is the DUP bit of the fixed header.
const flagDup = 1 << 3
