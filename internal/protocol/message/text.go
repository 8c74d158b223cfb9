package message

import (
	"bytes"
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file escapes values that a client chose, such as client IDs and usernames. They may contain
// control characters, non-characters or invalid UTF-8. A receiver may close its connection if such
// a value appears in a topic or property (MQTT 5.0, section 1.5.4).

const upperHex = "0123456789ABCDEF"

// AppendTopicLevel appends s to dst as exactly one topic level. It percent-encodes the characters
// / + # and %, and all bytes that are not valid in text. It does not limit the length.
func AppendTopicLevel(dst []byte, s string) []byte {
	plain := 0 // most levels need no decoding
	for plain < len(s) && s[plain] > '+' && s[plain] <= '~' && s[plain] != '/' {
		plain++
	}
	return appendEscaped(append(dst, s[:plain]...), s[plain:], func(rest string) bool { return strings.IndexByte("/+#%", rest[0]) >= 0 })
}

// EscapeText returns s as a valid string property. It percent-encodes the bytes that are not valid
// in text, and a % that would be mistaken for such an encoding. It truncates the result to 65,535
// bytes.
func EscapeText(s string) string {
	if len(s) <= math.MaxUint16 && !strings.Contains(s, "%") && mqtt.ValidText([]byte(s)) {
		return s
	}
	text := appendEscaped(nil, s, func(rest string) bool {
		return len(rest) > 2 && rest[0] == '%' && strings.IndexByte(upperHex, rest[1]) >= 0 && strings.IndexByte(upperHex, rest[2]) >= 0
	})
	return string(truncateText(text))
}

// TextProperty is like EscapeText for a value that is never unescaped, such as a reason string. It
// leaves % unchanged.
func TextProperty(s string) []byte {
	return truncateText(appendEscaped(make([]byte, 0, len(s)), s, func(string) bool { return false }))
}

func truncateText(text []byte) []byte {
	if len(text) <= math.MaxUint16 {
		return text
	}
	return bytes.ToValidUTF8(text[:math.MaxUint16], nil)
}

var escapedByte = regexp.MustCompile(`%[0-9A-F]{2}`)

// UnescapeText reverses EscapeText, except for the truncation.
func UnescapeText(s string) string {
	if !strings.Contains(s, "%") {
		return s
	}
	return escapedByte.ReplaceAllStringFunc(s, func(code string) string {
		b, _ := strconv.ParseUint(code[1:], 16, 8) // the pattern matches only valid numbers
		return string([]byte{byte(b)})
	})
}

// appendEscaped appends s to dst. It percent-encodes each character that is not valid in text, or
// for which reserved returns true. The argument of reserved starts at that character.
func appendEscaped(dst []byte, s string, reserved func(rest string) bool) []byte {
	for len(s) > 0 {
		_, size := utf8.DecodeRuneInString(s)
		if !reserved(s) && mqtt.ValidText([]byte(s[:size])) {
			dst = append(dst, s[:size]...)
		} else {
			for i := range size {
				dst = append(dst, '%', upperHex[s[i]>>4], upperHex[s[i]&15])
			}
		}
		s = s[size:]
	}
	return dst
}

var errTopicText = errors.New("topic: control characters and non-characters are not allowed in a topic name")

// ValidateTopic checks a topic name that did not come from the packet decoder. In addition to the
// checks of topic.ValidateName, it rejects the characters that the decoder rejects.
func ValidateTopic(name []byte) error {
	err := topic.ValidateName(name, 0)
	if err == nil && !mqtt.ValidText(name) {
		return errTopicText
	}
	return err
}
