package lint

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
	"unicode/utf8"
)

// A name of a type stands for one idea in the module. Who reads it in three packages has to ask
// each time which it is.
func TestNamesStandForOneIdea(t *testing.T) {
	in := map[string]map[string]bool{}
	for _, s := range sources(t) {
		if _, place := listed(order, s.pkg); s.test || place < 0 || s.pkg == "" {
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
	onlyLess(t, "sharedNames", "packages that declare a type of this name", sharedNames, counts)
}

// Comments wrap at 100 columns, where a tab is four.
func TestCommentWidth(t *testing.T) {
	for _, s := range sources(t) {
		lines := strings.Split(read(t, s.path), "\n")
		for _, group := range s.file.Comments {
			for _, c := range group.List {
				if l := lines[s.line(c)-1]; !strings.HasPrefix(c.Text, "//go:") && utf8.RuneCountInString(l)+3*strings.Count(l, "\t") > 100 {
					t.Errorf("%s:%d: a comment goes beyond column 100", s.path, s.line(c))
				}
			}
		}
	}
}

// onlyLess compares what is excused with what there is: neither may be more than the other.
func onlyLess(t *testing.T, list, what string, excused, there map[string]int) {
	t.Helper()
	for name, n := range there {
		if n > excused[name] {
			t.Errorf("%s: %d %s, %d are excused by %s", name, n, what, excused[name], list)
		}
	}
	for name, n := range excused {
		if there[name] < n {
			t.Errorf("%s excuses %d for %s, which has %d: write that", list, n, name, there[name])
		}
	}
}

// An interface with one implementation is a detour for whoever reads, unless a package below is to
// call one above, or a line in oneImplementation says why.
func TestInterfacesHaveReasons(t *testing.T) {
	type port struct {
		pkg, name string
		methods   []string
	}
	var ports []port
	methods := map[string]map[string]bool{} // by type: package and name
	where := map[string]string{}
	for _, p := range product(t) {
		pkg := strings.TrimPrefix(strings.TrimPrefix(p.PkgPath, module), "/")
		if _, place := listed(order, pkg); place < 0 {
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
		_, below := listed(order, i.pkg)
		if len(by) != 1 {
			continue
		}
		if _, above := listed(order, where[by[0]]); above < below {
			continue
		}
		name := i.pkg + "." + i.name
		if excused[name] = true; oneImplementation[name] == "" {
			t.Errorf("%s has one implementation, %s: use that, or say in oneImplementation why not", name, by[0])
		}
	}
	for name := range oneImplementation {
		if !excused[name] {
			t.Errorf("oneImplementation excuses %s, which needs it no more", name)
		}
	}
}
