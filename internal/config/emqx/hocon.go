package emqx

import (
	"fmt"
	"slices"
	"strings"
)

// hoconEntry is a setting of a file: its keys with dots between them, elements of a list by their
// numbers from 1 on, as in authentication.1.backend.
type hoconEntry struct {
	path, value string
	line        int
}

// settings reads a file in HOCON, as far as EMQX's use it: no substitutions but in texts, and no
// values of several pieces.
func settings(text, name string) (all []hoconEntry, err error) {
	r := &hoconParser{termReader: termReader{name: name, rest: text, line: 1}}
	defer caught(&err)
	r.object("", "")
	return r.all, nil
}

type hoconParser struct {
	termReader
	all   []hoconEntry
	depth int
}

// ends tells whether what is open ends here: with a sign, or, without one, with the file.
func (r *hoconParser) ends(sign string) bool {
	r.over(" \t\r\n,")
	if r.rest == "" && sign != "" {
		r.fail("%s is missing", sign)
	}
	return r.rest == "" || sign != "" && r.took(sign)
}

// over goes over signs and comments.
func (r *hoconParser) over(signs string) {
	for r.rest != "" {
		switch {
		case r.rest[0] == '#', strings.HasPrefix(r.rest, "//"):
			r.to(r.until("\n"))
		case strings.IndexByte(signs, r.rest[0]) >= 0:
			r.to(1)
		default:
			return
		}
	}
}

// until is how many bytes there are before one of some signs, or the end.
func (r *hoconParser) until(signs string) int {
	if n := strings.IndexAny(r.rest, signs); n >= 0 {
		return n
	}
	return len(r.rest)
}

// to takes so many bytes.
func (r *hoconParser) to(n int) (text string) {
	text, r.rest = r.rest[:n], r.rest[n:]
	r.line += strings.Count(text, "\n")
	return text
}

func (r *hoconParser) took(sign string) bool {
	if !strings.HasPrefix(r.rest, sign) {
		return false
	}
	r.to(len(sign))
	return true
}

func (r *hoconParser) object(path, end string) {
	for !r.ends(end) {
		key := path
		for more := true; more; more = r.took(".") {
			if key != "" {
				key += "."
			}
			if part, quoted := r.text(); quoted {
				key += part
			} else {
				n := r.until(".=:{ \t\r\n\"")
				if n == 0 {
					r.fail("a key is wanted, not %.20q", r.rest)
				}
				key += r.to(n)
			}
		}
		r.over(" \t\r\n")
		if !r.took("=") && !r.took(":") && r.rest != "" && r.rest[0] != '{' && key != "include" {
			r.fail("%s has no value", key)
		}
		r.over(" \t\r\n")
		r.value(key)
	}
}

func (r *hoconParser) value(path string) {
	if r.depth++; r.depth > maxDepth {
		r.fail("it is nested too deeply")
	}
	defer func() { r.depth-- }()
	line := r.line
	switch {
	case r.took("{"):
		r.object(path, "}")
		return
	case r.took("["):
		r.forget(path)
		for i := 1; !r.ends("]"); i++ {
			r.value(fmt.Sprint(path, ".", i))
		}
		return
	}
	value, quoted := r.text()
	if !quoted {
		n := r.until("\n,}]#")
		if comment := strings.Index(r.rest[:n], " //"); comment >= 0 {
			n = comment
		}
		if value = strings.TrimSpace(r.to(n)); value == "" {
			r.fail("%s has no value", path)
		}
	}
	r.forget(path)
	r.all = append(r.all, hoconEntry{path, value, line})
}

// forget takes out what a later value stands in place of.
func (r *hoconParser) forget(path string) {
	r.all = slices.DeleteFunc(r.all, func(e hoconEntry) bool { return e.path == path || strings.HasPrefix(e.path, path+".") })
}

// text takes a quoted text, if there is one.
func (r *hoconParser) text() (text string, ok bool) {
	end := `"`
	switch {
	case r.took(`"""`):
		end = `"""`
		r.took("~") // EMQX: what follows is indented
	case !r.took(`"`):
		return "", false
	}
	n := 0
	for !strings.HasPrefix(r.rest[n:], end) {
		if end == `"` && r.rest[n:] != "" && r.rest[n] == '\\' {
			n++
		}
		if n++; n > len(r.rest) {
			r.fail("a text does not end")
		}
	}
	text = r.to(n)
	r.to(len(end))
	if end == `"` {
		text = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n", `\t`, "\t").Replace(text)
	}
	return text, true
}
