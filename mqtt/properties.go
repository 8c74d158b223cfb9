package mqtt

import (
	"encoding/binary"
	"math/bits"
)

// Properties holds the MQTT 5.0 properties of any packet type (2.2.2). The zero value is an empty
// set.
//
// A field is valid only if Has contains its identifier. Other fields may hold stale values from a
// previously decoded packet, and Decode does not fill in the defaults noted below. Decoded byte
// slices alias the packet body.
//
// To send a property, set the field and add its identifier to Has:
//
//	p.ReceiveMaximum = 100
//	p.Has = p.Has.With(mqtt.PropReceiveMaximum)
type Properties struct {
	Has PropertySet // the properties that are present

	PayloadFormat           byte   // 0 for unspecified bytes, 1 for UTF-8 text
	MaximumQoS              byte   // 0 or 1
	RequestProblemInfo      bool   // absent means true
	RequestResponseInfo     bool   // absent means false
	RetainAvailable         bool   // absent means true
	WildcardAvailable       bool   // absent means true
	SubscriptionIDAvailable bool   // absent means true
	SharedAvailable         bool   // absent means true
	ServerKeepAlive         uint16 // in seconds
	ReceiveMaximum          uint16 // never 0; absent means 65,535
	TopicAliasMaximum       uint16 // absent means 0, which disables topic aliases
	TopicAlias              uint16 // never 0
	MessageExpiry           uint32 // in seconds
	SessionExpiry           uint32 // in seconds; 0xFFFFFFFF means never
	WillDelay               uint32 // in seconds
	MaximumPacketSize       uint32 // in bytes, never 0; absent means no limit

	ContentType      []byte // UTF-8, such as a MIME type
	ResponseTopic    []byte // topic name for the response to a request
	CorrelationData  []byte // binary; links a response to its request
	AssignedClientID []byte // UTF-8; client identifier chosen by the server
	AuthMethod       []byte // UTF-8; name of the enhanced authentication method
	AuthData         []byte // binary; requires AuthMethod
	ResponseInfo     []byte // UTF-8; basis for building a response topic
	ServerReference  []byte // UTF-8; another server for the client to use
	ReasonString     []byte // UTF-8; human-readable diagnostic text

	// SubscriptionIDs holds the Subscription Identifiers, each from 1 to 268,435,455. SUBSCRIBE has
	// at most one; PUBLISH can have any number. Decode reuses the backing array.
	SubscriptionIDs []uint32
	User            UserProperties // in packet order

	joined []byte // backs User if the user properties were not contiguous in the packet
}

// Reset removes all properties by clearing Has, SubscriptionIDs and User. The other fields keep
// stale values.
func (p *Properties) Reset() {
	if p.Has != 0 {
		p.Has = 0
		p.SubscriptionIDs = p.SubscriptionIDs[:0]
		p.User = nil
	}
}

// AddUser appends a user property and adds PropUser to Has. The restrictions of
// [UserProperties.Append] apply to key and value.
func (p *Properties) AddUser(key, value string) {
	if !p.Has.Contains(PropUser) {
		p.Has, p.User = p.Has.With(PropUser), nil
	}
	p.User = p.User.Append(key, value)
}

// consume decodes the length-prefixed properties at the start of b and returns the remaining bytes.
//
//	| property length, varint | identifier | value | identifier | value | ... |
//
// Identifiers are varints too, but every defined identifier fits in one byte.
func (p *Properties) consume(b []byte, allowed PropertySet) (rest []byte, err error) {
	if len(b) > 0 && b[0] == 0 { // fast path: no properties
		p.Reset()
		return b[1:], nil
	}
	length, rest, err := consumeVarint(b)
	if err != nil {
		return nil, err
	}
	if uint64(length) > uint64(len(rest)) {
		return nil, errPropertyLength
	}
	p.Reset()
	return rest[length:], p.decode(rest[:length:length], allowed)
}

// decode parses a sequence of properties that has no length prefix.
func (p *Properties) decode(all []byte, allowed PropertySet) error {
	repeatable := PropertySet(0).With(PropUser)
	// A PUBLISH can match several subscriptions, so it may contain more than one Subscription
	// Identifier (3.3.2.3.8). A SUBSCRIBE may contain only one.
	if allowed == publishProperties {
		repeatable = repeatable.With(PropSubscriptionID)
	}
	take := consumeString
	if allowed&forwardProperties == forwardProperties {
		take = consumeText
	}
	var users userPropertySpan
	for at := 0; at < len(all); {
		id := Property(all[at])
		if id >= propertyLimit || !allowed.Contains(id) {
			// An identifier that is unknown or not allowed in this packet type makes the packet
			// malformed (2.2.2.2).
			return malformed(id.String() + " is not allowed in this packet")
		}
		if p.Has.Contains(id) && !repeatable.Contains(id) {
			return protocolError(id.String() + " appears more than once")
		}
		p.Has = p.Has.With(id)
		rest, err := p.consumeValue(id, all[at+1:], take)
		if err != nil {
			return err
		}
		end := len(all) - len(rest)
		if id == PropUser {
			p.addEncodedUser(&users, all, at, end)
		}
		at = end
	}
	return nil
}

// consumeValue decodes the value of property id from the start of b and checks its range. If the
// value is a string, it is decoded by calling the function take.
func (p *Properties) consumeValue(id Property, b []byte, take func([]byte) (value, rest []byte, err error)) (rest []byte, err error) {
	var number uint32 // value of a numeric property
	ok := true
	switch propertyTable[id].kind {
	case kindByte, kindBool:
		var value byte
		value, rest, ok = consumeByte(b)
		if value > 1 {
			return nil, protocolError(id.String() + " must be 0 or 1")
		}
		if propertyTable[id].kind == kindByte {
			*p.byteField(id) = value
		} else {
			*p.boolField(id) = value == 1
		}
	case kindUint16:
		field := p.uint16Field(id)
		*field, rest, ok = consumeUint16(b)
		number = uint32(*field)
	case kindUint32:
		field := p.uint32Field(id)
		*field, rest, ok = consumeUint32(b)
		number = *field
	case kindVarint:
		if number, rest, err = consumeVarint(b); err != nil {
			return nil, err
		}
		p.SubscriptionIDs = append(p.SubscriptionIDs, number)
	case kindString:
		field := p.bytesField(id)
		*field, rest, err = take(b)
		if err == nil && id == PropResponseTopic {
			err = checkResponseTopic(*field)
		}
		return rest, err
	case kindBinary:
		*p.bytesField(id), rest, ok = consumeBinary(b)
	case kindPair:
		_, rest, err = take(b)
		if err == nil {
			_, rest, err = take(rest)
		}
		return rest, err
	}
	if !ok {
		return nil, errTruncated
	}
	if number == 0 && propertyTable[id].zeroForbidden {
		return nil, zeroValueError(id)
	}
	return rest, nil
}

// zeroValueError returns the error for a numeric property that must not be zero.
func zeroValueError(id Property) error {
	if id == PropTopicAlias { // has a dedicated reason code [MQTT-3.3.2-8]
		return &Error{TopicAliasInvalid, "Topic Alias must not be zero"}
	}
	return protocolError(id.String() + " must not be zero")
}

// checkResponseTopic returns an error if topic is not a valid topic name. [MQTT-3.3.2-13]
// [MQTT-3.3.2-14]
func checkResponseTopic(topic []byte) error {
	if len(topic) == 0 || !plainName(topic) && checkTopicName(topic) != nil {
		return protocolError("Response Topic is not a valid topic name")
	}
	return nil
}

// userPropertySpan is the range of the input that holds the user properties decoded so far.
type userPropertySpan struct {
	from, to int
	found    bool
	joined   bool // the properties were not contiguous and were copied to Properties.joined
}

// addEncodedUser appends one encoded user property, all[at:end], to p.User. As long as the user
// properties are contiguous in the input, p.User aliases the input; otherwise they are copied.
func (p *Properties) addEncodedUser(run *userPropertySpan, all []byte, at, end int) {
	switch {
	case !run.found:
		*run = userPropertySpan{from: at, to: end, found: true}
		p.User = all[at:end:end]
		return
	case !run.joined && run.to == at:
		run.to = end
		p.User = all[run.from:end:end]
		return
	case !run.joined:
		run.joined = true
		p.joined = append(resetWithCapacity(p.joined, len(all)), p.User...)
	}
	p.joined = append(p.joined, all[at:end]...)
	p.User = p.joined[:len(p.joined):len(p.joined)]
}

// AppendForward appends to dst the properties that a server forwards unchanged with a message, and
// returns the extended slice. These are Payload Format Indicator, Content Type, Response Topic,
// Correlation Data [MQTT-3.3.2-4] [MQTT-3.3.2-15] [MQTT-3.3.2-16] [MQTT-3.3.2-20] and the user
// properties in their original order [MQTT-3.3.2-17] [MQTT-3.3.2-18].
//
// The encoding has no length prefix. Pass it to [AppendPublish] as props, or parse it with
// [Properties.DecodeForward].
func (p *Properties) AppendForward(dst []byte) []byte {
	return p.appendSet(dst, p.Has&forwardProperties)
}

// DecodeForward replaces the properties with the ones encoded in b by [Properties.AppendForward].
// Decoded byte slices alias b. It returns an [*Error] if b is malformed or contains any other
// property.
func (p *Properties) DecodeForward(b []byte) error {
	p.Reset()
	return p.decode(b, forwardProperties)
}

// append appends size as the length prefix, followed by the properties that are both present and
// allowed.
func (p *Properties) append(dst []byte, allowed PropertySet, size int) []byte {
	return p.appendSet(appendVarint(dst, uint32(size)), p.Has&allowed)
}

// size returns the encoded size in bytes of the properties that are both present and allowed,
// excluding the length prefix.
func (p *Properties) size(allowed PropertySet) int {
	total := 0
	for set := p.Has & allowed; set != 0; set &= set - 1 {
		id := Property(bits.TrailingZeros64(uint64(set)))
		switch propertyTable[id].kind {
		case kindByte, kindBool:
			total += 1 + 1
		case kindUint16:
			total += 1 + 2
		case kindUint32:
			total += 1 + 4
		case kindVarint:
			total += subscriptionIDsSize(p.SubscriptionIDs)
		case kindString, kindBinary:
			total += 1 + 2 + len(*p.bytesField(id))
		case kindPair:
			total += len(p.User)
		}
	}
	return total
}

// appendSet appends the properties in set, in ascending order of identifier.
func (p *Properties) appendSet(dst []byte, set PropertySet) []byte {
	for ; set != 0; set &= set - 1 {
		id := Property(bits.TrailingZeros64(uint64(set)))
		switch propertyTable[id].kind {
		case kindByte:
			dst = append(dst, byte(id), *p.byteField(id))
		case kindBool:
			dst = append(dst, byte(id), bit(*p.boolField(id), 0))
		case kindUint16:
			dst = binary.BigEndian.AppendUint16(append(dst, byte(id)), *p.uint16Field(id))
		case kindUint32:
			dst = binary.BigEndian.AppendUint32(append(dst, byte(id)), *p.uint32Field(id))
		case kindVarint:
			dst = appendSubscriptionIDs(dst, p.SubscriptionIDs)
		case kindString, kindBinary:
			dst = appendBytes(append(dst, byte(id)), *p.bytesField(id))
		case kindPair:
			dst = append(dst, p.User...)
		}
	}
	return dst
}

func subscriptionIDsSize(ids []uint32) int {
	total := 0
	for _, id := range ids {
		total += 1 + varintSize(int(id))
	}
	return total
}

func appendSubscriptionIDs(dst []byte, ids []uint32) []byte {
	for _, id := range ids {
		dst = appendVarint(append(dst, byte(PropSubscriptionID)), id)
	}
	return dst
}

// The following methods return a pointer to the field that stores property id, or nil if the
// property has a different data type.

func (p *Properties) byteField(id Property) *byte {
	switch id {
	case PropPayloadFormat:
		return &p.PayloadFormat
	case PropMaximumQoS:
		return &p.MaximumQoS
	}
	return nil
}

func (p *Properties) boolField(id Property) *bool {
	switch id {
	case PropRequestProblemInfo:
		return &p.RequestProblemInfo
	case PropRequestResponseInfo:
		return &p.RequestResponseInfo
	case PropRetainAvailable:
		return &p.RetainAvailable
	case PropWildcardAvailable:
		return &p.WildcardAvailable
	case PropSubscriptionIDAvailable:
		return &p.SubscriptionIDAvailable
	case PropSharedAvailable:
		return &p.SharedAvailable
	}
	return nil
}

func (p *Properties) uint16Field(id Property) *uint16 {
	switch id {
	case PropServerKeepAlive:
		return &p.ServerKeepAlive
	case PropReceiveMaximum:
		return &p.ReceiveMaximum
	case PropTopicAliasMaximum:
		return &p.TopicAliasMaximum
	case PropTopicAlias:
		return &p.TopicAlias
	}
	return nil
}

func (p *Properties) uint32Field(id Property) *uint32 {
	switch id {
	case PropMessageExpiry:
		return &p.MessageExpiry
	case PropSessionExpiry:
		return &p.SessionExpiry
	case PropWillDelay:
		return &p.WillDelay
	case PropMaximumPacketSize:
		return &p.MaximumPacketSize
	}
	return nil
}

func (p *Properties) bytesField(id Property) *[]byte {
	switch id {
	case PropContentType:
		return &p.ContentType
	case PropResponseTopic:
		return &p.ResponseTopic
	case PropCorrelationData:
		return &p.CorrelationData
	case PropAssignedClientID:
		return &p.AssignedClientID
	case PropAuthMethod:
		return &p.AuthMethod
	case PropAuthData:
		return &p.AuthData
	case PropResponseInfo:
		return &p.ResponseInfo
	case PropServerReference:
		return &p.ServerReference
	case PropReasonString:
		return &p.ReasonString
	}
	return nil
}
