package emqx

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// erlangTerm is a parsed Erlang term. Only the kinds that occur in an acl.conf are supported.
type erlangTerm struct {
	kind  termKind
	text  string       // value of an atom, number or string
	items []erlangTerm // elements of a tuple or list
	line  int
}

type termKind uint8

const (
	word  termKind = iota // an atom or a number
	quote                 // a string or binary
	tuple                 // {a, b}
	list                  // [a, b]
)

// maxDepth is the maximum nesting depth of Erlang terms and HOCON values.
const maxDepth = 20

// termReader parses Erlang terms. On a syntax error it panics with a *syntaxError, which
// recoverSyntaxError converts to an error.
type termReader struct {
	name, rest string
	line       int
}

type syntaxError struct{ error }

func (r *termReader) fail(format string, a ...any) {
	panic(&syntaxError{fmt.Errorf("%s:%d: %s", r.name, r.line, errlist.Shorten(fmt.Sprintf(format, a...)))})
}

// recoverSyntaxError recovers from a panic raised by termReader.fail and stores the error in *err.
// It must be deferred. Any other panic is raised again.
func recoverSyntaxError(err *error) {
	if p := recover(); p != nil {
		syntaxErr, ok := p.(*syntaxError)
		if !ok {
			panic(p)
		}
		*err = syntaxErr.error
	}
}

// parseTerms parses a file of Erlang terms, each terminated by a period. name identifies the file
// in errors.
func parseTerms(text, name string) (all []erlangTerm, err error) {
	r := &termReader{name: name, rest: text, line: 1}
	defer recoverSyntaxError(&err)
	for r.skipSpace(); r.rest != ""; r.skipSpace() {
		all = append(all, r.term(0))
		r.expect(".")
	}
	return all, nil
}

// skipSpace skips white space and comments.
func (r *termReader) skipSpace() {
	for r.rest != "" {
		switch c := r.rest[0]; {
		case c == '\n':
			r.line++
			r.rest = r.rest[1:]
		case c == '%':
			_, after, _ := strings.Cut(r.rest, "\n")
			r.rest = r.rest[len(r.rest)-len(after):]
			r.line++
		case unicode.IsSpace(rune(c)):
			r.rest = r.rest[1:]
		default:
			return
		}
	}
}

// accept skips white space and comments, consumes the given token if it is next, and reports
// whether it did.
func (r *termReader) accept(sign string) (ok bool) {
	r.skipSpace()
	r.rest, ok = strings.CutPrefix(r.rest, sign)
	return ok
}

func (r *termReader) expect(sign string) {
	if !r.accept(sign) {
		r.fail("expected %q before %.20q", sign, r.rest)
	}
}

func (r *termReader) term(depth int) erlangTerm {
	if depth == maxDepth {
		r.fail("terms are nested more than %d levels deep", maxDepth)
	}
	r.skipSpace()
	t := erlangTerm{line: r.line}
	switch {
	case r.accept("{"):
		t.kind, t.items = tuple, r.items("}", depth)
	case r.accept("["):
		t.kind, t.items = list, r.items("]", depth)
	case r.accept(`<<"`):
		t.kind, t.text = quote, r.readQuoted('"')
		r.expect(">>")
	case r.accept(`"`):
		t.kind, t.text = quote, r.readQuoted('"')
	case r.accept("'"):
		t.text = r.readQuoted('\'')
	default:
		n := strings.IndexFunc(r.rest, func(c rune) bool { return c != '_' && c != '@' && !unicode.IsLetter(c) && !unicode.IsDigit(c) })
		if n < 0 {
			n = len(r.rest)
		}
		if n == 0 {
			r.fail("expected an Erlang term, found %.20q", r.rest)
		}
		t.text, r.rest = r.rest[:n], r.rest[n:]
	}
	return t
}

func (r *termReader) items(end string, depth int) (all []erlangTerm) {
	if r.accept(end) {
		return nil
	}
	for {
		all = append(all, r.term(depth+1))
		if r.accept(end) {
			return all
		}
		r.expect(",")
	}
}

// readQuoted consumes the rest of a quoted string, including the closing mark, and returns its
// unescaped content.
func (r *termReader) readQuoted(mark byte) string {
	var b strings.Builder
	for i := 0; i < len(r.rest); i++ {
		switch c := r.rest[i]; {
		case c == mark:
			r.rest = r.rest[i+1:]
			return b.String()
		case c == '\n':
			r.fail("unterminated string")
		case c == '\\' && i+1 < len(r.rest):
			i++
			b.WriteByte(r.rest[i])
		default:
			b.WriteByte(c)
		}
	}
	r.fail("unterminated string")
	return ""
}
