package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/tools/go/packages"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// systems lists the supported platforms, as GOOS/GOARCH, other than the one that runs the tests.
var systems = []string{
	"linux/arm64", "linux/arm", "linux/riscv64", "darwin/arm64", "windows/amd64", "freebsd/amd64",
}

// The commands must type-check on every supported platform. Type checking takes seconds, whereas
// cross-compiling takes minutes. Function bodies in other modules are skipped.
func TestTypeChecksOnAllPlatforms(t *testing.T) {
	tier.SkipInGate(t, "loads the standard library for six platforms")
	sources(t) // invalidates the test cache; see typedPackages
	for _, system := range systems {
		t.Run(system, func(t *testing.T) {
			t.Parallel()
			goos, arch, _ := strings.Cut(system, "/")
			all, err := packages.Load(&packages.Config{
				Dir: root, Env: append(os.Environ(), "GOOS="+goos, "GOARCH="+arch, "CGO_ENABLED=0"),
				Mode:      packages.NeedName | packages.NeedTypes | packages.NeedSyntax | packages.NeedImports | packages.NeedDeps | packages.NeedTypesSizes | packages.NeedModule,
				ParseFile: parseWithoutExternalBodies,
			}, "./cmd/...")
			if err != nil {
				t.Fatal(err)
			}
			seen := 0
			packages.Visit(all, nil, func(p *packages.Package) {
				if p.PkgPath != module && !strings.HasPrefix(p.PkgPath, module+"/") {
					return
				}
				seen++
				for _, e := range p.Errors {
					t.Error(e)
				}
			})
			if seen < 30 {
				t.Errorf("only %d packages were loaded", seen)
			}
		})
	}
}

// moduleDir returns the absolute path of the module root, with a trailing separator.
var moduleDir = sync.OnceValue(func() string {
	path, err := filepath.Abs(root)
	if err != nil {
		panic(err)
	}
	return path + string(filepath.Separator)
})

// parseWithoutExternalBodies parses a file, and discards its function bodies if it belongs to
// another module.
func parseWithoutExternalBodies(set *token.FileSet, name string, text []byte) (*ast.File, error) {
	f, err := parser.ParseFile(set, name, text, parser.SkipObjectResolution)
	if err != nil || strings.HasPrefix(name, moduleDir()) {
		return f, err
	}
	for _, d := range f.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok {
			fn.Body = nil
		}
	}
	return f, nil
}
