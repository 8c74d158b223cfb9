package mqtt

// Pingreq is a PINGREQ packet, which a client sends to keep the connection alive (3.12).
//
//	| 1100 0000 | 0 |
type Pingreq struct{}

// Pingresp is a PINGRESP packet, the server's response to PINGREQ (3.13).
//
//	| 1101 0000 | 0 |
type Pingresp struct{}

// Decode returns an [*Error] if a reserved flag is set or body is not empty.
func (*Pingreq) Decode(v Version, flags byte, body []byte) error {
	return decodeEmpty(v, PINGREQ, flags, body)
}

// Append appends the two-byte packet to dst and returns the extended slice.
func (*Pingreq) Append(dst []byte, _ Version) []byte { return append(dst, byte(PINGREQ)<<4, 0) }

// Decode returns an [*Error] if a reserved flag is set or body is not empty.
func (*Pingresp) Decode(v Version, flags byte, body []byte) error {
	return decodeEmpty(v, PINGRESP, flags, body)
}

// Append appends the two-byte packet to dst and returns the extended slice.
func (*Pingresp) Append(dst []byte, _ Version) []byte { return append(dst, byte(PINGRESP)<<4, 0) }

func decodeEmpty(v Version, t Type, flags byte, body []byte) error {
	if err := checkFlags(v, t, flags); err != nil {
		return err
	}
	if len(body) > 0 {
		return errTrailing
	}
	return nil
}
