package simbuild

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOtherGoReleaseIsRejected(t *testing.T) {
	err := (&toolchain{GOVERSION: "go1.99.1"}).prepare(t.TempDir())
	if !errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), "found go1.99.1, need "+supportedGo) {
		t.Errorf("got %v, want an error that names both releases", err)
	}
}

func TestChangedRuntimeIsRejected(t *testing.T) {
	goroot := t.TempDir()
	dir := filepath.Join(goroot, "src/runtime")
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, edits[0].file), []byte("package runtime"), 0o644)); err != nil {
		t.Fatal(err)
	}
	if _, err := patchRuntime(goroot); !errors.Is(err, ErrUnsupported) {
		t.Errorf("got %v, want %v", err, ErrUnsupported)
	}
}

func TestToolchainInModuleCacheIsLinked(t *testing.T) {
	cache := t.TempDir()
	goroot := filepath.Join(cache, "toolchain")
	tools := &toolchain{GOVERSION: supportedGo + ".1", GOMODCACHE: cache, GOROOT: goroot}
	if err := tools.prepare(t.TempDir()); err != nil {
		t.Fatal(err)
	}
	if target, err := os.Readlink(tools.GOROOT); err != nil || target != goroot || strings.HasPrefix(tools.GOROOT, cache) {
		t.Errorf("GOROOT %s links to %q (%v), want a link to %s from outside the module cache", tools.GOROOT, target, err, goroot)
	}
}
