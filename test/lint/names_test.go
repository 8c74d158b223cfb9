package lint

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
	"unicode/utf8"

	"golang.org/x/tools/go/packages"
)

// An exported type name may be declared in at most two packages, so that readers can tell which
// type is meant. Options, Settings, Limits and the entries of sharedNames are exempt.
func TestTypeNamesAreNotOverused(t *testing.T) {
	in := map[string]map[string]bool{}
	for _, s := range sources(t) {
		if s.test || !inNode(s.pkg) || s.pkg == "" {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if d, ok := n.(*ast.TypeSpec); ok && d.Name.IsExported() && !strings.Contains(" Options Settings Limits ", " "+d.Name.Name+" ") {
				if in[d.Name.Name] == nil {
					in[d.Name.Name] = map[string]bool{}
				}
				in[d.Name.Name][s.pkg] = true
			}
			_, function := n.(*ast.FuncDecl)
			return !function
		})
	}
	counts := map[string]int{}
	for name, packages := range in {
		if len(packages) > 2 {
			counts[name] = len(packages)
		}
	}
	checkAllowedCounts(t, "sharedNames", "packages that declare a type of this name", sharedNames, counts)
}

// Comments must wrap at 100 columns, counting a tab as four columns.
func TestCommentWidth(t *testing.T) {
	for _, s := range sources(t) {
		lines := strings.Split(read(t, s.path), "\n")
		for _, group := range s.file.Comments {
			for _, c := range group.List {
				if l := lines[s.line(c)-1]; !strings.HasPrefix(c.Text, "//go:") && utf8.RuneCountInString(l)+3*strings.Count(l, "\t") > 100 {
					t.Errorf("%s:%d: comment extends past column 100", s.path, s.line(c))
				}
			}
		}
	}
}

// checkAllowedCounts fails the test if the actual counts (there) differ from the allowed counts
// (excused). A count that is too low also fails, so that the allowlist stays up to date.
func checkAllowedCounts(t *testing.T, list, what string, excused, there map[string]int) {
	t.Helper()
	for name, n := range there {
		if n > excused[name] {
			t.Errorf("%s: found %d %s, but only %d are allowed by %s", name, n, what, excused[name], list)
		}
	}
	for name, n := range excused {
		if there[name] < n {
			t.Errorf("%s allows %d for %s, but the count is now %d: update the entry", list, n, name, there[name])
		}
	}
}

// An interface with a single implementation is needless indirection. It is allowed only if it lets
// a package call a higher-level package, or if oneImplementation gives a reason.
func TestInterfacesHaveReasons(t *testing.T) {
	type port struct {
		pkg, name string
		methods   []string
	}
	var ports []port
	methods := map[string]map[string]bool{} // method names, keyed by "package.Type"
	where := map[string]string{}
	for _, p := range typedPackages(t) {
		pkg := strings.TrimPrefix(strings.TrimPrefix(p.PkgPath, module), "/")
		if !inNode(pkg) {
			continue
		}
		for _, name := range p.Types.Scope().Names() {
			o, ok := p.Types.Scope().Lookup(name).(*types.TypeName)
			if !ok || o.IsAlias() {
				continue
			}
			if i, ok := o.Type().Underlying().(*types.Interface); ok {
				if i.NumMethods() > 0 {
					one := port{pkg: pkg, name: name}
					for m := range i.Methods() {
						one.methods = append(one.methods, m.Name())
					}
					ports = append(ports, one)
				}
				continue
			}
			has := map[string]bool{}
			for m := range types.NewMethodSet(types.NewPointer(o.Type())).Methods() {
				has[m.Obj().Name()] = true
			}
			methods[pkg+"."+name], where[pkg+"."+name] = has, pkg
		}
	}
	excused := map[string]bool{}
	for _, i := range ports {
		var by []string
		for name, has := range methods {
			all := true
			for _, m := range i.methods {
				all = all && has[m]
			}
			if all {
				by = append(by, name)
			}
		}
		if len(by) != 1 {
			continue
		}
		if isAbove(typedPackages(t), where[by[0]], i.pkg) {
			continue
		}
		name := i.pkg + "." + i.name
		if excused[name] = true; oneImplementation[name] == "" {
			t.Errorf("%s has a single implementation, %s: use the concrete type, or add a reason to oneImplementation", name, by[0])
		}
	}
	for name := range oneImplementation {
		if !excused[name] {
			t.Errorf("the oneImplementation entry for %s is no longer needed: remove it", name)
		}
	}
}

// isAbove reports whether package a is in a higher layer than package b, or imports it directly or
// indirectly. In both cases b can call a only through an interface.
func isAbove(all []*packages.Package, a, b string) bool {
	_, placeA := longestPrefix(layers, a)
	if _, placeB := longestPrefix(layers, b); placeA != placeB {
		return placeA < placeB
	}
	for _, p := range all {
		if p.PkgPath != module+"/"+a {
			continue
		}
		for imported := range p.Imports {
			if c, own := strings.CutPrefix(imported, module+"/"); own && (c == b || isAbove(all, c, b)) {
				return true
			}
		}
	}
	return false
}
