package lint

import (
	"go/ast"
	"go/types"
	"testing"

	"golang.org/x/tools/go/types/typeutil"
)

// Callers must not discard the result of a method listed in mustUseResults.
func TestRequiredResultsAreUsed(t *testing.T) {
	known := map[string]bool{}
	for _, p := range typedPackages(t) {
		nameOf := func(o types.Object) string {
			if f, ok := o.(*types.Func); ok && f.Signature().Recv() != nil && f.Pkg() == p.Types {
				return internalPath(p) + "." + receiver(f) + "." + f.Name()
			}
			return ""
		}
		for _, o := range p.TypesInfo.Defs {
			known[nameOf(o)] = true
		}
		for _, f := range p.Syntax {
			ast.Inspect(f, func(n ast.Node) bool {
				if s, ok := n.(*ast.ExprStmt); ok {
					if call, ok := s.X.(*ast.CallExpr); ok {
						if why := mustUseResults[nameOf(typeutil.Callee(p.TypesInfo, call))]; why != "" {
							t.Errorf("%s: the result is discarded: %s", p.Fset.Position(s.Pos()), why)
						}
					}
				}
				return true
			})
		}
	}
	for name := range mustUseResults {
		if !known[name] {
			t.Errorf("mustUseResults lists %s, which is not a method", name)
		}
	}
}
