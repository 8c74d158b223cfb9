package mqtt

// MaxRemaining is the largest remaining length that a fixed header can encode: 268,435,455 bytes,
// one byte less than 256 MiB (2.1.4).
const MaxRemaining = 1<<28 - 1

// MaxHeaderSize is the size of the longest fixed header in bytes.
const MaxHeaderSize = 5

// Header is the fixed header of a packet (2.1).
//
//	 7 6 5 4   3 2 1 0
//	+--------+---------+-----------------------------+
//	| Type   | Flags   | Remaining, 1 to 4 bytes     |
//	+--------+---------+-----------------------------+
//	|<------------------- Size ---------------------->|
type Header struct {
	Type      Type
	Flags     byte   // the low four bits of the first byte
	Remaining uint32 // number of bytes after the fixed header
	Size      int    // size of the fixed header in bytes, 2 to 5
}

// Len returns the size of the whole packet in bytes. This is the size to compare with Maximum
// Packet Size (3.1.2.11.4).
func (h Header) Len() uint32 { return uint32(h.Size) + h.Remaining }

// ParseHeader parses the fixed header at the start of b, and does not retain b. If b holds only
// part of the header, ok is false and err is nil; call ParseHeader again when more bytes have
// arrived.
//
// It returns an [*Error], as early as possible, for headers that are invalid in every protocol
// version: packet type 0, invalid reserved flags [MQTT-2.1.3-1], or a remaining length encoded in
// more than four bytes. Use [Header.Check] for version-specific checks.
//
// Compare [Header.Len] with a size limit before buffering the body, especially if the peer is not
// yet authenticated.
func ParseHeader(b []byte) (h Header, ok bool, err error) {
	if len(b) == 0 {
		return Header{}, false, nil
	}
	h.Type, h.Flags = Type(b[0]>>4), b[0]&0x0F
	if h.Type == 0 {
		return Header{}, false, errReservedType
	}
	if err := checkFlags(V31, h.Type, h.Flags); err != nil {
		return Header{}, false, err
	}
	for i := 1; i < MaxHeaderSize; i++ {
		if i >= len(b) {
			return Header{}, false, nil
		}
		h.Remaining |= uint32(b[i]&0x7F) << (7 * (i - 1))
		if b[i] < 0x80 {
			h.Size = i + 1
			return h, true, nil
		}
	}
	return Header{}, false, errLengthTooLong
}

// Check performs the version-specific validation that [ParseHeader] cannot. It returns an [*Error]
// for:
//   - an AUTH packet before MQTT 5.0
//   - reserved flags that are valid only in MQTT 3.1, if v is a later version
//   - a remaining length that is not minimally encoded, in MQTT 5.0 [MQTT-1.5.5-1]
//
// MQTT 3.1.1 does not require minimal encoding, and some embedded clients always send four length
// bytes.
func (h Header) Check(v Version) error {
	if err := checkFlags(v, h.Type, h.Flags); err != nil {
		return err
	}
	if v != V5 {
		if h.Type == AUTH {
			return errNotInV311
		}
		return nil
	}
	if h.Size != 1+varintSize(int(h.Remaining)) {
		return errLengthNotMinimal
	}
	return nil
}

// appendHeader appends a fixed header to dst. It panics if remaining exceeds MaxRemaining.
func appendHeader(dst []byte, t Type, flags byte, remaining int) []byte {
	if remaining < 0x80 {
		return append(dst, byte(t)<<4|flags, byte(remaining))
	}
	if remaining > MaxRemaining {
		panic(errTooLarge)
	}
	return appendVarint(append(dst, byte(t)<<4|flags), uint32(remaining))
}
