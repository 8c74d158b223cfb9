package main

import (
	"archive/tar"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// The output is a valid image, and its entrypoint runs with only the environment that the image
// defines.
func TestImageEntrypointRuns(t *testing.T) {
	tier.SkipInGate(t, "builds the binary for a container image")
	dir := t.TempDir()
	binary, out := filepath.Join(dir, "millrace"), filepath.Join(dir, "image.tar")
	build := exec.Command("go", "build", "-o", binary, "../../cmd/millrace")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux")
	if text, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if err := pack(binary, "millrace:test", out); err != nil {
		t.Fatal(err)
	}
	img, err := tarball.ImageFromPath(out, nil)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := img.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	files := mutate.Extract(img)
	defer func() { _ = files.Close() }()
	owners := map[string]int{}
	program := filepath.Join(dir, "extracted")
	for r := tar.NewReader(files); ; {
		h, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		name := "/" + strings.TrimSuffix(h.Name, "/")
		owners[name] = h.Uid
		if name == conf.Config.Entrypoint[0] {
			content, err := io.ReadAll(r)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(program, content, os.FileMode(h.Mode)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if owners["/data"] != owner {
		t.Errorf("/data belongs to %d", owners["/data"])
	}
	// The image's data directory does not exist on the host.
	run := exec.Command(program, "config", "check", "--data", t.TempDir())
	run.Env = conf.Config.Env
	if text, err := run.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, text)
	}
}

// A dynamically linked binary is rejected, because the image has no shared libraries.
func TestDynamicBinaryIsRejected(t *testing.T) {
	err := pack("/bin/sh", "millrace:test", filepath.Join(t.TempDir(), "image.tar"))
	if err == nil || !strings.Contains(err.Error(), "CGO_ENABLED=0") {
		t.Errorf("%v", err)
	}
}
