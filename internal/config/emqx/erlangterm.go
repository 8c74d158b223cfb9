package emqx

import (
	"fmt"
	"strings"
	"unicode"
)

// erlangTerm is an Erlang term, of the kinds that these files use.
type erlangTerm struct {
	kind  termKind
	text  string       // of a word or a text
	items []erlangTerm // of a tuple or a list
	line  int
}

type termKind uint8

const (
	word  termKind = iota // an atom or a number
	quote                 // a text
	tuple                 // {a, b}
	list                  // [a, b]
)

// maxDepth bounds terms within terms.
const maxDepth = 20

// termReader reads terms. It gives up by a panic with a *syntaxError, which parse takes.
type termReader struct {
	name, rest string
	line       int
}

type syntaxError struct{ error }

func (r *termReader) fail(format string, a ...any) {
	panic(&syntaxError{fmt.Errorf("%s:%d: %s", r.name, r.line, fmt.Sprintf(format, a...))})
}

// caught, deferred, gives what fail has said.
func caught(err *error) {
	if p := recover(); p != nil {
		wrong, ok := p.(*syntaxError)
		if !ok {
			panic(p)
		}
		*err = wrong.error
	}
}

// parse reads the terms of a file, each of which ends with a dot.
func parse(text, name string) (all []erlangTerm, err error) {
	r := &termReader{name: name, rest: text, line: 1}
	defer caught(&err)
	for r.skip(); r.rest != ""; r.skip() {
		all = append(all, r.term(0))
		r.want(".")
	}
	return all, nil
}

// skip goes over space and comments.
func (r *termReader) skip() {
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

// found takes a sign if it comes next.
func (r *termReader) found(sign string) (ok bool) {
	r.skip()
	r.rest, ok = strings.CutPrefix(r.rest, sign)
	return ok
}

func (r *termReader) want(sign string) {
	if !r.found(sign) {
		r.fail("%q is missing before %.20q", sign, r.rest)
	}
}

func (r *termReader) term(depth int) erlangTerm {
	if depth == maxDepth {
		r.fail("more than %d terms are within each other", maxDepth)
	}
	r.skip()
	t := erlangTerm{line: r.line}
	switch {
	case r.found("{"):
		t.kind, t.items = tuple, r.items("}", depth)
	case r.found("["):
		t.kind, t.items = list, r.items("]", depth)
	case r.found(`<<"`):
		t.kind, t.text = quote, r.until('"')
		r.want(">>")
	case r.found(`"`):
		t.kind, t.text = quote, r.until('"')
	case r.found("'"):
		t.text = r.until('\'')
	default:
		n := strings.IndexFunc(r.rest, func(c rune) bool { return c != '_' && c != '@' && !unicode.IsLetter(c) && !unicode.IsDigit(c) })
		if n < 0 {
			n = len(r.rest)
		}
		if n == 0 {
			r.fail("nothing is known that begins with %.20q", r.rest)
		}
		t.text, r.rest = r.rest[:n], r.rest[n:]
	}
	return t
}

func (r *termReader) items(end string, depth int) (all []erlangTerm) {
	if r.found(end) {
		return nil
	}
	for {
		all = append(all, r.term(depth+1))
		if r.found(end) {
			return all
		}
		r.want(",")
	}
}

// until gives what stands before a quotation mark.
func (r *termReader) until(mark byte) string {
	var b strings.Builder
	for i := 0; i < len(r.rest); i++ {
		switch c := r.rest[i]; {
		case c == mark:
			r.rest = r.rest[i+1:]
			return b.String()
		case c == '\n':
			r.fail("a text has no end")
		case c == '\\' && i+1 < len(r.rest):
			i++
			b.WriteByte(r.rest[i])
		default:
			b.WriteByte(c)
		}
	}
	r.fail("a text has no end")
	return ""
}
