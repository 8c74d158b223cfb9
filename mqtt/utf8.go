package mqtt

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"
)

// Masks for checking eight bytes at a time.
const (
	lowBits   = 0x0101010101010101 // the lowest bit of each byte
	highBits  = 0x8080808080808080 // the highest bit of each byte
	hashSigns = 0x2323232323232323 // '#' in each byte
	// ' ' in each byte; all lower values are control characters
	spaces  = 0x2020202020202020
	letters = 0x6161616161616161 // 'a' in each byte
	plusBit = 0x0808080808080808 // the one bit in which '+' (0x2B) differs from '#' (0x23)
)

// ValidUTF8 reports whether b is valid as an MQTT UTF-8 Encoded String: it must be well-formed
// UTF-8 without surrogates [MQTT-1.5.4-1] and without U+0000 [MQTT-1.5.4-2]. U+FEFF is treated as
// an ordinary character [MQTT-1.5.4-3]. The length is not checked.
//
// ValidUTF8 accepts control characters and non-characters. Decode additionally rejects them in
// strings that a server forwards to other clients: topic names and the properties of PUBLISH
// packets and will messages.
func ValidUTF8(b []byte) bool {
	return plainASCII(b) || utf8.Valid(b) && bytes.IndexByte(b, 0) < 0
}

// ValidText is like [ValidUTF8], but also rejects control characters and non-characters, for which
// a receiver may close its connection (1.5.4).
func ValidText(b []byte) bool { return checkText(b) == nil }

// plainASCII reports whether all bytes are in the range 0x01 to 0x7F.
func plainASCII(b []byte) bool {
	if len(b) < 8 {
		return isPlainASCII(shortWord(b))
	}
	for i := 0; i < len(b)-8; i += 8 {
		if !isPlainASCII(binary.LittleEndian.Uint64(b[i:])) {
			return false
		}
	}
	return isPlainASCII(binary.LittleEndian.Uint64(b[len(b)-8:])) // may overlap the previous word
}

// plainText reports whether b consists of printable ASCII characters (0x20 to 0x7E).
func plainText(b []byte) bool {
	if len(b) < 8 {
		return isPlainText(shortWord(b))
	}
	for i := 0; i < len(b)-8; i += 8 {
		if !isPlainText(binary.LittleEndian.Uint64(b[i:])) {
			return false
		}
	}
	return isPlainText(binary.LittleEndian.Uint64(b[len(b)-8:]))
}

// plainName reports whether b consists of printable ASCII characters other than the wildcards.
func plainName(b []byte) bool {
	if len(b) < 8 {
		return isPlainName(shortWord(b))
	}
	for i := 0; i < len(b)-8; i += 8 {
		if !isPlainName(binary.LittleEndian.Uint64(b[i:])) {
			return false
		}
	}
	return isPlainName(binary.LittleEndian.Uint64(b[len(b)-8:]))
}

// isPlainASCII reports whether all eight bytes of word are in the range 0x01 to 0x7F. A non-ASCII
// byte has its high bit set, and subtracting 1 from each byte sets the high bit of a zero byte.
func isPlainASCII(word uint64) bool {
	return (word|(word-lowBits))&highBits == 0
}

// isPlainText reports whether all eight bytes of word are printable ASCII. Subtracting 0x20 sets
// the high bit of a byte below 0x20, and adding 1 sets the high bit of 0x7F.
func isPlainText(word uint64) bool {
	return (word|(word-spaces)|(word+lowBits))&highBits == 0
}

// isPlainName is like isPlainText but also rejects '#' and '+'. It detects them by turning both
// characters into zero bytes and then testing the word for a zero byte.
func isPlainName(word uint64) bool {
	wildcards := word&^plusBit ^ hashSigns
	return (word|(word-spaces)|(word+lowBits)|(wildcards-lowBits))&highBits == 0
}

// shortWord packs up to seven bytes into a word for validation. It fills the word by repeating some
// of the bytes or padding with the letter 'a'.
func shortWord(b []byte) uint64 {
	switch {
	case len(b) >= 4:
		return uint64(binary.LittleEndian.Uint32(b)) | uint64(binary.LittleEndian.Uint32(b[len(b)-4:]))<<32
	case len(b) > 0:
		return uint64(b[0]) | uint64(b[len(b)/2])<<8 | uint64(b[len(b)-1])<<16 | letters&^0xFFFFFF
	}
	return letters
}

// checkText validates a string that the server forwards to other clients. It rejects invalid UTF-8,
// and also control characters and non-characters, because a receiver may close its connection when
// it gets one (1.5.4 and 5.4.9; 3.1.1: 1.5.3).
func checkText(b []byte) error {
	switch {
	case plainText(b):
		return nil
	case !ValidUTF8(b):
		return errString
	case hasDisallowed(b):
		return errDisallowed
	}
	return nil
}

// hasDisallowed reports whether b, which must be valid UTF-8, contains a control character or a
// non-character.
func hasDisallowed(b []byte) bool {
	for len(b) > 0 {
		r, size := utf8.DecodeRune(b)
		if r < 0x20 || r >= 0x7F && r < 0xA0 || r >= 0xFDD0 && r < 0xFDF0 || r&0xFFFE == 0xFFFE {
			return true
		}
		b = b[size:]
	}
	return false
}

// checkTopicName applies checkText and also rejects wildcard characters [MQTT-3.3.2-1]
// [MQTT-3.3.2-2]. It accepts an empty name, which is valid in a PUBLISH with a topic alias.
func checkTopicName(b []byte) error {
	if plainName(b) {
		return nil
	}
	if err := checkText(b); err != nil {
		return err
	}
	if bytes.ContainsAny(b, "#+") {
		return errTopicWildcard
	}
	return nil
}
