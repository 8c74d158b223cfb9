package rules

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// levelPattern is a filter level made of literal text and client-specific placeholders. It is
// compared with exactly one topic level, and a topic level never contains /, + or #. A client
// therefore cannot widen the match by putting these characters in a value such as its username.
type levelPattern struct {
	parts []patternPart
	open  bool // the pattern ends in *, which matches any suffix

	anyRoot bool // see ruleTrie.addForDollarTopics
}

// patternPart is either literal text or a placeholder.
type patternPart struct {
	text        string
	placeholder string // u, c, or an attribute name in braces; "" for literal text
}

// placeholderSyntax selects which special characters are recognized in a level.
type placeholderSyntax uint8

const (
	fixed        placeholderSyntax = iota // literal text only
	placeholders                          // %u, %c, %{attribute}
	starred                               // a trailing * wildcard
)

// parseLevelPattern parses one filter level. ok is false if the level is plain text.
func parseLevelPattern(level string, d placeholderSyntax) (f levelPattern, ok bool) {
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

// placeholder returns the name and byte range of the first placeholder in text. The name is "" if
// text has no placeholder.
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

// value returns the client's value for a placeholder. It returns "" if the client has none, in
// which case the pattern matches no topic.
func (c *Client) value(placeholder string) string {
	switch placeholder {
	case "u":
		return c.User
	case "c":
		return c.ID
	}
	return c.Attributes[placeholder[1:len(placeholder)-1]]
}

// matches reports whether a topic level matches the pattern for client c.
func (l *levelPattern) matches(level []byte, c *Client) bool {
	if l.anyRoot {
		return ProtectedPrefix(string(level)) == ""
	}
	for i := range l.parts {
		p := &l.parts[i]
		text := p.text
		if p.placeholder != "" {
			text = c.value(p.placeholder)
			if text == "" {
				return false
			}
		}
		if len(level) < len(text) || string(level[:len(text)]) != text {
			return false
		}
		level = level[len(text):]
	}
	return len(level) == 0 || l.open
}

// expand substitutes the client's values for the placeholders in filter. ok is false if the client
// has no value for one of them, or if a value would become structure; see checkExpansion.
func expand(filter string, c *Client) (text string, ok bool) {
	var b strings.Builder
	pattern := filter
	for {
		name, at, end := placeholder(filter)
		if name == "" {
			b.WriteString(filter)
			if checkExpansion(pattern, b.String()) != nil {
				return "", false
			}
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

// checkExpansion returns an error if the values in a filter have added a wildcard, a tenant or a
// name of the broker to its pattern.
func checkExpansion(pattern, filter string) error {
	if err := tenant.CheckSubstitution(pattern, "", filter); err != nil {
		return err
	}
	if prefix := ProtectedPrefix(filter); prefix != ProtectedPrefix(pattern) {
		return fmt.Errorf("topic %q: a placeholder cannot produce the broker's name %s", pattern, prefix)
	}
	return nil
}

// structureInValue matches a wildcard that is not part of a word, and a placeholder.
var structureInValue = regexp.MustCompile(`(^|[^\pL\pN +#=])[+#]($|[^\pL\pN +#=])|^ *[+#] *$|%[uc{]|\$\{`)

// MayBecomeStructure reports whether a value could widen a filter into which a database query or a
// service inserts it. Names such as anna+door@example.com and +4915112345 cannot.
func MayBecomeStructure(value string) bool {
	return tenant.IsBrokerName(value) || strings.HasPrefix(value, "connector.") || strings.ContainsAny(value, "+#%$") && structureInValue.MatchString(value)
}

// cutLevel splits off the first level of a topic or filter. The bool result reports whether another
// level follows.
func cutLevel(rest []byte) (level, after []byte, more bool) {
	if i := bytes.IndexByte(rest, '/'); i >= 0 {
		return rest[:i], rest[i+1:], true
	}
	return rest, nil, false
}
