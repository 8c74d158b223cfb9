package emqx

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// hoconEntry is one value in a HOCON file. Its path joins the keys with dots and numbers list
// elements from 1, as in authentication.1.backend.
type hoconEntry struct {
	path, value string
	place       string // FILE:LINE
	// replacedBy is the position (FILE:LINE) of the later value that overrides this one. It is
	// empty if this value is in effect.
	replacedBy string
}

// Entry values that represent an empty object and an empty list.
const (
	emptyObject = "{}"
	emptyList   = "[]"
)

// maxFiles is the maximum number of files in one configuration. It also stops include cycles.
const maxFiles = 100

// hoconDocument holds the entries of one or more files, in the order in which they were read.
type hoconDocument struct {
	entries []hoconEntry
	files   int
}

// parse parses HOCON or JSON text and adds its entries under path. Substitutions and concatenated
// values are errors, because the importer cannot resolve them reliably.
func (d *hoconDocument) parse(text, name, path string) (err error) {
	d.files++
	if d.files > maxFiles {
		return fmt.Errorf("%s: more than %d files are included; check for an include cycle", name, maxFiles)
	}
	r := &hoconParser{termReader: termReader{name: name, rest: text, line: 1}, hoconDocument: d}
	defer recoverSyntaxError(&err)
	r.skipChars(" \t\r\n")
	if r.consumePrefix("{") {
		r.object(path, "}")
	}
	r.object(path, "")
	return nil
}

// parseFile reads a regular file and passes its contents to parse.
func (d *hoconDocument) parseFile(name, path string) error {
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", name)
	}
	text, err := textfile.Read(name)
	if err != nil {
		return err
	}
	return d.parse(string(text), name, path)
}

type hoconParser struct {
	termReader
	*hoconDocument
	depth int
}

// atEnd reports whether the current object or list ends here, and if so consumes sign, its closing
// token. For the top level, which ends at the end of the file, sign is empty.
func (p *hoconParser) atEnd(sign string) bool {
	p.skipChars(" \t\r\n,")
	if p.rest == "" && sign != "" {
		p.fail("missing closing %s", sign)
	}
	return p.rest == "" || sign != "" && p.consumePrefix(sign)
}

// skipChars skips comments and any of the given characters.
func (p *hoconParser) skipChars(signs string) {
	for p.rest != "" {
		switch {
		case p.rest[0] == '#', strings.HasPrefix(p.rest, "//"):
			p.advance(p.indexAny("\n"))
		case strings.IndexByte(signs, p.rest[0]) >= 0:
			p.advance(1)
		default:
			return
		}
	}
}

// indexAny returns the number of unread bytes before the first of the given characters, or before
// the end of the input if none occurs.
func (p *hoconParser) indexAny(signs string) int {
	if n := strings.IndexAny(p.rest, signs); n >= 0 {
		return n
	}
	return len(p.rest)
}

// advance consumes and returns the next n bytes, and updates the line number.
func (p *hoconParser) advance(n int) (text string) {
	text, p.rest = p.rest[:n], p.rest[n:]
	p.line += strings.Count(text, "\n")
	return text
}

func (p *hoconParser) consumePrefix(sign string) bool {
	if !strings.HasPrefix(p.rest, sign) {
		return false
	}
	p.advance(len(sign))
	return true
}

func (p *hoconParser) object(path, end string) {
	for !p.atEnd(end) {
		if includeDirective.MatchString(p.rest) {
			p.include(path)
			continue
		}
		key := path
		for more := true; more; more = p.consumePrefix(".") {
			if key != "" {
				key += "."
			}
			if part, quoted := p.readString(); quoted {
				key += part
			} else {
				n := p.indexAny(".=:{ \t\r\n\"")
				if n == 0 {
					p.fail("expected a key, found %.20q", p.rest)
				}
				key += p.advance(n)
			}
		}
		p.skipChars(" \t\r\n")
		if !p.consumePrefix("=") && !p.consumePrefix(":") && p.rest != "" && p.rest[0] != '{' {
			p.fail("%s has no value", key)
		}
		p.skipChars(" \t\r\n")
		p.value(key)
	}
}

var includeDirective = regexp.MustCompile(`^include[ \t]*(required[ \t]*\([ \t]*)?"([^"\n]*)"([ \t]*\))?`)

// include reads the file of an include directive. A missing file is an error even where EMQX would
// skip it. The file may exist on the machine that runs EMQX, and its options would then be lost in
// the conversion.
func (p *hoconParser) include(path string) {
	match := includeDirective.FindStringSubmatch(p.rest)
	name := match[2]
	if !filepath.IsAbs(name) {
		name = filepath.Join(filepath.Dir(p.name), name)
	}
	if err := p.parseFile(name, path); err != nil {
		p.fail("include: %v", err)
	}
	p.advance(len(match[0]))
}

func (p *hoconParser) value(path string) {
	p.depth++
	if p.depth > maxDepth {
		p.fail("the value is nested too deeply")
	}
	defer func() { p.depth-- }()
	e := hoconEntry{path: path, place: fmt.Sprintf("%s:%d", p.name, p.line)}
	before := len(p.entries)
	switch {
	case p.consumePrefix("{"):
		p.object(path, "}")
		if slices.ContainsFunc(p.entries, func(old hoconEntry) bool { return old.replacedBy == "" && isBelow(old.path, path) }) {
			return
		}
		e.value = emptyObject
	case p.consumePrefix("["):
		p.replace(e)
		for i := 1; !p.atEnd("]"); i++ {
			p.value(fmt.Sprint(path, ".", i))
		}
		if len(p.entries) > before {
			return
		}
		e.value = emptyList
	default:
		e.value = p.scalar(path)
	}
	p.replace(e)
	p.entries = append(p.entries, e)
}

// scalar reads a value that is neither an object nor a list.
func (p *hoconParser) scalar(path string) string {
	value, quoted := p.readString()
	if quoted {
		return value
	}
	n := p.indexAny("\n,}]#")
	if comment := strings.Index(p.rest[:n], " //"); comment >= 0 {
		n = comment
	}
	value = strings.TrimSpace(p.advance(n))
	switch {
	case value == "":
		p.fail("%s has no value", path)
	case strings.Contains(value, "${"):
		p.fail("%s: substitutions are not supported; use the literal value", path)
	case strings.ContainsAny(value, "={[\"") || strings.ContainsAny(value, " \t") && strings.Contains(value, ":"):
		p.fail("%s: ambiguous unquoted value; quote it, and put each option on its own line", path)
	}
	return value
}

// replace marks the earlier entries that e overrides. These are the entries whose path is the same
// as e's, or is an ancestor or a descendant of it.
func (p *hoconParser) replace(e hoconEntry) {
	for i := range p.entries {
		old := &p.entries[i]
		if old.replacedBy == "" && (old.path == e.path || isBelow(old.path, e.path) || isBelow(e.path, old.path)) {
			old.replacedBy = e.place
		}
	}
}

// isBelow reports whether path is inside the object or list at parent.
func isBelow(path, parent string) bool {
	return len(path) > len(parent) && path[len(parent)] == '.' && strings.HasPrefix(path, parent)
}

// readString consumes a quoted or triple-quoted string and returns its content. ok is false if the
// input does not begin with a quote.
func (p *hoconParser) readString() (text string, ok bool) {
	end := `"`
	switch {
	case p.consumePrefix(`"""`):
		end = `"""`
	case !p.consumePrefix(`"`):
		return "", false
	}
	n := 0
	for !strings.HasPrefix(p.rest[n:], end) {
		if end == `"` && p.rest[n:] != "" && p.rest[n] == '\\' {
			n++
		}
		n++
		if n > len(p.rest) {
			p.fail("unterminated string")
		}
	}
	text = p.advance(n)
	p.advance(len(end))
	if end == `"` {
		text = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n", `\t`, "\t").Replace(text)
		return text, true
	}
	return unindent(text), true
}

// unindent decodes a string between """~ and ~""", and returns any other string unchanged.
func unindent(text string) string {
	body, isIndented := strings.CutPrefix(strings.ReplaceAll(text, "\r\n", "\n"), "~\n")
	if !isIndented {
		return text
	}
	lines := strings.Split(strings.TrimSuffix(body, "~"), "\n")
	indent := len(body)
	for _, line := range lines {
		if content := strings.TrimLeft(line, " "); content != "" {
			indent = min(indent, len(line)-len(content))
		}
	}
	for i, line := range lines {
		lines[i] = line[min(indent, len(line)):]
	}
	return strings.Join(lines, "\n")
}
