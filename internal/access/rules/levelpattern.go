package rules

import (
	"bytes"
	"strings"
)

// levelPattern is a level of a filter that depends on the client: text and placeholders in turn. It
// is compared with one whole level of a topic, so that no value can stand for more: no level has a
// / in it, and no topic a + or #.
type levelPattern struct {
	parts []patternPart
	open  bool // anything may follow
}

// patternPart is text, or the value of a placeholder.
type patternPart struct {
	text        string
	placeholder string // u, c, or the name of an attribute in braces; "" for text
}

// placeholderSyntax says what a level may have beside text.
type placeholderSyntax uint8

const (
	fixed        placeholderSyntax = iota // nothing
	placeholders                          // %u, %c, %{attribute}
	starred                               // a * at the end
)

// parseForm takes a level apart; ok is false if it is but text.
func parseForm(level string, d placeholderSyntax) (f levelPattern, ok bool) {
	switch d {
	case fixed:
		return f, false
	case starred:
		level, f.open = strings.CutSuffix(level, "*")
		f.parts = []patternPart{{text: level}}
		return f, f.open
	}
	for level != "" {
		name, at, end := placeholder(level)
		if name == "" {
			f.parts = append(f.parts, patternPart{text: level})
			break
		}
		if at > 0 {
			f.parts = append(f.parts, patternPart{text: level[:at]})
		}
		f.parts = append(f.parts, patternPart{placeholder: name})
		level, ok = level[end:], true
	}
	return f, ok
}

// placeholder finds the first placeholder of a text.
func placeholder(text string) (name string, at, end int) {
	for i := 0; i+1 < len(text); i++ {
		if text[i] != '%' {
			continue
		}
		switch text[i+1] {
		case 'u', 'c':
			return text[i+1 : i+2], i, i + 2
		case '{':
			if n := strings.IndexByte(text[i:], '}'); n > 2 {
				return text[i+1 : i+n+1], i, i + n + 1
			}
		}
	}
	return "", 0, 0
}

// value is what a placeholder stands for; "" for nothing, which no topic fits.
func (c *Client) value(placeholder string) string {
	switch placeholder {
	case "u":
		return c.User
	case "c":
		return c.ID
	}
	return c.Attributes[placeholder[1:len(placeholder)-1]]
}

// matches tells whether a level is of the form, for a client.
func (f *levelPattern) matches(level []byte, c *Client) bool {
	for i := range f.parts {
		p := &f.parts[i]
		text := p.text
		if p.placeholder != "" {
			if text = c.value(p.placeholder); text == "" {
				return false
			}
		}
		if len(level) < len(text) || string(level[:len(text)]) != text {
			return false
		}
		level = level[len(text):]
	}
	return len(level) == 0 || f.open
}

// expand puts a client's values in place of the placeholders of a filter; ok is false where it has
// none.
func expand(filter string, c *Client) (text string, ok bool) {
	var b strings.Builder
	for {
		name, at, end := placeholder(filter)
		if name == "" {
			b.WriteString(filter)
			return b.String(), true
		}
		value := c.value(name)
		if value == "" {
			return "", false
		}
		b.WriteString(filter[:at])
		b.WriteString(value)
		filter = filter[end:]
	}
}

// cut takes the first level off a topic or filter; more tells whether another follows.
func cut(rest []byte) (level, after []byte, more bool) {
	if i := bytes.IndexByte(rest, '/'); i >= 0 {
		return rest[:i], rest[i+1:], true
	}
	return rest, nil, false
}
