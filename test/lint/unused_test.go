package lint

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// Every function, method, type and variable in an internal package must be used by non-test code
// outside its own declaration, or be listed in forTests. Test-only code belongs in test files.
func TestNoTestOnlyCodeInProduct(t *testing.T) {
	// The initial entries are methods that errors, encoding/json and gRPC call implicitly.
	used, ports := map[string]bool{}, map[string]bool{"Is": true, "Unwrap": true, "MarshalText": true, "UnmarshalText": true, "Marshal Name Unmarshal": true}
	for _, p := range typedPackages(t) {
		markReferences(p, used)
		collectInterfaces(p, ports)
	}
	for _, p := range typedPackages(t) {
		markInterfaceMethods(p, ports, used)
	}
	excused := map[string]bool{}
	for _, p := range typedPackages(t) {
		pkg := internalPath(p)
		for id, o := range p.TypesInfo.Defs {
			if pkg == "" || o == nil || id.Name == "_" || id.Name == "init" || id.Name == "main" || used[declPosition(p, o)] || !isTopLevel(p.Types, o) {
				continue
			}
			name := o.Name()
			if f, ok := o.(*types.Func); ok && f.Signature().Recv() != nil {
				name = receiver(f) + "." + name
			}
			switch {
			case forTests[pkg] != "":
				excused[pkg] = true
			case forTests[pkg+"."+name] != "":
				excused[pkg+"."+name] = true
			default:
				t.Errorf("%s: %s is unused or used only by tests: delete it, move it to a test file, or add a reason to forTests", p.Fset.Position(o.Pos()), name)
			}
		}
	}
	for name := range forTests {
		if !excused[name] {
			t.Errorf("the forTests entry for %s is no longer needed: remove it", name)
		}
	}
}

// markReferences adds to used every object that p refers to. Recursive calls do not count.
func markReferences(p *packages.Package, used map[string]bool) {
	for _, f := range p.Syntax {
		for _, d := range f.Decls {
			own := ""
			if f, ok := d.(*ast.FuncDecl); ok {
				own = declPosition(p, p.TypesInfo.Defs[f.Name])
			}
			ast.Inspect(d, func(n ast.Node) bool {
				if id, ok := n.(*ast.Ident); ok {
					if o := p.TypesInfo.Uses[id]; o != nil && declPosition(p, o) != own {
						used[declPosition(p, o)] = true
					}
				}
				return true
			})
		}
	}
}

// collectInterfaces adds to ports every interface that appears in p or is declared by its imports.
// Each key is the interface's method names, separated by spaces.
func collectInterfaces(p *packages.Package, ports map[string]bool) {
	add := func(t types.Type) {
		if i, ok := t.Underlying().(*types.Interface); ok && i.NumMethods() > 0 {
			var names []string
			for m := range i.Methods() {
				names = append(names, m.Name())
			}
			ports[strings.Join(names, " ")] = true
		}
	}
	for _, tv := range p.TypesInfo.Types {
		if tv.IsType() {
			add(tv.Type)
		}
	}
	for _, imported := range p.Types.Imports() {
		for _, name := range imported.Scope().Names() {
			add(imported.Scope().Lookup(name).Type())
		}
	}
}

// markInterfaceMethods adds to used the methods, including promoted methods, with which a type in p
// satisfies an interface in ports. Methods are matched by name, because a type that was loaded
// twice is not identical to its copy.
func markInterfaceMethods(p *packages.Package, ports, used map[string]bool) {
	for _, o := range p.TypesInfo.Defs {
		name, ok := o.(*types.TypeName)
		if !ok || types.IsInterface(name.Type()) {
			continue
		}
		has := map[string]types.Object{}
		for m := range types.NewMethodSet(types.NewPointer(name.Type())).Methods() {
			has[m.Obj().Name()] = m.Obj()
		}
		for port := range ports {
			names := strings.Fields(port)
			if !slices.ContainsFunc(names, func(name string) bool { return has[name] == nil }) {
				for _, name := range names {
					used[declPosition(p, has[name])] = true
				}
			}
		}
	}
}

// isTopLevel reports whether o is a function, a method, or a package-level type or variable. Fields
// and local declarations are not checked separately.
func isTopLevel(p *types.Package, o types.Object) bool {
	switch o := o.(type) {
	case *types.Func:
		return true
	case *types.TypeName, *types.Var:
		return o.Parent() == p.Scope()
	}
	return false
}

// receiver returns the name of a method's receiver type.
func receiver(f *types.Func) string {
	t := f.Signature().Recv().Type()
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	if n, ok := t.(*types.Named); ok {
		return n.Obj().Name()
	}
	return t.String()
}
