package lint

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// Tests select their tier and seed their random input through test/support/tier. Otherwise the gate
// could give different results for the same commit.
func TestTiersAndSeedsComeFromOnePackage(t *testing.T) {
	for _, s := range sources(t) {
		if !s.test && !strings.HasPrefix(s.pkg, "test/") || s.pkg == "test/support/tier" {
			continue
		}
		_, imports := s.imports()
		hasMathRand := slices.Contains(imports, "math/rand/v2") || slices.Contains(imports, "math/rand")
		ast.Inspect(s.file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			switch name := types.ExprString(call.Fun); {
			case name == "testing.Short":
				t.Errorf("%s:%d: use tier.SkipInGate or tier.Choose instead of testing.Short", s.path, s.line(n))
			case name == "rapid.Check", name == "rapid.MakeCheck":
				t.Errorf("%s:%d: use tier.CheckProperty, which fixes the seed in the gate", s.path, s.line(n))
			case hasMathRand && strings.HasPrefix(name, "rand.") && !strings.HasPrefix(name, "rand.New"):
				t.Errorf("%s:%d: %s has a random seed; use tier.NewRand", s.path, s.line(n), name)
			}
			return true
		})
	}
}
