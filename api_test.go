package millrace

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// Every named type that is reachable from Config must have an alias, so that callers can name it.
func TestConfigTypesAreExported(t *testing.T) {
	aliased := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^type [A-Z]\w* = (config\.\w+)$`).FindAllStringSubmatch(readFile(t, "config.go"), -1) {
		aliased[m[1]] = true
	}
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		if strings.Contains(typ.PkgPath(), "/internal/") && !aliased[typ.String()] {
			t.Errorf("%s is reachable from Config but has no alias in config.go", typ)
		}
		switch typ.Kind() {
		case reflect.Map:
			visit(typ.Key())
			visit(typ.Elem())
		case reflect.Slice, reflect.Array, reflect.Pointer:
			visit(typ.Elem())
		case reflect.Struct:
			for f := range typ.Fields() {
				if f.IsExported() {
					visit(f.Type)
				}
			}
		}
	}
	visit(reflect.TypeFor[Config]())
}

// Except for the configuration aliases, no exported signature or type may name an internal type.
func TestSignaturesArePublic(t *testing.T) {
	files, _ := filepath.Glob("*.go")
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		internal := map[string]bool{}
		for _, i := range file.Imports {
			path := strings.Trim(i.Path.Value, `"`)
			internal[filepath.Base(path)] = strings.Contains(path, "/internal/")
		}
		ast.FileExports(file)
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BlockStmt, *ast.ValueSpec:
				return false
			case *ast.FuncDecl:
				return n.Recv == nil || ast.IsExported(strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*"))
			case *ast.TypeSpec:
				return name != "config.go"
			case *ast.SelectorExpr:
				if pkg, ok := n.X.(*ast.Ident); ok && internal[pkg.Name] {
					t.Errorf("%s exposes %s.%s", name, pkg.Name, n.Sel.Name)
				}
			}
			return true
		})
	}
}

// The Go code in the guide must be copied from the examples, which run as tests and must compile in
// another module.
func TestGuideMatchesExamples(t *testing.T) {
	compact := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	examples := compact(regexp.MustCompile(`// Output: .*`).ReplaceAllString(readFile(t, "example_test.go"), ""))
	if strings.Contains(examples, "/internal/") {
		t.Error("example_test.go imports an internal package")
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(readFile(t, "docs/integrations/embedding.md"), -1)
	if len(blocks) == 0 {
		t.Fatal("docs/integrations/embedding.md has no Go code")
	}
	for _, block := range blocks {
		code := block[1]
		if _, body, ok := strings.Cut(code, "func main()"); ok {
			code = "func Example()" + body
		}
		if !strings.Contains(examples, compact(code)) {
			t.Errorf("docs/integrations/embedding.md has code that is not in example_test.go:\n%s", code)
		}
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
