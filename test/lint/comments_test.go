package lint

import (
	"go/ast"
	"regexp"
	"strings"
	"testing"
)

// If a doc comment begins with an identifier, it must be the declared name. This catches comments
// that were not updated after a rename.
func TestDocCommentsBeginWithDeclaredName(t *testing.T) {
	name := regexp.MustCompile(`^([a-z][a-z0-9]*[A-Z]?[A-Za-z0-9]*) (is|are|[a-z]+s)\b`)
	for _, s := range sources(t) {
		look := func(id *ast.Ident, doc *ast.CommentGroup) {
			if m := name.FindStringSubmatch(doc.Text()); m != nil && m[1] != id.Name {
				t.Errorf("%s:%d: the doc comment of %s begins with a different name, %s", s.path, s.line(id), id.Name, m[1])
			}
		}
		for _, d := range s.file.Decls {
			switch d := d.(type) {
			case *ast.FuncDecl:
				if !strings.HasPrefix(d.Name.Name, "Test") {
					look(d.Name, d.Doc)
				}
			case *ast.GenDecl:
				for _, spec := range d.Specs {
					if one, ok := spec.(*ast.TypeSpec); ok && len(d.Specs) == 1 {
						look(one.Name, d.Doc)
					}
				}
			}
		}
	}
}

// externalWords lists mixed-case words that comments may use although they are not identifiers in
// this module: a crypto/tls field, a unit, an escape sequence and protocol names.
var externalWords = map[string]bool{"rawInput": true, "kB": true, "uXXXX": true, "gRPC": true, "mTLS": true}

// Every mixed-case word in a comment must be an identifier that appears in the module.
func TestCommentsReferToExistingIdentifiers(t *testing.T) {
	camel := regexp.MustCompile(`\b[a-z]+[A-Z][A-Za-z0-9]*\b`)
	known := map[string]bool{}
	for _, s := range sources(t) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if id, ok := n.(*ast.Ident); ok {
				known[id.Name] = true
			}
			return true
		})
	}
	for _, s := range sources(t) {
		for _, group := range s.file.Comments {
			for _, word := range camel.FindAllString(group.Text(), -1) {
				if !known[word] && !externalWords[word] {
					t.Errorf("%s:%d: a comment refers to %s, which does not exist", s.path, s.line(group), word)
				}
			}
		}
	}
}

// Every Go file mentioned in a comment or a Markdown page must exist.
func TestReferencedGoFilesExist(t *testing.T) {
	file := regexp.MustCompile(`\b[\w/]+\.go\b`)
	there := map[string]bool{}
	for _, s := range sources(t) {
		for p := s.path; ; {
			there[p] = true
			_, rest, more := strings.Cut(p, "/")
			if !more {
				break
			}
			p = rest
		}
	}
	look := func(path string, line int, text string) {
		for _, name := range file.FindAllString(text, -1) {
			if !there[strings.TrimPrefix(name, "/")] {
				t.Errorf("%s:%d: %s does not exist", path, line, name)
			}
		}
	}
	for _, s := range sources(t) {
		for _, group := range s.file.Comments {
			look(s.path, s.line(group), group.Text())
		}
	}
	files(t, func(p string) {
		if strings.HasSuffix(p, ".md") && !strings.HasPrefix(p, "docs/benchmarks/") {
			for i, line := range strings.Split(read(t, p), "\n") {
				look(p, i+1, line)
			}
		}
	})
}
