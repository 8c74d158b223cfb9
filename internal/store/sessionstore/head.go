package sessionstore

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Tags of the optional fields of a session header. A field is its tag, a uvarint length and its
// value. Fields are stored in ascending order of their tags, and are omitted at their zero value.
// The numbers are stored, so add a new tag directly before tagUnknown.
const (
	tagBridge = iota + 1 // no value
	tagUser
	tagToken // u64
	tagWill  // flags u8 | publish time uvarint | delay uvarint | expiry uvarint
	tagWillTopic
	tagWillProps
	tagWillPayload
	tagWillAuthor
	tagLastSeen       // start uvarint | end uvarint | cause u8 | [port u16 | IP address]
	tagWillDisconnect // earliest version uvarint | latest version uvarint
	tagRights         // access version uvarint | encoded rights
	tagExactExpiry    // no value
	tagPasswordUser   // no value
	tagUnknown        // the first undefined tag; decodeHead skips such fields
)

// Flags in the value of tagWill.
const (
	willQoS       = 0x03
	willRetain    = 0x04
	willHasExpiry = 0x08
)

// appendHead encodes a session header, which is the session without its subscriptions, messages and
// packet identifiers.
func appendHead(dst []byte, n *session.Snapshot) []byte {
	dst = append(dst, byte(n.Version))
	dst = binary.AppendUvarint(dst, uint64(n.Expiry))
	dst = binary.AppendUvarint(dst, uint64(n.EndsAt))
	dst = wire.AppendBytes(dst, n.ClientID)
	if n.Bridge {
		dst = append(dst, tagBridge, 0)
	}
	dst = appendField(dst, tagUser, n.User)
	if n.Token != 0 {
		dst = binary.BigEndian.AppendUint64(append(dst, tagToken, 8), n.Token)
	}
	if n.Will != nil {
		dst = appendWillFields(dst, n.Will, n.WillAt)
	}
	if n.LastSeen != (session.LastSeen{}) {
		dst = appendLastSeen(dst, &n.LastSeen)
	}
	if n.Will != nil && n.Will.Disconnect.Latest != 0 {
		dst = appendField(dst, tagWillDisconnect, appendDisconnect(nil, n.Will.Disconnect))
	}
	if n.Rights != "" {
		dst = appendField(dst, tagRights, append(binary.AppendUvarint(nil, n.AccessVersion), n.Rights...))
	}
	if n.IsExpiryExact {
		dst = append(dst, tagExactExpiry, 0)
	}
	if n.HasPasswordUser {
		dst = append(dst, tagPasswordUser, 0)
	}
	return dst
}

func appendLastSeen(dst []byte, l *session.LastSeen) []byte {
	value := binary.AppendUvarint(make([]byte, 0, 2*binary.MaxVarintLen64+1+2+16), uint64(l.ConnectedAt))
	value = append(binary.AppendUvarint(value, uint64(l.At)), byte(l.Cause))
	if at := l.Address(); at.IsValid() {
		// Encoding an address cannot fail.
		value, _ = at.Addr().AppendBinary(binary.BigEndian.AppendUint16(value, at.Port()))
	}
	return appendField(dst, tagLastSeen, value)
}

// decodeLastSeen decodes the value of tagLastSeen, and reports whether it is valid.
func decodeLastSeen(l *session.LastSeen, r *recordDecoder) bool {
	l.ConnectedAt, l.At, l.Cause = uint32(r.Limited(math.MaxUint32)), r.Number(), session.DisconnectCause(r.Byte())
	if len(r.Rest) < 2 {
		return r.Done() && *l != session.LastSeen{}
	}
	ip, ok := netip.AddrFromSlice(r.Rest[2:])
	l.SetAddress(netip.AddrPortFrom(ip, binary.BigEndian.Uint16(r.Rest)))
	return ok && !ip.Is4In6() && !r.Bad
}

// appendField encodes a field of a session header, unless its value is empty.
func appendField[T ~string | ~[]byte](dst []byte, tag byte, value T) []byte {
	if len(value) == 0 {
		return dst
	}
	return wire.AppendBytes(append(dst, tag), value)
}

func appendWillFields(dst []byte, w *session.Will, at int64) []byte {
	flags := w.QoS & willQoS
	if w.Retain {
		flags |= willRetain
	}
	if w.HasExpiry {
		flags |= willHasExpiry
	}
	value := append(make([]byte, 0, 1+3*binary.MaxVarintLen64), flags)
	value = binary.AppendUvarint(value, uint64(at))
	value = binary.AppendUvarint(value, uint64(w.Delay))
	value = binary.AppendUvarint(value, uint64(w.Expiry))
	dst = appendField(dst, tagWill, value)
	dst = appendField(dst, tagWillTopic, w.Topic)
	dst = appendField(dst, tagWillProps, w.Props)
	dst = appendField(dst, tagWillPayload, w.Payload)
	return appendField(dst, tagWillAuthor, w.Author)
}

// decodeHead decodes a session header. The result does not alias b.
func decodeHead(b []byte) (*session.Snapshot, error) {
	r := recordDecoder{wire.Decoder{Rest: b}}
	n := &session.Snapshot{Version: mqtt.Version(r.Byte()), Expiry: uint32(r.Limited(session.Never)), EndsAt: r.Number(), ClientID: r.Text()}
	r.Check(n.Version >= mqtt.V31 && n.Version <= mqtt.V5)
	for previous := byte(0); len(r.Rest) > 0; {
		tag, value := r.Byte(), r.Bytes()
		r.Check(tag > previous && decodeField(n, tag, value))
		previous = tag
	}
	r.Check(n.Will == nil || len(n.Will.Topic) > 0)
	if r.Bad {
		return nil, errMalformed
	}
	return n, nil
}

// decodeField stores a field of a session header in n, and reports whether the field is valid.
func decodeField(n *session.Snapshot, tag byte, value []byte) bool {
	if (tag >= tagWillTopic && tag <= tagWillAuthor || tag == tagWillDisconnect) && n.Will == nil {
		return false
	}
	r := recordDecoder{wire.Decoder{Rest: value}}
	switch tag {
	case tagBridge:
		n.Bridge = true
		return r.Done()
	case tagPasswordUser:
		n.HasPasswordUser = true
		return r.Done()
	case tagUser:
		n.User = string(value)
	case tagToken:
		n.Token = r.uint64()
		return r.Done() && n.Token != 0
	case tagWill:
		flags := r.Byte()
		n.WillAt = r.Number()
		n.Will = &session.Will{
			QoS: flags & willQoS, Retain: flags&willRetain != 0, HasExpiry: flags&willHasExpiry != 0,
			Delay: uint32(r.Limited(math.MaxUint32)), Expiry: uint32(r.Limited(math.MaxUint32)),
		}
		return r.Done() && n.Will.QoS < 3 && flags < 2*willHasExpiry
	case tagWillTopic:
		n.Will.Topic = slices.Clone(value)
	case tagWillProps:
		n.Will.Props = slices.Clone(value)
	case tagWillPayload:
		n.Will.Payload = slices.Clone(value)
	case tagWillAuthor:
		n.Will.Author = string(value)
	case tagWillDisconnect:
		n.Will.Disconnect = r.disconnect()
		return r.Done()
	case tagRights:
		n.AccessVersion = r.Uvarint()
		n.Rights = string(r.Rest)
		return !r.Bad && n.Rights != ""
	case tagExactExpiry:
		n.IsExpiryExact = true
		return r.Done()
	case tagLastSeen:
		return decodeLastSeen(&n.LastSeen, &r)
	default:
		return true
	}
	return len(value) > 0
}
