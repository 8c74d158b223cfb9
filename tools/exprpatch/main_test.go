package main

import (
	"os/exec"
	"strings"
	"testing"
)

func TestExpressionTestsPassWithThePatchedModule(t *testing.T) {
	t.Chdir("../..")
	if err := writePatchedModule(outputDir); err != nil {
		t.Fatal(err)
	}
	test := exec.CommandContext(t.Context(), "go", "test", "-modfile", outputDir+"/go.mod", "-vet=off", "./internal/config/transform")
	if out, err := test.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestChangedSourceIsReported(t *testing.T) {
	err := replaceLookups(map[string][]byte{})
	if err == nil || !strings.Contains(err.Error(), "builtin/lib.go has 0 occurrences") {
		t.Errorf("got %v, want an error that names the file", err)
	}
}
