package mqtt

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// ValidUTF8 is checked against the UTF-8 bit pattern of every value from 0 to 0x10FFFF, including
// invalid ones.
func TestValidUTF8ForEveryCodePoint(t *testing.T) {
	for r := rune(0); r <= 0x10FFFF; r++ {
		want := r != 0 && (r < 0xD800 || r > 0xDFFF)
		if got := ValidUTF8(bitsOf(r)); got != want {
			t.Fatalf("U+%04X: %v, want %v", r, got, want)
		}
	}
}

// bitsOf encodes r as UTF-8 even if it is a surrogate, which utf8.AppendRune would replace.
func bitsOf(r rune) []byte {
	if r >= 0xD800 && r <= 0xDFFF {
		return []byte{0xE0 | byte(r>>12), 0x80 | byte(r>>6)&0x3F, 0x80 | byte(r)&0x3F}
	}
	return utf8.AppendRune(nil, r)
}

// checkText rejects exactly the control character ranges of 1.5.4 and the 66 Unicode
// non-characters.
func TestCheckTextForEveryCodePoint(t *testing.T) {
	disallowed := 0
	for r := rune(1); r <= 0x10FFFF; r++ {
		if r >= 0xD800 && r <= 0xDFFF {
			continue
		}
		err := checkText(utf8.AppendRune(nil, r))
		if err != nil && err != errDisallowed {
			t.Fatalf("U+%04X: %v", r, err)
		}
		if bad := unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r); bad != (err != nil) {
			t.Fatalf("U+%04X: %v", r, err)
		}
		if err != nil {
			disallowed++
		}
	}
	if disallowed != 31+33+66 {
		t.Errorf("%d code points are refused", disallowed)
	}
}

// naiveNameError validates a topic name one character at a time, as a reference implementation.
func naiveNameError(name []byte) error {
	if !utf8.Valid(name) || strings.ContainsRune(string(name), 0) {
		return errString
	}
	if strings.ContainsFunc(string(name), func(r rune) bool {
		return unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r)
	}) {
		return errDisallowed
	}
	if strings.ContainsAny(string(name), "#+") {
		return errTopicWildcard
	}
	return nil
}

// The word-at-a-time checks agree with the reference for every special byte at every position in
// names of every length.
func TestNameChecksAgainstNaive(t *testing.T) {
	check := func(name []byte) {
		t.Helper()
		if got, want := ValidUTF8(name), utf8.Valid(name) && bytes.IndexByte(name, 0) < 0; got != want {
			t.Errorf("ValidUTF8(%q) is %v", name, got)
		}
		if got, want := checkTopicName(name), naiveNameError(name); got != want {
			t.Errorf("checkTopicName(%q): %v, want %v", name, got, want)
		}
	}
	for length := range 40 {
		check(bytes.Repeat([]byte("a"), length))
		for at := range length {
			for special := range 256 {
				name := bytes.Repeat([]byte{'a'}, length)
				name[at] = byte(special)
				check(name)
			}
		}
	}
	random := rand.New(rand.NewPCG(1, 2))
	alphabet := []string{"\x01", "\x7f", "a", "\"", "$", "*", ",", "+", "#", "/", "\x00", "ü", "ß", "中", "\U0001F40D", "\ufeff", "\x80", "\xff", "\u0085", "\ufffe"}
	for range 20_000 {
		var name []byte
		for range random.IntN(12) {
			name = append(name, alphabet[random.IntN(len(alphabet))]...)
		}
		check(name)
	}
}

// [MQTT-1.5.4-3] 0xEF 0xBB 0xBF is U+FEFF in any position, and is not stripped.
func TestByteOrderMarkIsACharacter(t *testing.T) {
	var p Publish
	if err := p.Decode(V5, 0, []byte("\x00\x04\xef\xbb\xbfa\x00")); err != nil || string(p.Topic) != "\ufeffa" {
		t.Errorf("topic %q, %v", p.Topic, err)
	}
}
