package lint

import (
	"go/types"
	"strings"
	"sync"
	"testing"

	"golang.org/x/tools/go/packages"
)

var loadTypedPackages = sync.OnceValues(func() ([]*packages.Package, error) {
	return packages.Load(&packages.Config{
		Dir: root, Mode: packages.NeedName | packages.NeedTypes | packages.NeedTypesInfo | packages.NeedSyntax | packages.NeedImports | packages.NeedExportFile,
	}, "./...")
})

// typedPackages returns the module's type-checked packages, without test files, for rules that need
// to resolve identifiers.
func typedPackages(t *testing.T) []*packages.Package {
	t.Helper()
	// Read the sources in this process, so that go test invalidates its cached result when they
	// change.
	sources(t)
	all, err := loadTypedPackages()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range all {
		for _, e := range p.Errors {
			t.Fatal(e)
		}
	}
	return all
}

// internalPath returns the path of p relative to internal, or "" if p is not an internal package.
func internalPath(p *packages.Package) string {
	path, _ := strings.CutPrefix(p.PkgPath, module+"/internal/")
	if path == p.PkgPath {
		return ""
	}
	return path
}

// declPosition identifies an object by the position of its declaration. Objects cannot be compared
// directly, because a package loaded from export data has its own copies of them.
func declPosition(p *packages.Package, o types.Object) string {
	return p.Fset.Position(o.Pos()).String()
}

// collectUsedFields adds to fields the declaration position of every field that p reads or writes.
func collectUsedFields(p *packages.Package, fields map[string]bool) {
	for _, s := range p.TypesInfo.Selections {
		if s.Kind() == types.FieldVal {
			fields[declPosition(p, s.Obj())] = true
		}
	}
}
