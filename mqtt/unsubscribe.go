package mqtt

import "encoding/binary"

// Unsubscribe is an UNSUBSCRIBE packet, which removes one or more subscriptions (3.10).
//
//	| 1010 0010 | remaining length |
//	| packet identifier, two bytes |
//	| property length | properties: V5 |
//	| filter length, two bytes | filter |   once or more
type Unsubscribe struct {
	PacketID   uint16     // never 0
	Properties Properties // may contain User Property
	Filters    [][]byte   // at least one; each is non-empty, valid UTF-8
}

// Decode parses body, the bytes after the fixed header. Filters and properties alias body, and the
// backing array of Filters is reused. It returns an [*Error] if the packet is invalid or contains
// no filter. [MQTT-3.10.1-1] [MQTT-3.10.3-1] [MQTT-3.10.3-2]
func (u *Unsubscribe) Decode(v Version, flags byte, body []byte) error {
	u.Filters = u.Filters[:0]
	rest, err := consumeVariableHeader(v, UNSUBSCRIBE, flags, body, &u.PacketID, &u.Properties, unsubscribeProperties)
	if err != nil {
		return err
	}
	if len(rest) == 0 {
		return errNoFilters
	}
	u.Filters = resetWithCapacity(u.Filters, countFilters(rest, 0))
	for len(rest) > 0 {
		var filter []byte
		if filter, rest, err = consumeFilter(rest); err != nil {
			return err
		}
		u.Filters = append(u.Filters, filter)
	}
	return nil
}

// Append appends the encoded packet to dst and returns the extended slice. It panics if a filter is
// longer than 65,535 bytes.
func (u *Unsubscribe) Append(dst []byte, v Version) []byte {
	remaining := 2
	propertySize := 0
	if v == V5 {
		propertySize = u.Properties.size(unsubscribeProperties)
		remaining += varintSize(propertySize) + propertySize
	}
	for _, filter := range u.Filters {
		remaining += 2 + len(filter)
	}
	dst = appendHeader(dst, UNSUBSCRIBE, UNSUBSCRIBE.reservedFlags(), remaining)
	dst = binary.BigEndian.AppendUint16(dst, u.PacketID)
	if v == V5 {
		dst = u.Properties.append(dst, unsubscribeProperties, propertySize)
	}
	for _, filter := range u.Filters {
		dst = appendBytes(dst, filter)
	}
	return dst
}
