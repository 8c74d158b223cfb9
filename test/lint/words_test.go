package lint

import (
	"bytes"
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"
)

// To guard against goroutine leaks, every go statement outside tests needs a comment that explains
// what stops the goroutine. The comment may be on the same line, directly above or below it, or in
// the doc comment of the function that is started.
func TestGoroutinesDocumentTheirExit(t *testing.T) {
	ends := regexp.MustCompile(`(?i)\b(stop|end|return|clos|exit|finish|until|done|cancel|leav|wait)`)
	all := sources(t)
	// Doc comments are keyed by "package.function". Methods with the same name share an entry.
	docs := map[string]string{}
	for _, s := range all {
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && !s.test {
				docs[s.pkg+"."+f.Name.Name] += f.Doc.Text()
			}
		}
	}
	for _, s := range all {
		if s.test {
			continue
		}
		comments := map[int]string{} // keyed by the comment's last line
		for _, group := range s.file.Comments {
			comments[s.set.Position(group.End()).Line] = group.Text()
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			g, ok := n.(*ast.GoStmt)
			if !ok {
				return true
			}
			line := s.line(g)
			text := comments[line] + comments[line-1] + comments[line+1]
			switch f := g.Call.Fun.(type) {
			case *ast.Ident:
				text += docs[s.pkg+"."+f.Name]
			case *ast.SelectorExpr:
				text += docs[s.pkg+"."+f.Sel.Name]
			}
			if !ends.MatchString(text) {
				t.Errorf("%s:%d: add a comment next to the go statement that explains what stops the goroutine", s.path, line)
			}
			return true
		})
	}
}

// No file may contain a machine-specific path or a package registry address, and no Go file may
// contain a marker for unfinished work.
func TestNoForbiddenText(t *testing.T) {
	bad := []struct {
		why     string
		pattern *regexp.Regexp
		goOnly  bool
	}{
		{"a machine-specific path", regexp.MustCompile(`(^|[\s"'` + "`" + `(=:])/(work|root|home/[a-z]+)/`), false},
		{"a package registry address", regexp.MustCompile(`(proxy\.` + `golang\.org|registry\.` + `npmjs\.org|deb\.` + `debian\.org)`), false},
		{"a marker for unfinished work", regexp.MustCompile(`\b(TO` + `DO|FIX` + `ME)\b`), true},
	}
	files(t, func(p string) {
		if info, err := os.Stat(filepath.Join(root, p)); err != nil || info.Size() > 1<<20 {
			return
		}
		text := []byte(read(t, p))
		if bytes.IndexByte(text, 0) >= 0 || !utf8.Valid(text) {
			return // binary file
		}
		for i, line := range strings.Split(string(text), "\n") {
			for _, b := range bad {
				if b.goOnly && !strings.HasSuffix(p, ".go") {
					continue
				}
				if m := b.pattern.FindString(line); m != "" {
					t.Errorf("%s:%d: %q is %s", p, i+1, m, b.why)
				}
			}
		}
	})
}
