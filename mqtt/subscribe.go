package mqtt

import "encoding/binary"

// Subscribe is a SUBSCRIBE packet, which creates one or more subscriptions (3.8).
//
//	| 1000 0010 | remaining length |
//	| packet identifier, two bytes |
//	| property length | properties: V5 |
//	| filter length, two bytes | filter | options |   once or more
type Subscribe struct {
	PacketID      uint16         // never 0
	Properties    Properties     // may contain Subscription Identifier and User Property
	Subscriptions []Subscription // at least one
}

// Subscription is one topic filter with its options (3.8.3.1).
//
//	  7 6      5 4              3                     2         1 0
//	| 0 0 | retain handling | retain as published | no local | QoS |    V311 has the QoS only
type Subscription struct {
	// Filter is the topic filter. Decode checks only that it is non-empty, valid UTF-8. The caller
	// must validate its syntax and report errors in the SUBACK.
	Filter            []byte
	QoS               byte // maximum QoS requested by the client: 0, 1 or 2
	NoLocal           bool // do not deliver the client's own messages
	RetainAsPublished bool // forward the publisher's RETAIN flag unchanged
	// RetainHandling controls whether retained messages are sent on subscribing: 0 means always, 1
	// only if the subscription is new, and 2 never.
	RetainHandling byte
}

// Options returns the MQTT 5.0 subscription options byte (3.8.3.1).
func (s *Subscription) Options() byte {
	return s.QoS | bit(s.NoLocal, 2) | bit(s.RetainAsPublished, 3) | s.RetainHandling<<4
}

var errNoFilters = &Error{ProtocolError, "packet contains no topic filters"}

// Decode parses body, the bytes after the fixed header. Filters and properties alias body, and the
// backing array of Subscriptions is reused. It returns an [*Error] if the packet is invalid or
// contains no filter. [MQTT-3.8.1-1] [MQTT-3.8.3-1] [MQTT-3.8.3-2]
func (s *Subscribe) Decode(v Version, flags byte, body []byte) error {
	s.Subscriptions = s.Subscriptions[:0]
	rest, err := consumeVariableHeader(v, SUBSCRIBE, flags, body, &s.PacketID, &s.Properties, subscribeProperties)
	if err != nil {
		return err
	}
	if len(rest) == 0 {
		return errNoFilters
	}
	s.Subscriptions = resetWithCapacity(s.Subscriptions, countFilters(rest, 1))
	for len(rest) > 0 {
		var subscription Subscription
		if rest, err = subscription.consume(v, rest); err != nil {
			return err
		}
		s.Subscriptions = append(s.Subscriptions, subscription)
	}
	return nil
}

func (s *Subscription) consume(v Version, b []byte) (rest []byte, err error) {
	if s.Filter, rest, err = consumeFilter(b); err != nil {
		return nil, err
	}
	options, rest, ok := consumeByte(rest)
	if !ok {
		return nil, errTruncated
	}
	s.QoS = options & 3
	s.NoLocal = options&(1<<2) != 0
	s.RetainAsPublished = options&(1<<3) != 0
	s.RetainHandling = options >> 4 & 3
	switch {
	case v != V5 && options > 2: // 3.1.1: [MQTT-3.8.3-4]
		return nil, malformed("invalid subscription options: a reserved bit is set, or the requested QoS is 3")
	case options>>6 != 0: // [MQTT-3.8.3-5]
		return nil, malformed("invalid subscription options: a reserved bit is set")
	case s.QoS == 3:
		return nil, protocolError("subscription QoS must be 0, 1 or 2")
	case s.RetainHandling == 3:
		return nil, protocolError("Retain Handling must be 0, 1 or 2")
	}
	return rest, nil
}

// consumeFilter parses a topic filter, which must not be empty [MQTT-4.7.3-1].
func consumeFilter(b []byte) (filter, rest []byte, err error) {
	filter, rest, err = consumeString(b)
	if err == nil && len(filter) == 0 {
		return nil, nil, errTopicEmpty
	}
	return filter, rest, err
}

// countFilters returns the number of filters in b, where each filter is followed by the given
// number of option bytes. It stops counting at the first malformed filter.
func countFilters(b []byte, options int) int {
	count := 0
	for {
		filter, rest, ok := consumeBinary(b)
		if !ok || len(filter) == 0 || len(rest) < options {
			return count
		}
		b = rest[options:]
		count++
	}
}

// resetWithCapacity returns an empty slice with at least the given capacity, reusing slice if it is
// large enough. Allocating the final size up front avoids repeated growth, which could allocate a
// megabyte for a 64 KiB packet.
func resetWithCapacity[T any](slice []T, room int) []T {
	if cap(slice) < room {
		return make([]T, 0, room)
	}
	return slice[:0]
}

// Append appends the encoded packet to dst and returns the extended slice. Before MQTT 5.0, the
// properties and all options except QoS are omitted. It panics if a filter is longer than 65,535
// bytes.
func (s *Subscribe) Append(dst []byte, v Version) []byte {
	remaining := 2
	propertySize := 0
	if v == V5 {
		propertySize = s.Properties.size(subscribeProperties)
		remaining += varintSize(propertySize) + propertySize
	}
	for i := range s.Subscriptions {
		remaining += 2 + len(s.Subscriptions[i].Filter) + 1
	}
	dst = appendHeader(dst, SUBSCRIBE, SUBSCRIBE.reservedFlags(), remaining)
	dst = binary.BigEndian.AppendUint16(dst, s.PacketID)
	if v == V5 {
		dst = s.Properties.append(dst, subscribeProperties, propertySize)
	}
	for i := range s.Subscriptions {
		options := s.Subscriptions[i].Options()
		if v != V5 {
			options &= 3
		}
		dst = append(appendBytes(dst, s.Subscriptions[i].Filter), options)
	}
	return dst
}
