package wire

import (
	"encoding/hex"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The control packet types of both versions.
const (
	CONNECT     = 1
	CONNACK     = 2
	PUBLISH     = 3
	PUBACK      = 4
	PUBREC      = 5
	PUBREL      = 6
	PUBCOMP     = 7
	SUBSCRIBE   = 8
	SUBACK      = 9
	UNSUBSCRIBE = 10
	UNSUBACK    = 11
	PINGREQ     = 12
	PINGRESP    = 13
	DISCONNECT  = 14
	AUTH        = 15
)

// The protocol levels: 3.1.1 and 5.0.
const (
	V311 = 4
	V5   = 5
)

var typeNames = [16]string{
	"RESERVED", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP",
	"SUBSCRIBE", "SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
}

// TypeName returns the name of a packet type as written in the specifications.
func TypeName(t byte) string { return typeNames[t&0x0f] }

// Packet is a packet received from the server. Fields that do not apply to its type are zero. Raw
// holds the complete encoded packet.
type Packet struct {
	Type    byte
	Flags   byte // the low four bits of the first byte
	Raw     []byte
	ID      uint16 // packet identifier
	Code    byte   // return or reason code; 0 if an MQTT 5.0 packet omits it
	HasCode bool   // the packet contains a reason code
	Present byte   // CONNACK: the acknowledge flags byte
	Topic   string
	Payload []byte
	Codes   []byte // reason codes of a SUBACK or UNSUBACK
	Props   Props
	HasProp bool // the packet contains a property length
}

// QoS returns the QoS of a PUBLISH.
func (p Packet) QoS() byte { return p.Flags >> 1 & 3 }

// Dup returns the DUP flag of a PUBLISH.
func (p Packet) Dup() bool { return p.Flags&8 != 0 }

// Retain returns the RETAIN flag of a PUBLISH.
func (p Packet) Retain() bool { return p.Flags&1 != 0 }

// String formats the packet as one line of a transcript.
func (p Packet) String() string {
	var b strings.Builder
	b.WriteString(TypeName(p.Type))
	switch p.Type {
	case CONNACK:
		fmt.Fprintf(&b, " flags=%#02x code=%#02x", p.Present, p.Code)
	case PUBLISH:
		fmt.Fprintf(&b, " qos=%d dup=%t retain=%t id=%d topic=%.60q payload=%.60q", p.QoS(), p.Dup(), p.Retain(), p.ID, p.Topic, p.Payload)
	case PUBACK, PUBREC, PUBREL, PUBCOMP:
		fmt.Fprintf(&b, " id=%d code=%#02x", p.ID, p.Code)
	case SUBACK, UNSUBACK:
		fmt.Fprintf(&b, " id=%d codes=%#02x", p.ID, p.Codes)
	case DISCONNECT, AUTH:
		fmt.Fprintf(&b, " code=%#02x", p.Code)
	}
	if len(p.Props) > 0 {
		fmt.Fprintf(&b, " %v", p.Props)
	}
	return b.String()
}

// Parse decodes one complete packet of a type that a server may send. It is strict: missing or
// trailing bytes and invalid strings are an error.
func Parse(version byte, raw []byte) (p Packet, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%s packet does not parse (%v): %s", TypeName(raw[0]>>4), r, hex.EncodeToString(raw))
		}
	}()
	p = Packet{Type: raw[0] >> 4, Flags: raw[0] & 0x0f, Raw: raw}
	if invalid := p.Type != PUBLISH && p.Flags != 0; invalid && p.Type != PUBREL || p.Type == PUBREL && p.Flags != 2 {
		return p, fmt.Errorf("%s with reserved flags %#x", TypeName(p.Type), p.Flags)
	}
	r := reader{b: raw[1:]}
	if n := r.varint(); n != len(r.b) {
		return p, fmt.Errorf("remaining length %d, but %d bytes follow", n, len(r.b))
	}
	p.body(&r, version)
	if len(r.b) != 0 {
		return p, fmt.Errorf("%d trailing bytes in %s: %s", len(r.b), TypeName(p.Type), hex.EncodeToString(raw))
	}
	return p, p.checkText()
}

// checkText returns an error if the topic or a string property contains invalid UTF-8, a control
// character or a non-character. A receiver may treat such a packet as malformed (1.5.4).
func (p *Packet) checkText() error {
	if p.Type == PUBLISH && (strings.ContainsAny(p.Topic, "+#") || p.Topic == "" && !p.Props.Has(TopicAlias)) {
		return fmt.Errorf("PUBLISH with the invalid topic %q", p.Topic)
	}
	all := []string{p.Topic}
	for _, prop := range p.Props {
		if prop.ID != CorrelationData && prop.ID != AuthData {
			all = append(all, prop.Key, prop.Text)
		}
	}
	for _, s := range all {
		if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Noncharacter_Code_Point) }) {
			return fmt.Errorf("%s with the invalid string %.200q", TypeName(p.Type), s)
		}
	}
	return nil
}

func (p *Packet) body(r *reader, version byte) {
	v5 := version == V5
	switch p.Type {
	case CONNACK:
		p.Present, p.Code, p.HasCode = r.byte(), r.byte(), true
		if v5 {
			p.props(r)
		}
	case PUBLISH:
		p.Topic = r.text()
		if p.QoS() > 0 {
			p.ID = r.uint16()
		}
		if v5 {
			p.props(r)
		}
		p.Payload = r.rest()
	case PUBACK, PUBREC, PUBREL, PUBCOMP:
		p.ID = r.uint16()
		p.tail(r, v5)
	case SUBACK:
		p.ID = r.uint16()
		if v5 {
			p.props(r)
		}
		p.Codes = r.rest()
	case UNSUBACK:
		p.ID = r.uint16()
		if v5 {
			p.props(r)
			p.Codes = r.rest()
		}
	case PINGRESP:
	case DISCONNECT, AUTH:
		if !v5 {
			panic("an MQTT 3.1.1 server must not send this packet type")
		}
		p.tail(r, v5)
	default:
		panic("a server must not send this packet type")
	}
}

// tail reads the fields that MQTT 5.0 allows a sender to omit: the reason code and the properties.
func (p *Packet) tail(r *reader, v5 bool) {
	if v5 && len(r.b) > 0 {
		p.Code, p.HasCode = r.byte(), true
		if len(r.b) > 0 {
			p.props(r)
		}
	}
}

func (p *Packet) props(r *reader) {
	p.HasProp = true
	n := r.varint()
	in := reader{b: r.bytes(n)}
	for len(in.b) > 0 {
		p.Props = append(p.Props, in.prop())
	}
}

// reader consumes values from the front of b and panics if b is too short.
type reader struct{ b []byte }

func (r *reader) bytes(n int) []byte {
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}
func (r *reader) rest() []byte   { return r.bytes(len(r.b)) }
func (r *reader) byte() byte     { return r.bytes(1)[0] }
func (r *reader) uint16() uint16 { return uint16(r.byte())<<8 | uint16(r.byte()) }
func (r *reader) uint32() uint32 { return uint32(r.uint16())<<16 | uint32(r.uint16()) }
func (r *reader) text() string   { return string(r.bytes(int(r.uint16()))) }
func (r *reader) varint() int {
	var n int
	for shift := 0; shift <= 21; shift += 7 {
		c := r.byte()
		n |= int(c&0x7f) << shift
		if c < 0x80 {
			if c == 0 && shift > 0 {
				panic("variable byte integer is longer than it needs to be")
			}
			return n
		}
	}
	panic("variable byte integer is longer than four bytes")
}
