package lint

import (
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// longestPrefix returns the longest path in list that is pkg or a parent directory of pkg, and its
// index. The index is -1 if no path matches.
func longestPrefix(list []string, pkg string) (path string, place int) {
	place = -1
	for i, p := range list {
		if (p == pkg || p != "" && strings.HasPrefix(pkg, p+"/")) && (place < 0 || len(p) > len(path)) {
			path, place = p, i
		}
	}
	return path, place
}

// inNode reports whether pkg is part of a running node, as opposed to the command-line tools, the
// tests and the development tools.
func inNode(pkg string) bool {
	layer, place := longestPrefix(layers, pkg)
	return place >= 0 && layer != "internal/cli"
}

func TestImportsFollowLayers(t *testing.T) {
	for _, s := range sources(t) {
		layer, place := longestPrefix(layers, s.pkg)
		if _, n := longestPrefix(support, s.pkg); place < 0 && n < 0 {
			t.Errorf("%s: package %q is in no layer: move it, or add a layer in test/lint/laws.go", s.path, s.pkg)
		}
		if s.test {
			continue // tests may import packages from higher layers
		}
		own, foreign := s.imports()
		restricted, _ := longestPrefix(slices.Collect(maps.Keys(onlyImports)), s.pkg)
		for _, to := range own {
			if _, below := longestPrefix(layers, to); below < place {
				t.Errorf("%s: layer %q may not import %s, which is not in the same or a lower layer", s.path, layer, to)
			}
			if only, ok := onlyImports[restricted]; ok {
				if _, n := longestPrefix(append([]string{restricted}, only...), to); n < 0 {
					t.Errorf("%s: %s may import only %q from this module, not %s", s.path, restricted, only, to)
				}
			}
		}
		if _, n := longestPrefix(pure, s.pkg); n >= 0 {
			for _, to := range foreign {
				if slices.Contains(impureImports, to) {
					t.Errorf("%s: a pure package may not import %s", s.path, to)
				}
			}
			for _, to := range own {
				if _, n := longestPrefix(pure, to); n < 0 && to != "internal/config" {
					t.Errorf("%s: a pure package may not import %s", s.path, to)
				}
			}
		}
	}
}

// Every directory listed in laws.go and every internal package listed in ARCHITECTURE.md or the
// package reference must exist. Every directory directly under internal must be listed in
// ARCHITECTURE.md.
func TestArchitectureListsEveryPackage(t *testing.T) {
	there := map[string]bool{"": true}
	for _, s := range sources(t) {
		for p := s.pkg; p != "." && p != ""; p = path.Dir(p) {
			there[p] = true
		}
	}
	for _, p := range slices.Concat(layers, support, pure) {
		if !there[p] {
			t.Errorf("test/lint/laws.go lists %s, which does not exist", p)
		}
	}
	drawn := map[string]bool{}
	row := regexp.MustCompile("(?m)^\\|[^|]*\\| `([^`]+)`")
	for _, page := range []string{"ARCHITECTURE.md", "docs/design/packages.md"} {
		for _, m := range row.FindAllStringSubmatch(read(t, page), -1) {
			if page == "ARCHITECTURE.md" {
				drawn[m[1]] = true
			}
			if strings.HasPrefix(m[1], "internal/") && !there[m[1]] {
				t.Errorf("%s lists %s, which does not exist", page, m[1])
			}
		}
	}
	for p := range there {
		if strings.Count(p, "/") == 1 && strings.HasPrefix(p, "internal/") && !drawn[p] {
			t.Errorf("the package table in ARCHITECTURE.md does not list %s", p)
		}
	}
}

func TestPackageNames(t *testing.T) {
	for _, s := range sources(t) {
		if name := strings.TrimSuffix(s.file.Name.Name, "_test"); slices.Contains(forbiddenNames, name) {
			t.Errorf("%s: package name %s is too generic: name the package after its contents", s.path, name)
		}
	}
}

func TestPackageDocs(t *testing.T) {
	documented := map[string]int{}
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		documented[s.pkg] += 0
		if doc := s.file.Doc.Text(); doc != "" {
			documented[s.pkg]++
			want := "Package " + s.file.Name.Name + " "
			if s.file.Name.Name == "main" {
				want = "Command "
			}
			if !strings.HasPrefix(doc, want) {
				t.Errorf("%s: the package comment must begin with %q", s.path, want)
			}
		}
	}
	for pkg, n := range documented {
		if n != 1 {
			t.Errorf("package %q has %d package comments, want one", pkg, n)
		}
	}
}

// docs/design/dependencies.md must list exactly the direct dependencies in go.mod.
func TestDependenciesHaveReasons(t *testing.T) {
	const page = "docs/design/dependencies.md"
	listed := map[string]bool{}
	for _, m := range regexp.MustCompile("(?m)^\\| `?([^`| ]+/[^`| ]+)`? \\|").FindAllStringSubmatch(read(t, page), -1) {
		listed[m[1]] = true
	}
	direct := regexp.MustCompile(`(?m)^(?:require )?\s*(\S+\.\S+/\S+) v\S+$`)
	for _, m := range direct.FindAllStringSubmatch(read(t, "go.mod"), -1) {
		if !listed[m[1]] {
			t.Errorf("go.mod requires %s: add it, with a reason, to %s", m[1], page)
		}
		delete(listed, m[1])
	}
	for m := range listed {
		t.Errorf("%s lists the dependency %s, which go.mod does not require directly", page, m)
	}
}

func read(t *testing.T, p string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, p))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The kinds of connector and the package that runs them know each other only through the driver.
func TestConnectorKindsAreIndependent(t *testing.T) {
	const root = "internal/connector"
	for _, s := range sources(t) {
		if s.test || !strings.HasPrefix(s.pkg, root) || s.pkg == root+"/kinds" {
			continue
		}
		own, _ := s.imports()
		for _, to := range own {
			if strings.HasPrefix(to, root) && to != root+"/driver" && to != root+"/progress" {
				t.Errorf("%s may not import %s", s.path, to)
			}
		}
	}
}
