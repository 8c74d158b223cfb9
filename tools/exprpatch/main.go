// Command exprpatch prepares a copy of the Expr module that lets the linker remove unused methods.
//
// Expr looks up methods with reflection, by names and indexes that are not constants. If such a
// lookup is reachable, the linker keeps every exported method of every type in the program. In the
// copy, each lookup is a switch over constant names, so the linker keeps only the methods with
// those names. The switch lists the methods of all types that an expression can hold, so every
// expression has the same result as before.
//
// Run it from the root of the repository. It writes the copy to bin/patched, with a go.mod file
// that selects it:
//
//	go run ./tools/exprpatch
//	go build -modfile bin/patched/go.mod ./cmd/millrace
//
// A build without the copy behaves the same, but is larger. This command can be removed when Expr
// has a build tag for the purpose: https://github.com/expr-lang/expr/issues/863.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"
)

const (
	exprModule = "github.com/expr-lang/expr"
	outputDir  = "bin/patched"
)

// typesWithMethods lists the types of values in expressions that have methods.
var typesWithMethods = []any{time.Time{}, time.Second, time.January, time.Monday, time.UTC}

// replacements lists the method lookups in Expr. Each must occur exactly once in its file.
var replacements = []struct{ file, old, new string }{
	{"builtin/lib.go", "v.MethodByName(methodName)", "valueMethodByName(v, methodName)"},
	{"checker/info.go", "base.MethodByName(name.Value)", "typeMethodByName(base, name.Value)"},
	{"checker/nature/nature.go", "n.Type.Method(i)", "typeMethodByIndex(n.Type, i)"},
	{"checker/nature/utils.go", "s.rType.Method(s.idx)", "typeMethodByIndex(s.rType, s.idx)"},
	{"compiler/compiler.go", "callee.Node.Type().MethodByName(prop.Value)", "typeMethodByName(callee.Node.Type(), prop.Value)"},
	{"vm/runtime/runtime.go", "v.MethodByName(methodName)", "valueMethodByName(v, methodName)"},
	{"vm/runtime/runtime.go", "v.Method(method.Index)", "valueMethodByName(v, method.Name)"},
}

func main() {
	if err := writePatchedModule(outputDir); err != nil {
		fmt.Fprintln(os.Stderr, "exprpatch:", err)
		os.Exit(1)
	}
}

// writePatchedModule writes the copy of Expr and a go.mod file that selects it to dir, which is
// relative to the root of the repository.
func writePatchedModule(dir string) error {
	download := exec.Command("go", "mod", "download", "-json", exprModule)
	download.Stderr = os.Stderr
	out, err := download.Output()
	var module struct{ Dir, Version string }
	if err = errors.Join(err, json.Unmarshal(out, &module)); err != nil {
		return fmt.Errorf("download %s: %w\n%s", exprModule, err, out)
	}
	files, err := readSources(module.Dir)
	if err != nil {
		return err
	}
	if err := replaceLookups(files); err != nil {
		return fmt.Errorf("%s %s: %w", exprModule, module.Version, err)
	}
	// Include the module's version in the directory name. The name appears in the build information
	// of the binary, which then shows the version. It also keeps the files of different versions
	// apart.
	copyDir := path.Join(dir, exprModule+"-"+module.Version)
	for name, text := range files {
		if err := writeIfChanged(path.Join(copyDir, name), text); err != nil {
			return err
		}
	}
	requirements, errMod := os.ReadFile("go.mod")
	sums, errSum := os.ReadFile("go.sum")
	if err := errors.Join(errMod, errSum); err != nil {
		return fmt.Errorf("run this command in the root of the repository: %w", err)
	}
	requirements = fmt.Appendf(requirements, "\nreplace %s => ./%s\n", exprModule, copyDir)
	return errors.Join(writeIfChanged(path.Join(dir, "go.mod"), requirements), writeIfChanged(path.Join(dir, "go.sum"), sums))
}

// readSources returns the files of a module that a build needs, and its license, by relative path.
func readSources(dir string) (map[string][]byte, error) {
	files, module := map[string][]byte{}, os.DirFS(dir)
	return files, fs.WalkDir(module, ".", func(name string, _ fs.DirEntry, err error) error {
		isSource := strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go")
		if err == nil && (isSource || name == "go.mod" || name == "LICENSE") {
			files[name], err = fs.ReadFile(module, name)
		}
		return err
	})
}

// replaceLookups applies replacements to files, and adds the new functions to the changed packages.
func replaceLookups(files map[string][]byte) error {
	for _, r := range replacements {
		if n := bytes.Count(files[r.file], []byte(r.old)); n != 1 {
			return fmt.Errorf("%s has %d occurrences of %s, want 1; update the replacements in tools/exprpatch", r.file, n, r.old)
		}
		files[r.file] = bytes.Replace(files[r.file], []byte(r.old), []byte(r.new), 1)
		dir := path.Dir(r.file)
		files[path.Join(dir, "constant_methods.go")] = generateLookups(path.Base(dir))
	}
	return nil
}

// lookupsFormat is the source of the new functions. Its arguments are the package name, the method
// names, and the cases for values and for types.
const lookupsFormat = `// Code generated by tools/exprpatch. DO NOT EDIT.

package %s

import "reflect"

// typeMethodByIndex returns an unexported method if the name is not in the list.
func typeMethodByIndex(t reflect.Type, i int) reflect.Method {
	for _, name := range %#v {
		if m, ok := typeMethodByName(t, name); ok && m.Index == i {
			return m
		}
	}
	return reflect.Method{PkgPath: "unavailable", Index: i}
}

func valueMethodByName(v reflect.Value, name string) reflect.Value {
	switch name {
%s	}
	return reflect.Value{}
}

func typeMethodByName(t reflect.Type, name string) (reflect.Method, bool) {
	switch name {
%s	}
	return reflect.Method{}, false
}
`

// generateLookups returns the source of the functions that replace the lookups in a package.
func generateLookups(packageName string) []byte {
	unique := map[string]bool{}
	for _, value := range typesWithMethods {
		for method := range reflect.TypeOf(value).Methods() {
			unique[method.Name] = true
		}
	}
	names := slices.Sorted(maps.Keys(unique))
	var valueCases, typeCases []byte
	for _, name := range names {
		valueCases = fmt.Appendf(valueCases, "\tcase %q:\n\t\treturn v.MethodByName(%[1]q)\n", name)
		typeCases = fmt.Appendf(typeCases, "\tcase %q:\n\t\treturn t.MethodByName(%[1]q)\n", name)
	}
	return fmt.Appendf(nil, lookupsFormat, packageName, names, valueCases, typeCases)
}

// writeIfChanged replaces a file atomically, so that a concurrent build never reads a part of it.
func writeIfChanged(name string, text []byte) error {
	if old, err := os.ReadFile(name); err == nil && bytes.Equal(old, text) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	temporary := fmt.Sprintf("%s.%d.tmp", name, os.Getpid())
	if err := os.WriteFile(temporary, text, 0o644); err != nil {
		return err
	}
	return os.Rename(temporary, name)
}
