package message

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/mqtt"
)

// A message's path records the brokers that it has passed through, so that connectors can detect
// loops. The path is stored in user properties, two per hop, because other brokers would not
// forward it in any other form.
//
// Clients of those brokers can see the path. Some clients copy all user properties of a request
// into the reply, so the reply would appear to have taken the same path. Each hop therefore has a
// seal, a checksum that ties the path to the original message. A seal is not a signature, but
// forging one affects only the forger's own message.
const (
	// ViaProperty names a broker from which a connector forwarded the message. Its value is the
	// first part of that broker's identity, or a name if the broker reports no identity. A message
	// has one such property per hop, in the order of the hops.
	ViaProperty = pathPrefix + "via"
	// SealProperty holds the seal of one hop: three CRC-32C checksums, written as 24 hexadecimal
	// digits. They cover the payload, the topic before the hop and the topic after the hop.
	SealProperty = pathPrefix + "seal"
	// RouteProperty identifies a local route that the message has passed. Unlike the brokers in
	// ViaProperty, routes stay in the path when a route derives a new message from it.
	RouteProperty = pathPrefix + "route"

	pathPrefix = "millrace-"
	sumDigits  = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encodedProperty is one property of Message.Props. Only a user property has a key and a value.
type encodedProperty struct{ whole, key, value []byte }

func (p *encodedProperty) isVia() bool   { return string(p.key) == ViaProperty }
func (p *encodedProperty) isSeal() bool  { return string(p.key) == SealProperty }
func (p *encodedProperty) isRoute() bool { return string(p.key) == RouteProperty }
func (p *encodedProperty) isPath() bool  { return p.isVia() || p.isSeal() || p.isRoute() }

// splitProperties returns an iterator over encoded properties. Malformed trailing bytes are yielded
// as one property.
func splitProperties(props []byte) iter.Seq[encodedProperty] {
	return func(yield func(encodedProperty) bool) {
		for rest := props; len(rest) > 0; {
			var p encodedProperty
			after := rest[1:]
			switch mqtt.Property(rest[0]) {
			case mqtt.PropPayloadFormat:
				after = after[min(1, len(after)):]
			case mqtt.PropUser:
				p.key, after = CutString(after)
				p.value, after = CutString(after)
			default: // Content Type, Response Topic and Correlation Data
				_, after = CutString(after)
			}
			p.whole, rest = rest[:len(rest)-len(after)], after
			if !yield(p) {
				return
			}
		}
	}
}

// CutString splits a length-prefixed string from the start of b. Both results are nil if b is too
// short.
func CutString(b []byte) (s, rest []byte) {
	if len(b) < 2 {
		return nil, nil
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	if end > len(b) {
		return nil, nil
	}
	return b[2:end], b[end:]
}

// PathSize returns the number of bytes that the loop-detection path occupies in the encoded
// properties, or 0 if they have no path.
func PathSize(props []byte) (size int) {
	if !bytes.Contains(props, []byte(pathPrefix)) {
		return 0
	}
	for p := range splitProperties(props) {
		if p.isPath() {
			size += len(p.whole)
		}
	}
	return size
}

// ReadPath reads the loop-detection path in the encoded properties. It returns the brokers that the
// path lists, in order, and the number of hops. There can be more hops than brokers, because a hop
// still counts if its broker name was removed and only its seal (SealProperty) remains. The
// returned slices alias props.
func ReadPath(props []byte) (brokers [][]byte, hops int) {
	if !bytes.Contains(props, []byte(pathPrefix)) {
		return nil, 0
	}
	for p := range splitProperties(props) {
		if p.isVia() {
			brokers = append(brokers, p.value)
		} else if p.isSeal() {
			hops++
		}
	}
	return brokers, max(hops, len(brokers))
}

// AppendWithoutPath appends the encoded properties to dst, omitting the loop-detection path. dst
// may be props[:0].
func AppendWithoutPath(dst, props []byte) []byte { return appendWithoutVia(dst, props, false) }

// SetContentType replaces the Content Type in the encoded properties. It modifies props in place
// and returns the result.
func SetContentType(props []byte, contentType string) []byte {
	kept := props[:0]
	for p := range splitProperties(props) {
		if mqtt.Property(p.whole[0]) != mqtt.PropContentType {
			kept = append(kept, p.whole...)
		}
	}
	kept = binary.BigEndian.AppendUint16(append(kept, byte(mqtt.PropContentType)), uint16(len(contentType)))
	return append(kept, contentType...)
}

// RemoveUserProperties removes the user properties with the given names from props, in place.
func RemoveUserProperties(props []byte, names ...string) []byte {
	kept := props[:0]
	for p := range splitProperties(props) {
		if !slices.Contains(names, string(p.key)) {
			kept = append(kept, p.whole...)
		}
	}
	return kept
}

// FindResponseTopic returns the Response Topic in the encoded properties and its offset, or nil.
func FindResponseTopic(props []byte) (name []byte, at int) {
	for p := range splitProperties(props) {
		if mqtt.Property(p.whole[0]) == mqtt.PropResponseTopic {
			name, _ = CutString(p.whole[1:])
			return name, at + 3
		}
		at += len(p.whole)
	}
	return nil, 0
}

func appendWithoutVia(dst, props []byte, keepSeals bool) []byte {
	for p := range splitProperties(props) {
		if !p.isPath() || keepSeals && !p.isVia() {
			dst = append(dst, p.whole...)
		}
	}
	return dst
}

// AppendHop adds one hop to the loop-detection path in the encoded properties. The message is
// leaving the given broker. The parameter from is the message's topic before the hop, and the
// parameter to is its topic after the hop. The hop's seal covers both topics and the payload.
func AppendHop(props []byte, broker string, from, to, payload []byte) []byte {
	return appendSeal(mqtt.UserProperties(props).Append(ViaProperty, broker), from, to, payload)
}

// ReadRoutes returns the local routes in the loop-detection path of the encoded properties.
func ReadRoutes(props []byte) (routes []string) {
	for p := range splitProperties(props) {
		if p.isRoute() {
			routes = append(routes, string(p.value))
		}
	}
	return routes
}

// AppendRoute appends to dst the properties of a message that a local route derives from a message
// with the properties props. The new message has passed no broker, so a bridge may send it to the
// broker that the original came from. It keeps the routes of the original, and adds the given one.
// The other parameters are those of AppendHop.
func AppendRoute(dst, props []byte, route string, from, to, payload []byte) []byte {
	for p := range splitProperties(props) {
		if !p.isVia() && !p.isSeal() {
			dst = append(dst, p.whole...)
		}
	}
	return appendSeal(mqtt.UserProperties(dst).Append(RouteProperty, route), from, to, payload)
}

func appendSeal(props, from, to, payload []byte) []byte {
	var seal [3 * sumDigits]byte
	for i, b := range [...][]byte{payload, from, to} {
		sum := computeSum(b)
		copy(seal[i*sumDigits:], sum[:])
	}
	return mqtt.UserProperties(props).Append(SealProperty, string(seal[:]))
}

func computeSum(b []byte) (digits [sumDigits]byte) {
	var sum [4]byte
	binary.BigEndian.PutUint32(sum[:], crc32.Checksum(b, castagnoli))
	hex.Encode(digits[:], sum[:])
	return digits
}

// VerifyPath checks whether the loop-detection path in props really belongs to the message that
// carries it. The parameter from is the topic on which the message was received, and the parameter
// to is the topic on which it is published. VerifyPath modifies props in place and returns the
// result:
//   - If a seal matches the payload and either topic, the path is kept.
//   - If seals match only the payload, the message is a reply or another broker has rewritten its
//     topic. The broker names are removed so that the message is forwarded. The seals and local
//     routes are kept so that a real loop is detected on its next round or reaches the hop limit.
//   - If no seal matches the payload, the message is new and the path is removed.
func VerifyPath(props, from, to, payload []byte) []byte {
	if PathSize(props) == 0 {
		return props
	}
	payloadSum, fromSum, toSum := computeSum(payload), computeSum(from), computeSum(to)
	samePayload := false
	for p := range splitProperties(props) {
		if !p.isSeal() {
			continue
		}
		if len(p.value) != 3*sumDigits || [sumDigits]byte(p.value) != payloadSum {
			continue
		}
		samePayload = true
		for at := sumDigits; at < len(p.value); at += sumDigits {
			if sum := [sumDigits]byte(p.value[at:]); sum == fromSum || sum == toSum {
				return props
			}
		}
	}
	return appendWithoutVia(props[:0], props, samePayload)
}
