package lint

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
)

// The drop counters are unexported in package drop. This test checks that only drop.Reporter.Report
// writes them, and that no other package defines its own drop counter or creates a second Reporter.
func TestDropsAreCountedInOnePlace(t *testing.T) {
	used, reasons := map[string]bool{}, []string(nil)
	for _, p := range typedPackages(t) {
		pkg := internalPath(p)
		for id, o := range p.TypesInfo.Defs {
			c, ok := o.(*types.Const)
			switch {
			case !ok:
			case strings.HasSuffix(c.Type().String(), "/drop.Reason") && id.Name != "Reasons":
				reasons = append(reasons, id.Name)
			case strings.HasSuffix(c.Type().String(), "/broker.Counter") && strings.Contains(id.Name, "Drop"):
				t.Errorf("%s: add a drop.Reason instead of the counter %s", p.Fset.Position(id.Pos()), id.Name)
			}
		}
		for _, f := range p.Syntax {
			for _, d := range f.Decls {
				function := ""
				if f, ok := d.(*ast.FuncDecl); ok {
					function = pkg + "." + f.Name.Name
				}
				ast.Inspect(d, func(n ast.Node) bool {
					id, _ := n.(*ast.Ident)
					if o := p.TypesInfo.Uses[id]; o != nil && o.Pkg() != nil && strings.HasSuffix(o.Pkg().Path(), "/internal/protocol/drop") {
						used[id.Name] = used[id.Name] || pkg != "protocol/drop"
						if only := dropInternals[id.Name]; only != nil && !only[function] {
							t.Errorf("%s: %s is used outside %v; call drop.Reporter.Report", p.Fset.Position(id.Pos()), id.Name, only)
						}
					}
					return true
				})
			}
		}
	}
	if len(reasons) == 0 {
		t.Error("no drop reasons were found")
	}
	for _, name := range reasons {
		if !used[name] {
			t.Errorf("drop.%s is documented, but no code reports it", name)
		}
	}
}

// dropInternals maps restricted identifiers of package drop to the functions that may use them.
var dropInternals = map[string]map[string]bool{
	"counts":      {"protocol/drop.Report": true, "protocol/drop.Count": true},
	"ObserveDrop": {"protocol/drop.Report": true},
	"NewReporter": {"broker.New": true},
}
