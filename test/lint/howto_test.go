package lint

import (
	"go/ast"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The "How to add" section of CONTRIBUTING.md must match the code. Every path in it must exist, and
// for each "`Name` in `file`", the file must declare the name.
func TestContributingGuideMatchesCode(t *testing.T) {
	_, page, _ := strings.Cut(read(t, "CONTRIBUTING.md"), "\n## How to add\n")
	page, _, _ = strings.Cut(page, "\n## ")
	declared := map[string]map[string]bool{}
	for _, s := range sources(t) {
		if strings.Contains(page, s.path) {
			declared[s.path] = declarations(s.file)
		}
	}
	for _, m := range regexp.MustCompile("`([\\w.-]+/[\\w./-]+)`").FindAllStringSubmatch(page, -1) {
		if _, err := os.Stat(filepath.Join(root, m[1])); err != nil {
			t.Errorf("CONTRIBUTING.md refers to %s, which does not exist", m[1])
		}
	}
	named := regexp.MustCompile("`([\\w.]+)`\\s+in\\s+`([\\w/]+\\.go)`")
	for _, subject := range []string{
		"An admin endpoint", "A strategy", "A setting", "A queue setting", "A replicated command", "A metric",
		"Code that drops", "A simulation fault", "A stored record", "A property",
	} {
		_, entry, _ := strings.Cut(page, "\n### "+subject)
		entry, _, _ = strings.Cut(entry, "\n### ")
		names := named.FindAllStringSubmatch(entry, -1)
		if len(names) == 0 {
			t.Errorf("CONTRIBUTING.md has no entry %q that lists the files to change", subject)
		}
		for _, m := range names {
			if !declared[m[2]][m[1]] {
				t.Errorf("CONTRIBUTING.md, %q: %s does not declare %s", subject, m[2], m[1])
			}
		}
	}
}

// declarations returns the names declared in a file. Methods and fields have the form Type.name.
func declarations(f *ast.File) map[string]bool {
	names := map[string]bool{}
	ast.Inspect(f, func(n ast.Node) bool {
		switch d := n.(type) {
		case *ast.FuncDecl:
			name := d.Name.Name
			if d.Recv != nil {
				name = strings.TrimPrefix(types.ExprString(d.Recv.List[0].Type), "*") + "." + name
			}
			names[name] = true
			return false
		case *ast.ValueSpec:
			for _, id := range d.Names {
				names[id.Name] = true
			}
		case *ast.TypeSpec:
			names[d.Name.Name] = true
			if s, ok := d.Type.(*ast.StructType); ok {
				for _, field := range s.Fields.List {
					for _, id := range field.Names {
						names[d.Name.Name+"."+id.Name] = true
					}
				}
			}
		}
		return true
	})
	return names
}
