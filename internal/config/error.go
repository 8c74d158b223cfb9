package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// Error describes one problem in the configuration.
type Error struct {
	// File, environment variable or flag that set the value; empty if a program set it.
	Source string
	Line   int    // line in the file; 0 if the source is not a file
	Key    string // section.key; empty if the error concerns the whole file
	Reason string // description of the problem, with the accepted values or the fix

	isUnresolved bool // the value is a reference to something that is missing
}

func (e *Error) Error() string {
	var b strings.Builder
	if e.Source != "" {
		b.WriteString(e.Source)
		if e.Line > 0 {
			fmt.Fprintf(&b, ":%d", e.Line)
		}
		b.WriteString(": ")
	}
	if e.Key != "" {
		b.WriteString(e.Key + ": ")
	}
	b.WriteString(e.Reason)
	return b.String()
}

// A settingOrigin is the file and line, environment variable or flag that set a value.
type settingOrigin struct {
	source string
	line   int
}

// errorCollector collects configuration errors. It records the origin of each setting so that
// errors can include it.
type errorCollector struct {
	all          []*Error
	origins      map[string]settingOrigin
	allowsMasked bool // see LoadDocument
}

func newErrorCollector() *errorCollector { return &errorCollector{origins: map[string]settingOrigin{}} }

// setOrigin records that key, or the section that key names, was set at p.
func (c *errorCollector) setOrigin(key string, p settingOrigin) { c.origins[key] = p }

// isPresent reports whether a file, a variable or a flag has set key.
func (c *errorCollector) isPresent(key string) bool {
	_, found := c.origins[key]
	return found
}

// addAt records an error for key at the origin p.
func (c *errorCollector) addAt(p settingOrigin, key, reason string) {
	c.all = append(c.all, &Error{Source: p.source, Line: p.line, Key: key, Reason: secrets.Mask(reason)})
}

// add records an error for key. The error gets the origin of key or, if key has none, of the
// closest enclosing section that has one.
func (c *errorCollector) add(key, reason string) {
	for above := key; ; {
		if p, ok := c.origins[above]; ok {
			c.addAt(p, key, reason)
			return
		}
		i := strings.LastIndexAny(above, ".[")
		if i < 0 {
			break
		}
		above = above[:i]
	}
	c.addAt(settingOrigin{}, key, reason)
}

// err joins the recorded errors, sorted by source and line. It returns nil if there are none.
// See errlist.Join for the limits.
func (c *errorCollector) err() error {
	slices.SortStableFunc(c.all, func(a, b *Error) int {
		return cmp.Or(cmp.Compare(a.Source, b.Source), cmp.Compare(a.Line, b.Line))
	})
	errs := make([]error, len(c.all))
	for i, e := range c.all {
		errs[i] = e
	}
	return errlist.Join(errs)
}

// closestMatch returns the candidate with the smallest edit distance to a misspelled word, or "" if
// none is close enough.
func closestMatch(word string, candidates []string) string {
	best, least := "", max(2, len(word)/3)+1
	for _, c := range candidates {
		if d := editDistance(word, c); d < least {
			best, least = c, d
		}
	}
	return best
}

// editDistance returns the Levenshtein distance between a and b, in bytes.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal = row[j+1]
			row[j+1] = min(replaced, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
