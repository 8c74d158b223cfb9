package logging

import (
	"io"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// escapingWriter escapes characters that slog's handlers pass through but a terminal may interpret:
// DEL, the control characters above it, and bidirectional text marks. They are written as \uXXXX,
// which a JSON parser decodes to the original character.
type escapingWriter struct{ w io.Writer }

func (w escapingWriter) Write(text []byte) (int, error) {
	if _, err := w.w.Write(Escape(text)); err != nil {
		return 0, err
	}
	return len(text), nil
}

// Escape returns text with the characters that escapingWriter describes as \uXXXX. Valid JSON keeps
// its meaning.
func Escape(text []byte) []byte {
	harmless := func(r rune) bool { return r < 0x7f || unicode.IsPrint(r) }
	var out []byte
	from := 0 // start of the text not yet copied to out
	for i := 0; i < len(text); {
		r, n := rune(text[i]), 1
		if r >= utf8.RuneSelf {
			r, n = utf8.DecodeRune(text[i:])
		}
		if !harmless(r) {
			out = append(out, text[from:i]...)
			for _, unit := range utf16.AppendRune(nil, r) {
				const hex = "0123456789abcdef"
				out = append(out, '\\', 'u', hex[unit>>12], hex[unit>>8&15], hex[unit>>4&15], hex[unit&15])
			}
			from = i + n
		}
		i += n
	}
	if from == 0 {
		return text
	}
	return append(out, text[from:]...)
}
