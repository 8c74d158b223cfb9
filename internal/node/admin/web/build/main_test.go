package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// The committed dist directory matches a build of src and stays within the size budget.
func TestDistIsCurrent(t *testing.T) {
	want, err := bundle("..")
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range want {
		if got, err := os.ReadFile(filepath.Join("..", "dist", name)); err != nil || !bytes.Equal(got, text) {
			t.Errorf(`dist/%s is not what src gives now: run "make page"`, name)
		}
	}
	entries, err := os.ReadDir("../dist")
	if err != nil {
		t.Fatal(err)
	}
	if len(entries) != len(want) {
		t.Errorf(`dist has %d files instead of %d: run "make page"`, len(entries), len(want))
	}
	first := map[string]bool{"index.html": true, "icon.svg": true, "app.css": true}
	addImports(want, "app.js", first)
	size := map[bool]int{}
	for name, text := range want {
		size[first[name]] += len(text)
	}
	if size[true] > 150_000 {
		t.Errorf("the page loads %d bytes at first, more than 150,000", size[true])
	}
	if size[false] > 115_000 {
		t.Errorf("the page loads %d bytes on demand, more than 115,000", size[false])
	}
}

// staticImport matches imports that a browser loads immediately, unlike import("./name").
var staticImport = regexp.MustCompile(`(?:from|import)"\./([^"]+)"`)

// addImports adds a script and its transitive static imports to set.
func addImports(files map[string][]byte, name string, set map[string]bool) {
	set[name] = true
	for _, m := range staticImport.FindAllSubmatch(files[name], -1) {
		if !set[string(m[1])] {
			addImports(files, string(m[1]), set)
		}
	}
}
