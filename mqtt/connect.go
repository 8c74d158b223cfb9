package mqtt

import (
	"bytes"
	"encoding/binary"
)

// Connect is a CONNECT packet (3.1). It is the first packet that a client sends, and it determines
// the protocol version of the connection.
//
//	| 0001 0000 | remaining length |
//	| 0 | 4 | M | Q | T | T | protocol level |     V31: | 0 | 6 | M | Q | I | s | d | p | 3 |
//	| username password will-retain will-QoS will-QoS will clean-start 0 | keep alive, two bytes |
//	| property length | properties: V5 |
//	| client identifier |
//	| will properties: V5 | will topic | will payload |   when the will flag is set
//	| username |                                            when its flag is set
//	| password |                                            when its flag is set
type Connect struct {
	// Version is the protocol version of the packet. If Decode fails, it is the version in which to
	// encode the CONNACK, or 0 if the version could not be determined.
	Version Version
	// Bridge reports whether the high bit of the protocol level is set. Bridges such as Mosquitto's
	// set it to request No Local and Retain As Published behavior before MQTT 5.0.
	Bridge     bool
	CleanStart bool       // called Clean Session in MQTT 3.1.1
	KeepAlive  uint16     // in seconds; 0 disables keep alive
	Properties Properties // MQTT 5.0 only (3.1.2.11)
	ClientID   []byte     // if empty, the server assigns an identifier

	HasWill bool
	Will    Will // valid only if HasWill is set

	HasUsername bool
	Username    []byte // valid only if HasUsername is set
	HasPassword bool
	Password    []byte // binary data; valid only if HasPassword is set
}

// The bits of the connect flags (3.1.2.3).
const (
	flagReserved   = 1 << 0
	flagCleanStart = 1 << 1
	flagWill       = 1 << 2
	shiftWillQoS   = 3
	flagWillRetain = 1 << 5
	flagPassword   = 1 << 6
	flagUsername   = 1 << 7
)

// bridgeMark is the bit of the protocol level that marks the client as a bridge, a convention
// introduced by Mosquitto. Versions before MQTT 5.0 lack the No Local and Retain As Published
// subscription options, and this bit has the effect of both: the bridge does not receive its own
// messages, and the retain flag is forwarded unchanged.
const bridgeMark = 1 << 7

// The protocol names, including their two-byte length prefixes.
const (
	protocolName    = "\x00\x04MQTT"
	protocolNameV31 = "\x00\x06MQIsdp"
)

var (
	errProtocolName  = &Error{UnsupportedProtocolVersion, "protocol name is neither MQTT nor MQIsdp"}
	errProtocolLevel = &Error{UnsupportedProtocolVersion, "protocol level must be 3 (MQTT 3.1, protocol name MQIsdp), 4 (MQTT 3.1.1) or 5 (MQTT 5.0)"}
	errClientIDV311  = &Error{ClientIdentifierNotValid, "an empty client identifier requires Clean Session to be set"}
)

// Decode parses body, the bytes after the fixed header, and sets Version from the packet. It takes
// no flags argument because [ParseHeader] has already validated them. Decoded byte slices alias
// body. Decode returns an [*Error] if the packet is invalid.
//
// For an unsupported protocol name or level, the error code is UnsupportedProtocolVersion
// [MQTT-3.1.2-1] [MQTT-3.1.2-2]. Version is then set to the version whose CONNACK the client is
// most likely to understand: V311 for a level below 5 or the protocol name MQIsdp, and V5
// otherwise.
func (c *Connect) Decode(body []byte) error {
	c.reset()
	rest, err := c.consumeProtocol(body)
	if err != nil {
		return err
	}
	flags, rest, ok := consumeByte(rest)
	if !ok {
		return errTruncated
	}
	if err := c.applyFlags(flags); err != nil {
		return err
	}
	c.KeepAlive, rest, ok = consumeUint16(rest)
	if !ok {
		return errTruncated
	}
	if c.Version == V5 {
		if rest, err = c.Properties.consume(rest, connectProperties); err != nil {
			return err
		}
		if err := c.Properties.checkAuth(); err != nil {
			return err
		}
	}
	return c.decodePayload(rest)
}

func (c *Connect) reset() {
	c.Version = 0
	c.Bridge = false
	c.CleanStart = false
	c.KeepAlive = 0
	c.HasWill = false
	c.HasUsername = false
	c.HasPassword = false
	c.ClientID = nil
	c.Username = nil
	c.Password = nil
	c.Will.reset()
	c.Properties.Reset()
}

// consumeProtocol parses the protocol name and level, and sets Version and Bridge.
func (c *Connect) consumeProtocol(body []byte) (rest []byte, err error) {
	name := protocolName
	if !bytes.HasPrefix(body, []byte(name)) {
		name = protocolNameV31
		if !bytes.HasPrefix(body, []byte(name)) {
			if _, _, ok := consumeBinary(body); !ok {
				return nil, errTruncated
			}
			c.Version = V5
			return nil, errProtocolName
		}
	}
	level, rest, ok := consumeByte(body[len(name):])
	if !ok {
		return nil, errTruncated
	}
	c.Version, c.Bridge = Version(level&^bridgeMark), level&bridgeMark != 0
	if known := c.Version == V311 || c.Version == V5; name == protocolName && known || name == protocolNameV31 && c.Version == V31 {
		return rest, nil
	}
	c.Version = V5
	if level&^bridgeMark < byte(V5) || name == protocolNameV31 {
		c.Version = V311
	}
	return nil, errProtocolLevel
}

// applyFlags validates the connect flags and sets the corresponding fields. For V31, flags that
// have no meaning are ignored instead of rejected. [MQTT-3.1.2-3] [MQTT-3.1.2-11] to
// [MQTT-3.1.2-13]; 3.1.1: [MQTT-3.1.2-22].
func (c *Connect) applyFlags(flags byte) error {
	if c.Version == V31 {
		flags &^= flagReserved
		if flags&flagWill == 0 {
			flags &^= 3<<shiftWillQoS | flagWillRetain
		}
	}
	if flags&flagReserved != 0 {
		return malformed("reserved connect flag is set")
	}
	c.CleanStart = flags&flagCleanStart != 0
	c.HasWill = flags&flagWill != 0
	c.HasUsername = flags&flagUsername != 0
	c.HasPassword = flags&flagPassword != 0
	c.Will.QoS = flags >> shiftWillQoS & 3
	c.Will.Retain = flags&flagWillRetain != 0
	switch {
	case c.Will.QoS == 3:
		return malformed("will QoS must be 0, 1 or 2")
	case !c.HasWill && (c.Will.QoS != 0 || c.Will.Retain):
		return malformed("Will QoS or Will Retain is set, but the Will Flag is not set")
	case c.HasPassword && !c.HasUsername && c.Version != V5:
		return malformed("password is set without a username")
	}
	return nil
}

// decodePayload parses, in order, the payload fields that the connect flags announce
// [MQTT-3.1.3-1]. In MQTT 3.1, the username and password may be missing even if their flags are
// set. That version allows this for compatibility with the protocol version before it.
func (c *Connect) decodePayload(rest []byte) (err error) {
	if c.ClientID, rest, err = consumeString(rest); err != nil { // [MQTT-3.1.3-3] [MQTT-3.1.3-4]
		return err
	}
	if c.HasWill {
		if rest, err = c.Will.consume(c.Version, rest); err != nil {
			return err
		}
	}
	if c.Version == V31 && len(rest) == 0 {
		c.HasUsername = false
	}
	if c.HasUsername {
		if c.Username, rest, err = consumeString(rest); err != nil { // [MQTT-3.1.3-12]
			return err
		}
	}
	if c.Version == V31 && len(rest) == 0 {
		c.HasPassword = false
	}
	if c.HasPassword {
		var ok bool
		c.Password, rest, ok = consumeBinary(rest)
		if !ok {
			return errTruncated
		}
	}
	if len(rest) > 0 {
		return errTrailing
	}
	// Before MQTT 5.0, an empty client identifier requires a clean session. 3.1.1: [MQTT-3.1.3-7]
	// [MQTT-3.1.3-8]
	if c.Version != V5 && len(c.ClientID) == 0 && !c.CleanStart {
		return errClientIDV311
	}
	return nil
}

// Append appends the packet, encoded for version v, to dst and returns the extended slice. It
// ignores the Version field. It panics if a field is longer than 65,535 bytes.
func (c *Connect) Append(dst []byte, v Version) []byte {
	name := protocolName
	if v == V31 {
		name = protocolNameV31
	}
	remaining := len(name) + 1 + 1 + 2 + 2 + len(c.ClientID)
	propertySize := 0
	if v == V5 {
		propertySize = c.Properties.size(connectProperties)
		remaining += varintSize(propertySize) + propertySize
	}
	if c.HasWill {
		remaining += c.Will.size(v)
	}
	if c.HasUsername {
		remaining += 2 + len(c.Username)
	}
	if c.HasPassword {
		remaining += 2 + len(c.Password)
	}
	dst = appendHeader(dst, CONNECT, 0, remaining)
	dst = append(dst, name...)
	dst = append(dst, byte(v)|bit(c.Bridge, 7), c.flags())
	dst = binary.BigEndian.AppendUint16(dst, c.KeepAlive)
	if v == V5 {
		dst = c.Properties.append(dst, connectProperties, propertySize)
	}
	dst = appendBytes(dst, c.ClientID)
	if c.HasWill {
		dst = c.Will.append(dst, v)
	}
	if c.HasUsername {
		dst = appendBytes(dst, c.Username)
	}
	if c.HasPassword {
		dst = appendBytes(dst, c.Password)
	}
	return dst
}

func (c *Connect) flags() byte {
	var flags byte
	if c.CleanStart {
		flags |= flagCleanStart
	}
	if c.HasWill {
		flags |= flagWill | c.Will.QoS<<shiftWillQoS
		if c.Will.Retain {
			flags |= flagWillRetain
		}
	}
	if c.HasUsername {
		flags |= flagUsername
	}
	if c.HasPassword {
		flags |= flagPassword
	}
	return flags
}

// checkAuth returns an error if Authentication Data is present without an Authentication Method
// (3.1.2.11.10).
func (p *Properties) checkAuth() error {
	if p.Has.Contains(PropAuthData) && !p.Has.Contains(PropAuthMethod) {
		return protocolError("Authentication Data is present without an Authentication Method")
	}
	return nil
}
