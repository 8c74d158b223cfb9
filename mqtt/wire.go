package mqtt

import "encoding/binary"

// This file implements the data types of section 1.5. Each consume function parses one value from
// the start of b and returns it with the remaining bytes; ok is false if b is too short.
//
//	two byte integer    | high | low |
//	four byte integer   | high | ... | low |
//	string and binary   | length, two bytes | length bytes |
//	variable integer    | 1xxxxxxx | ... | 0xxxxxxx |   lowest seven bits first, 4 bytes at most

func consumeByte(b []byte) (value byte, rest []byte, ok bool) {
	if len(b) < 1 {
		return 0, nil, false
	}
	return b[0], b[1:], true
}

func consumeUint16(b []byte) (value uint16, rest []byte, ok bool) {
	if len(b) < 2 {
		return 0, nil, false
	}
	return binary.BigEndian.Uint16(b), b[2:], true
}

func consumeUint32(b []byte) (value uint32, rest []byte, ok bool) {
	if len(b) < 4 {
		return 0, nil, false
	}
	return binary.BigEndian.Uint32(b), b[4:], true
}

// consumeBinary parses length-prefixed bytes. The capacity of value equals its length, so appending
// to it cannot overwrite the rest of the packet.
func consumeBinary(b []byte) (value, rest []byte, ok bool) {
	if len(b) < 2 {
		return nil, nil, false
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	if len(b) < end {
		return nil, nil, false
	}
	return b[2:end:end], b[end:], true
}

// consumeString parses a length-prefixed string and validates it with ValidUTF8. [MQTT-1.5.4-1]
// [MQTT-1.5.4-2]
func consumeString(b []byte) (value, rest []byte, err error) {
	value, rest, ok := consumeBinary(b)
	if !ok {
		return nil, nil, errTruncated
	}
	if !ValidUTF8(value) {
		return nil, nil, errString
	}
	return value, rest, nil
}

// consumeText parses a string that will be forwarded to other clients and validates it with
// checkText.
func consumeText(b []byte) (value, rest []byte, err error) {
	value, rest, ok := consumeBinary(b)
	if !ok {
		return nil, nil, errTruncated
	}
	return value, rest, checkText(value)
}

// consumePacketID parses a packet identifier, which must not be zero. [MQTT-2.2.1-3] [MQTT-2.2.1-4]
func consumePacketID(b []byte) (id uint16, rest []byte, err error) {
	id, rest, ok := consumeUint16(b)
	if !ok {
		return 0, nil, errTruncated
	}
	if id == 0 {
		return 0, nil, errPacketIDZero
	}
	return id, rest, nil
}

// consumeVariableHeader parses the variable header of SUBSCRIBE, SUBACK, UNSUBSCRIBE or UNSUBACK:
// the packet identifier and, for V5, the properties. It also validates the fixed header flags.
func consumeVariableHeader(v Version, t Type, flags byte, b []byte, id *uint16, p *Properties, allowed PropertySet) (rest []byte, err error) {
	p.Reset()
	if err := checkFlags(v, t, flags); err != nil {
		return nil, err
	}
	*id, rest, err = consumePacketID(b)
	if err != nil || v != V5 {
		return rest, err
	}
	return p.consume(rest, allowed)
}

// consumeVarint parses a variable byte integer, which must be minimally encoded [MQTT-1.5.5-1].
func consumeVarint(b []byte) (value uint32, rest []byte, err error) {
	for i := range 4 {
		if i >= len(b) {
			return 0, nil, errTruncated
		}
		value |= uint32(b[i]&0x7F) << (7 * i)
		if b[i] < 0x80 {
			if b[i] == 0 && i > 0 {
				return 0, nil, errVarint
			}
			return value, b[i+1:], nil
		}
	}
	return 0, nil, errVarint
}

// varintSize returns how many bytes appendVarint writes for n.
func varintSize(n int) int {
	switch {
	case n < 1<<7:
		return 1
	case n < 1<<14:
		return 2
	case n < 1<<21:
		return 3
	}
	return 4
}

func appendVarint(dst []byte, n uint32) []byte {
	for n >= 0x80 {
		dst = append(dst, byte(n)|0x80)
		n >>= 7
	}
	return append(dst, byte(n))
}

// appendBytes appends value with a two-byte length prefix. It panics if value is longer than 65,535
// bytes.
func appendBytes(dst, value []byte) []byte {
	dst = appendLength(dst, len(value))
	return append(dst, value...)
}

func appendLength(dst []byte, n int) []byte {
	if n > 0xFFFF {
		panic(errTooLarge)
	}
	return binary.BigEndian.AppendUint16(dst, uint16(n))
}

// bit returns 1<<position if set is true, and 0 otherwise.
func bit(set bool, position uint) byte {
	if set {
		return 1 << position
	}
	return 0
}
